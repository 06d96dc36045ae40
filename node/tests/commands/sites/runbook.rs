//! Runs the commands in `docs/recover/when-a-site-is-lost.md` verbatim: one site is destroyed, the standby takes
//! over, and service later moves back.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Instant;

use super::rollback::inbox;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, TIMEOUT, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};

/// Minimum number of messages acknowledged before the site is lost.
const ACKED_BEFORE_LOSS: usize = 30;

/// Returns the commands in a section of the runbook, in order. They are the lines with `roost` after a
/// prompt.
fn commands(section: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/recover/when-a-site-is-lost.md");
    let text = std::fs::read_to_string(path).unwrap();
    let (_, rest) = text.split_once(&format!("## {section}\n")).unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let typed = section.lines().filter_map(|line| Some(line.split_once("# roost ")?.1));
    typed.map(|words| words.split_whitespace().map(str::to_owned).collect()).collect()
}

fn run(node: &Node, words: &[String]) -> CliOutput {
    node.roost(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Delivers a message and returns whether it was acknowledged. An error means that the node died first, so
/// the outcome is unknown.
fn try_deliver(lmtp: &Path, queue_id: &str) -> io::Result<bool> {
    let stream = UnixStream::connect(lmtp)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut mta = BufReader::new(stream);
    let mut request = |output: &str| -> io::Result<String> {
        mta.get_mut().write_all(output.as_bytes())?;
        loop {
            let mut line = String::new();
            if mta.read_line(&mut line)? == 0 {
                return Err(io::Error::from(ErrorKind::UnexpectedEof));
            }
            if line.as_bytes().get(3) == Some(&b' ') {
                return Ok(line);
            }
        }
    };
    request("")?;
    for output in ["LHLO x\r\n", "MAIL FROM:<>\r\n", &format!("RCPT TO:<{ADA}>\r\n"), "DATA\r\n"] {
        request(output)?;
    }
    let output =
        request(&format!("Received: by mx id {queue_id}\r\nSubject: {queue_id}\r\n\r\nhello\r\n.\r\n"))?;
    Ok(output.starts_with("250 "))
}

/// Delivers messages until the node stops responding. The channel yields the queue ID of each acknowledged
/// one.
fn keep_delivering(lmtp: PathBuf) -> mpsc::Receiver<String> {
    let (sender, acknowledged) = mpsc::channel();
    std::thread::spawn(move || {
        for number in 0.. {
            let queue_id = format!("before-{number}");
            match try_deliver(&lmtp, &queue_id) {
                Ok(true) if sender.send(queue_id).is_ok() => {}
                // The refusal may be temporary, so try the next message.
                Ok(false) => {}
                Ok(true) | Err(_) => return,
            }
        }
    });
    acknowledged
}

fn subjects(node: &Node) -> Vec<String> {
    inbox(node).into_iter().map(|(_, subject)| subject).collect()
}

/// Returns the wanted subjects that are not in the node's INBOX.
fn missing<'a>(wanted: &'a [String], node: &Node) -> Vec<&'a String> {
    let there = subjects(node);
    wanted.iter().filter(|subject| !there.contains(subject)).collect()
}

fn count_of(node: &Node, user: &str) -> usize {
    node.roost(&["fetch", "--json", user, "uid", "mailbox", "INBOX"]).json().as_array().unwrap().len()
}

/// Writes directly to standard error, bypassing the test harness, so that RPO and RTO are logged for a
/// passing test too.
fn print_uncaptured(figures: &str) {
    io::stderr().write_all(figures.as_bytes()).unwrap();
}

#[test]
fn failover_and_failback_by_the_runbook_lose_no_acknowledged_mail() {
    let Pair { mut a, b, _pki } = pair([("", "mode = \"semi-require\"\n"), ("standby = true\n", "")]);
    // Grace's account stays idle until the end of the test.
    assert!(a.deliver_to(GRACE, "quiet").starts_with("250 "));
    let delivering = keep_delivering(a.path("run/lmtp"));
    let mut acknowledged: Vec<String> = delivering.iter().take(ACKED_BEFORE_LOSS).collect();
    assert_eq!(acknowledged.len(), ACKED_BEFORE_LOSS, "site a takes mail: {}", a.log());

    // Destroy site a while deliveries are in progress.
    let fire = Instant::now();
    a.kill();
    ["mail", "state"].iter().for_each(|name| std::fs::remove_dir_all(a.path(name)).unwrap());
    acknowledged.extend(delivering.iter());

    let gone = commands("Site a is gone");
    assert_eq!(gone.len(), 2, "a dry run, and the promotion: {gone:?}");
    gone.iter().for_each(|words| drop(run(&b, words).ok()));
    eventually("site b takes mail", || b.deliver_to(ADA, "after-0").starts_with("250 ").then_some(()));
    Session::login(&b.imap());
    let rto = fire.elapsed();
    let lost = missing(&acknowledged, &b);
    let all = acknowledged.len();
    print_uncaptured(&format!(
        "a site burnt down: RPO {} of {all} acknowledged messages; RTO {:.2} s from the fire to the first delivery and login\n",
        lost.len(),
        rto.as_secs_f64()
    ));
    assert!(lost.is_empty(), "mode = \"semi-require\" loses nothing: {lost:?}");

    // New mail becomes visible at site b, which assigns UIDs itself once its peer has been unreachable for a
    // while.
    assert!(b.deliver_to(ADA, "after-1").starts_with("250 "));
    acknowledged.extend(["after-0", "after-1"].map(str::to_owned));
    let mut client = Session::login(&b.imap());
    eventually("clients of site b see everything", || {
        client.request("STATUS INBOX (MESSAGES)");
        missing(&acknowledged, &b).is_empty().then_some(())
    });
    let known = inbox(&b);

    a.start_again();
    b.wait_for_peers(true);
    let back = commands("Site a is back");
    let [fill, stand_by] = &back[..] else { panic!("filling it, and standing by: {back:?}") };
    // Retry while the sites cannot be compared yet, as an operator would.
    let output = eventually("site a is filled", || {
        let ran = run(&b, fill);
        (ran.code == 0).then_some(ran.stdout)
    });
    let (listed, total) = output.split_once("total: ").unwrap();
    assert!(listed.lines().all(|line| line.ends_with("the same here and at site a")), "{output}");
    assert!(total.starts_with("2 accounts, ") && total.ends_with("needed nothing\n"), "{output}");
    eventually("site a shows all acknowledged mail under the UIDs that clients know", || {
        (inbox(&a) == known).then_some(())
    });
    assert_eq!(count_of(&a, GRACE), 1, "also what nobody has touched since");

    run(&b, stand_by).ok();
    let mut client = b.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a NO [UNAVAILABLE]");
    a.wait_for_peers(true);
    assert!(a.deliver_to(ADA, "at-home-again").starts_with("250 "));
    Session::login(&a.imap());
    eventually("site b follows again", || subjects(&b).contains(&"at-home-again".to_owned()).then_some(()));
}
