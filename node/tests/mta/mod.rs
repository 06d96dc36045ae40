//! A mock SMTP server that records the mail that nodes submit. A test can choose its RCPT replies or stall
//! them.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use parking_lot::Mutex;

/// A submitted message: sender, recipient and text.
pub(crate) type SubmittedMail = (String, String, String);

/// Maps a recipient address to its RCPT reply.
type RcptReplyFn = fn(&str) -> &'static str;

/// After this RCPT reply, the server accepts the message and closes the connection without confirming it.
pub(crate) const THEN_HANG_UP: &str = "250 2.1.5 OK, but the connection will break";

pub(crate) struct Mta {
    pub(crate) address: SocketAddr,
    sent: Arc<Mutex<Vec<SubmittedMail>>>,
    /// Chooses the reply to RCPT. The default is 250.
    pub(crate) answer: Arc<Mutex<RcptReplyFn>>,
    /// RCPT replies are withheld while a test holds this lock.
    pub(crate) silence: Arc<Mutex<()>>,
    /// Yields each recipient before its reply is sent.
    recipients: Receiver<String>,
}

impl Mta {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (asking, recipients) = channel();
        let mta = Self {
            address: listener.local_addr().unwrap(),
            sent: Arc::default(),
            answer: Arc::new(Mutex::new(|_| "250 2.1.5 OK")),
            silence: Arc::default(),
            recipients,
        };
        let (sent, answer) = (Arc::clone(&mta.sent), Arc::clone(&mta.answer));
        let silence = Arc::clone(&mta.silence);
        let reply_to_rcpt = move |to: &str| {
            let _ = asking.send(to.to_owned());
            drop(silence.lock());
            let answer = *answer.lock();
            answer(to)
        };
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let sent = Arc::clone(&sent);
                let reply_to_rcpt = reply_to_rcpt.clone();
                // Writes fail if the node has been killed.
                std::thread::spawn(move || serve(&stream.unwrap(), &sent, &reply_to_rcpt));
            }
        });
        mta
    }

    pub(crate) fn sent(&self) -> Vec<SubmittedMail> {
        self.sent.lock().clone()
    }

    pub(crate) fn wait_for_rcpt(&self) {
        self.recipients.recv_timeout(Duration::from_secs(60)).expect("no connection reached the MTA");
    }
}

fn serve(
    mut stream: &TcpStream,
    sent: &Mutex<Vec<SubmittedMail>>,
    answer: &dyn Fn(&str) -> &'static str,
) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let mut say = |text: &str| stream.write_all(format!("{text}\r\n").as_bytes());
    let (mut from, mut to) = (String::new(), String::new());
    let mut rcpt_reply = "";
    say("220-mx\r\n220 ready")?;
    while let Some(line) = lines.next() {
        if let Some(sender) = line.strip_prefix("MAIL FROM:") {
            from = sender.to_owned();
            say("250 OK")?;
        } else if let Some(recipient) = line.strip_prefix("RCPT TO:") {
            to = recipient.to_owned();
            rcpt_reply = answer(&to);
            say(rcpt_reply)?;
        } else if line == "DATA" {
            say("354 go on")?;
            let mut is_whole = false;
            let is_text = |line: &String| {
                is_whole = line == ".";
                !is_whole
            };
            let text: Vec<String> = lines.by_ref().take_while(is_text).collect();
            if !is_whole {
                return Ok(());
            }
            sent.lock().push((from.clone(), to.clone(), text.join("\n")));
            if rcpt_reply == THEN_HANG_UP {
                return Ok(());
            }
            say("250 2.0.0 queued")?;
        } else if line == "RSET" {
            say("250 OK")?;
        } else if line.starts_with("EHLO [127.0.0.1]") {
            say("250-mx\r\n250-SIZE\r\n250 8BITMIME")?;
        } else {
            assert_eq!(line, "QUIT");
            return Ok(());
        }
    }
    Ok(())
}
