//! What team mailboxes and the reader of HTML cost: STATUS with a private `\Seen`, and a search without an index.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jepsen::rng::SeedRng;
use jepsen::server::{Kind, Server, Setup, password, processor_time, user};
use testkit::client::imap::Imap;

use crate::servers::{self, Format};
use crate::stores::make_dir;
use crate::subject::run_command;

pub(crate) const NAME: &str = "team";
pub(crate) const ABOUT: &str =
    "STATUS with a private \\Seen for 50 readers; a search of HTML mail without an index";
pub(crate) const HTML_ONLY: &str = "team-html";

const MESSAGES: u64 = 100_000;
const READERS: usize = 50;
/// Each reader has seen the older nine tenths, except for this many scattered messages.
const SKIPPED: usize = 500;
const POLLS: usize = 200;
const HTML_MESSAGES: u64 = 5000;
const HTML_ROWS: u64 = 60;
const ROUNDS: usize = 5;

pub(crate) fn measure(place: &Path, only: &str, messages: Option<u64>) -> Result<()> {
    if only != HTML_ONLY {
        private_status(place, messages.unwrap_or(MESSAGES).max(10))?;
    }

    println!("\n| Server | Type | CPU of SEARCH BODY for each newsletter, µs |\n|---|---|--:|");
    // The same markup as plain text shows what reading it as HTML adds.
    markup_scan(Kind::Roost, "text/plain", place)?;
    servers::BOTH.into_iter().try_for_each(|kind| markup_scan(kind, "text/html", place))
}

fn start(kind: Kind, place: &Path, users: usize) -> Result<Server> {
    Server::start(Setup { users, place: Some(place.to_owned()), ..servers::tuned(kind, Format::Maildir) })
}

fn login(server: &Server, number: usize) -> Result<Imap> {
    Ok(Imap::login(server.ports().imap, &user(number), &password(number), Duration::from_secs(3600))?)
}

/// Writes user 0's INBOX.
fn fill(server: &Server, count: u64, message: impl Fn(u64) -> String) -> Result<()> {
    crate::stores::home(&server.mail_root(), 0)?;
    let maildir = server.account_dir(0).join("Maildir");
    ["", "cur", "new", "tmp"].into_iter().try_for_each(|part| make_dir(&maildir.join(part)))?;

    for number in 0..count {
        let text = message(number);
        let name =
            format!("cur/{}.M{number}.bench,S={size},W={size}:2,", 1_700_000_000 + number, size = text.len());
        crate::stores::write(&maildir.join(name), &text)?;
    }
    Ok(())
}

/// The least CPU time of several rounds, in microseconds.
fn cpu_us(server: &Server, mut round: impl FnMut() -> Result<()>) -> Result<f64> {
    let pid = server.pid().context("not started")?;
    let mut least = Duration::MAX;
    for _ in 0..ROUNDS {
        let before = processor_time(pid)?;
        round()?;
        least = least.min(processor_time(pid)?.saturating_sub(before));
    }
    Ok(least.as_secs_f64() * 1e6)
}

fn private_status(place: &Path, count: u64) -> Result<()> {
    let mut server = start(Kind::Roost, place, READERS + 1)?;
    fill(&server, count, |number| format!("Subject: {number}\r\n\r\ntext\r\n"))?;
    fs::write(
        server.config_path(),
        fs::read_to_string(server.config_path())? + "\n[acl]\nprivate_seen = true\n",
    )?;
    server.restart_with_wrapper(Vec::new())?;

    let mut owner = login(&server, 0)?;
    run_command(&mut owner, "SETACL INBOX anyone lrs")?;
    let shared = format!("shared/{}/INBOX", user(0));
    let mut readers = Vec::new();
    for number in 1..=READERS {
        readers.push(read_most(&server, number, &shared, count)?);
    }

    let own_status = "STATUS INBOX (MESSAGES UNSEEN)";
    let status = format!("STATUS {shared} (MESSAGES UNSEEN)");
    let commands = (READERS * POLLS) as f64;
    let own = cpu_us(&server, || (0..READERS * POLLS).try_for_each(|_| run_command(&mut owner, own_status)))?
        / commands;

    let mut poll_all = |commands: &[&str]| {
        cpu_us(&server, || {
            for _ in 0..POLLS {
                for reader in &mut readers {
                    commands.iter().try_for_each(|command| run_command(reader, command))?;
                }
            }
            Ok(())
        })
    };
    let repeated = poll_all(&[&status])? / commands;
    // Another command ends the session that STATUS has kept.
    let rights = format!("MYRIGHTS {shared}");
    let first = (poll_all(&[&rights, &status])? - poll_all(&[&rights])?) / commands;

    println!("| STATUS of {count} messages | CPU, µs | Ratio |\n|---|--:|--:|");
    for (what, cost) in [
        ("Own mailbox", own),
        ("Private flags, within 30 seconds of the reader's first", repeated),
        ("Private flags, the first after a pause", first),
    ] {
        println!("| {what} | {cost:.0} | {:.1} |", cost / own);
    }
    Ok(())
}

fn read_most(server: &Server, number: usize, mailbox: &str, count: u64) -> Result<Imap> {
    let mut rng = SeedRng::substream(3, number as u64);
    let read = count * 9 / 10;
    let skipped: Vec<String> = (0..SKIPPED).map(|_| (1 + rng.below(read)).to_string()).collect();

    let mut reader = login(server, number)?;
    for command in [
        format!("SELECT {mailbox}"),
        format!("STORE 1:{read} +FLAGS.SILENT (\\Seen)"),
        format!("STORE {} -FLAGS.SILENT (\\Seen)", skipped.join(",")),
        "UNSELECT".to_owned(),
    ] {
        run_command(&mut reader, &command)?;
    }
    Ok(reader)
}

/// A newsletter of about 25 KB: a table with inline styles, links and entities.
fn newsletter(number: u64, media_type: &str) -> String {
    let mut text = format!("Subject: offer {number}\r\nContent-Type: {media_type}; charset=utf-8\r\n\r\n");
    text += "<html><head><style>td { padding: 0 }</style></head><body><table width=\"600\">\r\n";
    for row in 0..HTML_ROWS {
        text += &format!(
            "<tr><td style=\"font-family: Arial, sans-serif; font-size: 14px; color: #333333; padding: 8px\">\r\n\
             <a href=\"https://shop.example.org/item/{number}/{row}?from=letter&amp;at=top\" target=\"_blank\">\r\n\
             <img src=\"https://shop.example.org/{row}.png\" width=\"120\" alt=\"\"></a>\r\n\
             <p>Our <b>offer {row}</b> for this week comes with free delivery &amp; a gift, f&uuml;r alle\r\n\
             who order before Friday.&nbsp;Prices include tax.</p></td></tr>\r\n"
        );
    }
    text + "</table></body></html>\r\n"
}

fn markup_scan(kind: Kind, media_type: &str, place: &Path) -> Result<()> {
    let server = start(kind, place, 1)?;
    fill(&server, HTML_MESSAGES, |number| newsletter(number, media_type))?;
    let mut imap = login(&server, 0)?;
    run_command(&mut imap, "SELECT INBOX")?;

    // A repeated search may be answered from memory.
    let mut words = (0..).map(|round| format!("SEARCH BODY missing{round}"));
    let cost = cpu_us(&server, || run_command(&mut imap, &words.next().context("no word")?))?;
    ensure!(cost > 0.0, "the server used no CPU");
    println!("| {} | {media_type} | {:.0} |", servers::name(kind), cost / HTML_MESSAGES as f64);
    Ok(())
}
