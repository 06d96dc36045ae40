//! Delivers sample messages by LMTP, then reads them back as an ordinary client would: by IMAP at the other
//! site, and by POP3.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::Account;
use super::node::Addresses;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::rfc5322;
use crate::time;

/// Timeout for one reply, and for replication to the other site.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for replicated messages.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a step is repeated after temporary failures.
const RETRIES_FOR: Duration = Duration::from_secs(90);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum length of a reply line. The demo's own messages are far smaller.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Delivers at one node and reads back at others. Returns the lines to print.
pub(super) async fn show(nodes: &[Addresses], accounts: &[Account]) -> Result<Vec<String>, AdminError> {
    let [first, _, third, b] = nodes else {
        return Err(AdminError::new(ErrorKind::Software, "the demo has four nodes"));
    };
    let [ada, grace, ..] = accounts else {
        return Err(AdminError::new(ErrorKind::Software, "the demo has two users"));
    };

    let mut lines = Vec::new();
    for sample in samples(&ada.user, &grace.user) {
        lines.extend(retried(async || deliver(&first.lmtp, &sample).await).await?);
    }

    // Ask for the count, because an earlier run may have left messages.
    let here = retried(async || Client::login(&first.imap, grace).await?.inbox_status().await).await?;
    lines.extend(retried(async || by_imap(&b.imap, grace, &here).await).await?);
    lines.extend(retried(async || by_pop3(&third.pop3, ada).await).await?);
    Ok(lines)
}

/// Repeats a step as an MTA or a mail client would. A new site is still moving accounts to the nodes that have joined,
/// and on a busy machine it may defer a request meanwhile.
async fn retried<T>(step: impl AsyncFn() -> Result<T, AdminError>) -> Result<T, AdminError> {
    let until = time::now() + RETRIES_FOR;
    loop {
        match step().await {
            Err(_) if time::now() < until => tokio::time::sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the demo is a client of its own nodes")]
pub(super) async fn connect(address: &str) -> std::io::Result<TcpStream> {
    TcpStream::connect(address).await
}

/// A message with CRLF line ends. No line begins with a dot.
struct Sample {
    from: String,
    recipients: Vec<String>,
    text: String,
}

/// A repeated delivery stores no second copy, because the message has a queue id.
async fn deliver(address: &str, sample: &Sample) -> Result<Vec<String>, AdminError> {
    let mut client = Client::connect(address, "LMTP").await?;
    client.expect("220").await?;
    client.say("LHLO demo.example.org").await?;
    client.expect("250").await?;

    client.say(&format!("MAIL FROM:<{}>", sample.from)).await?;
    client.expect("250").await?;
    for recipient in &sample.recipients {
        client.say(&format!("RCPT TO:<{recipient}>")).await?;
        client.expect("250").await?;
    }

    client.say("DATA").await?;
    client.expect("354").await?;
    client.say(&format!("{}\r\n.", sample.text)).await?;
    // A reply for each recipient (RFC 2033 §4.2).
    let mut lines = Vec::new();
    for recipient in &sample.recipients {
        let answer = client.expect("250").await?;
        lines.push(format!("LMTP  for {recipient}: {answer}"));
    }

    client.say("QUIT").await?;
    Ok(lines)
}

fn samples(ada: &str, grace: &str) -> Vec<Sample> {
    let now = time::unix_s();
    let date = rfc5322(now);
    let head = |from: &str, to: &str, subject: &str| {
        // The MTA's queue ID is used to detect retried deliveries (L-CM2), so each message needs a new one.
        let id: u64 = rand::random();
        format!(
            "Received: from demo.example.org by localhost with ESMTP id {id:016X}; {date}\nFrom: <{from}>\nTo: <{to}>\n\
             Subject: {subject}\nDate: {date}\nMessage-ID: <{id:016x}@demo.example.org>\nMIME-Version: 1.0\n"
        )
    };

    let plain = format!(
        "{}Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\nDear Grace,\n\nthis came in by \
         LMTP and was read back by IMAP. Grüße!\n\nAda",
        head(ada, grace, "Hello from the demo")
    );
    let mixed = format!(
        "{}Content-Type: multipart/mixed; boundary=\"demo\"\n\n--demo\nContent-Type: text/plain; charset=us-ascii\n\n\
         A small table is attached.\n--demo\nContent-Type: text/csv; name=\"nodes.csv\"\nContent-Disposition: \
         attachment; filename=\"nodes.csv\"\nContent-Transfer-Encoding: base64\n\nbm9kZSxzaXRlCjEsYQo=\n--demo--",
        head(ada, grace, "With an attachment")
    );
    let both = format!(
        "{}Content-Type: text/plain; charset=us-ascii\n\nOne delivery, two recipients, a reply for each.",
        head(grace, &format!("{ada}>, <{grace}"), "To both of us")
    );

    let message = |from: &str, recipients: &[&str], text: String| {
        let recipients = recipients.iter().map(|recipient| (*recipient).to_owned()).collect();
        Sample { from: from.to_owned(), recipients, text: text.replace('\n', "\r\n") }
    };
    vec![message(ada, &[grace], plain), message(ada, &[grace], mixed), message(grace, &[ada, grace], both)]
}

/// Waits until the STATUS reply for INBOX equals `there`, the other site's reply, and then lists the
/// messages.
async fn by_imap(address: &str, account: &Account, there: &str) -> Result<Vec<String>, AdminError> {
    let user = &account.user;
    let mut client = Client::login(address, account).await?;
    let until = time::now() + REPLY_TIMEOUT;
    while client.inbox_status().await? != there {
        if time::now() > until {
            return Err(client.unexpected("mail delivered at site a did not reach site b"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    client.command("b", "EXAMINE INBOX").await?;
    let fetched =
        client.command("c", "FETCH 1:* (UID RFC822.SIZE BODY.PEEK[HEADER.FIELDS (FROM SUBJECT)])").await?;
    client.command("d", "LOGOUT").await?;

    let mut lines = vec![format!("IMAP  {user} has in INBOX at site b:")];
    let mut facts = String::new();
    let mut from = String::new();
    for line in fetched.lines() {
        if let Some((number, rest)) = line.strip_prefix("* ").and_then(|line| line.split_once(" FETCH (")) {
            facts = format!("{number}  {}", rest.split(" BODY[").next().unwrap_or_default());
        } else if let Some(sender) = line.strip_prefix("From: ") {
            from = sender.to_owned();
        } else if let Some(subject) = line.strip_prefix("Subject: ") {
            lines.push(format!("      {facts}  {subject:24} from {from}"));
        }
    }
    Ok(lines)
}

async fn by_pop3(address: &str, account: &Account) -> Result<Vec<String>, AdminError> {
    let Account { user, password } = account;
    let mut client = Client::connect(address, "POP3").await?;
    client.expect("+OK").await?;
    client.say(&format!("USER {user}")).await?;
    client.expect("+OK").await?;
    client.say(&format!("PASS {password}")).await?;
    client.expect("+OK").await?;

    client.say("STAT").await?;
    let stat = client.expect("+OK").await?;
    let count = stat.split(' ').nth(1).unwrap_or("0").to_owned();
    client.say(&format!("RETR {count}")).await?;
    client.expect("+OK").await?;

    let mut lines = vec![format!("POP3  {user} has {count}; the last one:")];
    loop {
        let line = client.line().await?;
        if line == "." {
            break;
        }
        // Undo dot-stuffing (RFC 1939 §3).
        lines.push(format!("      | {}", line.strip_prefix('.').unwrap_or(&line)));
    }

    client.say("QUIT").await?;
    client.expect("+OK").await?;
    Ok(lines)
}

/// A minimal line-based client for LMTP, IMAP and POP3.
struct Client {
    stream: BufReader<TcpStream>,
    protocol: &'static str,
}

impl Client {
    async fn connect(address: &str, protocol: &'static str) -> Result<Self, AdminError> {
        let stream = connect(address).await?;
        Ok(Self { stream: BufReader::new(stream), protocol })
    }

    /// Connects by IMAP and logs in.
    async fn login(address: &str, Account { user, password }: &Account) -> Result<Self, AdminError> {
        let mut client = Self::connect(address, "IMAP").await?;
        client.expect("* OK").await?;
        client.command("a", &format!("LOGIN {user} {password}")).await?;
        Ok(client)
    }

    /// Returns the raw STATUS reply with the number of messages in INBOX.
    async fn inbox_status(&mut self) -> Result<String, AdminError> {
        self.command("s", "STATUS INBOX (MESSAGES)").await
    }

    async fn say(&mut self, line: &str) -> Result<(), AdminError> {
        self.stream.write_all(format!("{line}\r\n").as_bytes()).await?;
        Ok(self.stream.flush().await?)
    }

    async fn line(&mut self) -> Result<String, AdminError> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(ANSWER_BYTES_MAX);
        let read = tokio::time::timeout(REPLY_TIMEOUT, limited.read_until(b'\n', &mut line)).await;
        let read = read.map_err(|_| self.unexpected("no answer"))??;
        if read == 0 {
            return Err(self.unexpected("the server hung up"));
        }
        Ok(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Reads a reply and returns its last line, which must begin with `start`. Skips continuation lines such
    /// as `250-`.
    async fn expect(&mut self, start: &str) -> Result<String, AdminError> {
        loop {
            let line = self.line().await?;
            if line.as_bytes().get(3) == Some(&b'-') && line.starts_with(start) {
                continue;
            }
            return if line.starts_with(start) { Ok(line) } else { Err(self.unexpected(&line)) };
        }
    }

    /// Runs an IMAP command and returns the lines before its tagged OK.
    async fn command(&mut self, tag: &str, command: &str) -> Result<String, AdminError> {
        self.say(&format!("{tag} {command}")).await?;
        let mut answer = String::new();
        loop {
            let line = self.line().await?;
            if let Some(end) = line.strip_prefix(tag).and_then(|rest| rest.strip_prefix(' ')) {
                return if end.starts_with("OK") { Ok(answer) } else { Err(self.unexpected(&line)) };
            }
            answer.push_str(&line);
            answer.push('\n');
        }
    }

    fn unexpected(&self, what: &str) -> AdminError {
        AdminError::new(ErrorKind::Software, format!("{}: unexpected: {what}", self.protocol))
    }
}
