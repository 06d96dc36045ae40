//! The text index beside Dovecot with fts-xapian, a virtual mailbox beside a real one, and the memory of NOTIFY.
//!
//! The mail's words follow Zipf's law. They consist of common syllables, which is the hard case for an n-gram
//! index. Xapian would need hours for the full size, so both servers are compared on a smaller mailbox first.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jepsen::rng::SeedRng;
use jepsen::server::{Kind, Server, Setup, password, resident_kib, user};
use testkit::client::imap::Imap;

use crate::servers::{self, Format};
use crate::stores::make_dir;
use crate::subject::run_command;

pub(crate) const NAME: &str = "text-search";
pub(crate) const ABOUT: &str =
    "indexing and searching beside fts-xapian; All Mail; idle sessions with NOTIFY";
const MESSAGES: u64 = 367_000;
const COMPARED_MESSAGES: u64 = 500;
const FOLDERS: u64 = 100;
const VOCABULARY: f64 = 300_000.0;
/// This many words each occur in one message.
const RARE_WORDS: u64 = 21;
const IDLE_SESSIONS: u64 = 900;
const SYLLABLES: &str = "the of an in re to con er de is at pro ing es al com ex ly un for ti on ment per ca di la ma ne \
    ble po ri su ta ver wor ght sh ch pl gr ou ea ck by ja ki lo mu na ob qu sp st ty up vi wa ze fi ga he id";
const XAPIAN: &str = "mail_plugins = fts fts_xapian\nplugin {\n  fts = xapian\n  fts_xapian = partial=3 full=20\n  fts_enforced = yes\n}\n";
const ALL_MAIL: &str = "\n[[mail.virtual]]\nname = \"All\"\n";

fn word(syllables: &[&str], rank: u64) -> String {
    let mut rng = SeedRng::substream(1, rank);
    (0..=rank.ilog(50)).filter_map(|_| rng.pick(syllables).copied()).collect()
}

fn rare_word(syllables: &[&str], number: u64) -> String {
    word(syllables, 1_000_000 + number)
}

/// Writes user 0's INBOX, and links the same messages into user 1's folders. Returns the size of the mail.
fn write_mail(server: &Server, count: u64, syllables: &[&str]) -> Result<u64> {
    let [inbox, other] = [0, 1].map(|number| server.account_dir(number).join("Maildir"));
    let folders: Vec<_> = (0..FOLDERS).map(|number| other.join(format!(".Folder{number}"))).collect();
    [0, 1].into_iter().try_for_each(|number| crate::stores::home(&server.mail_root(), number).map(drop))?;
    for maildir in [&inbox, &other].into_iter().chain(&folders) {
        ["", "cur", "new", "tmp"].into_iter().try_for_each(|part| make_dir(&maildir.join(part)))?;
    }
    let (words, mut bytes): (Vec<_>, _) =
        ((1..=VOCABULARY as u64).map(|rank| word(syllables, rank)).collect(), 0);
    for number in 0..count {
        let (mut rng, mut text) =
            (SeedRng::substream(2, number), String::from_utf8(crate::mail::message(number))?);
        text.truncate(text.find("\r\n\r\n").context("no header")? + 4);
        for at in 1..50 << rng.below(6) {
            text += &words[VOCABULARY.powf(rng.below(1 << 30) as f64 / f64::from(1 << 30)) as usize - 1];
            text += if at % 12 == 0 { ".\r\n" } else { " " };
        }
        text.extend(
            (number % (count / RARE_WORDS) == 0)
                .then(|| rare_word(syllables, number / (count / RARE_WORDS)) + "\r\n"),
        );
        let name = format!(
            "cur/{}.M{number}.bench,S={size},W={size}:2,S",
            1_700_000_000 + number,
            size = text.len()
        );
        crate::stores::write(&inbox.join(&name), &text)?;
        fs::hard_link(inbox.join(&name), folders[(number % FOLDERS) as usize].join(&name))?;
        bytes += text.len() as u64;
    }
    Ok(bytes)
}

pub(crate) fn login(server: &Server, number: usize) -> Result<Imap> {
    Ok(Imap::login(server.ports().imap, &user(number), &password(number), Duration::from_secs(3600))?)
}

/// The median time of the commands in milliseconds.
pub(crate) fn median_ms(imap: &mut Imap, commands: impl IntoIterator<Item = String>) -> Result<f64> {
    let time = |command: String| {
        let start = Instant::now();
        run_command(imap, &command).map(|()| start.elapsed())
    };
    let mut times = commands.into_iter().map(time).collect::<Result<Vec<_>>>()?;
    times.sort();
    Ok(times[times.len() / 2].as_secs_f64() * 1000.0)
}

fn size_of(path: &Path) -> u64 {
    fs::read_dir(path).map_or_else(
        |_| path.metadata().map_or(0, |file| file.len()),
        |entries| entries.flatten().map(|entry| size_of(&entry.path())).sum(),
    )
}

pub(crate) fn measure(place: &Path, messages: Option<u64>) -> Result<()> {
    ensure!(
        Path::new("/usr/lib/dovecot/modules/lib21_fts_xapian_plugin.so").exists(),
        "install dovecot-fts-xapian"
    );
    let full = messages.unwrap_or(MESSAGES).max(FOLDERS);
    println!(
        "| Server | Messages | Indexed per second | Index / mail | First search, ms | Rare word, ms | Peak MiB |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    servers::BOTH
        .into_iter()
        .try_for_each(|kind| index_and_search(kind, place, full.min(COMPARED_MESSAGES)).map(drop))?;
    let mut server = index_and_search(Kind::Roost, place, full)?;
    fs::write(server.config_path(), fs::read_to_string(server.config_path())? + ALL_MAIL)?;
    server.restart_with_wrapper(Vec::new())?;
    run_command(&mut login(&server, 1)?, "SELECT All")?;
    server.restart_with_wrapper(Vec::new())?;
    notify_memory(&server)?;
    for (number, name) in [(0, "INBOX"), (1, "All")] {
        let (start, mut imap) = (Instant::now(), login(&server, number)?);
        run_command(&mut imap, &format!("SELECT {name}"))?;
        println!(
            "SELECT {name}: {} ms with the login after a start, then {:.2} ms",
            start.elapsed().as_millis(),
            median_ms(&mut imap, vec![format!("SELECT {name}"); 101])?
        );
    }
    Ok(())
}

fn index_and_search(kind: Kind, place: &Path, count: u64) -> Result<Server> {
    let (tuned, syllables): (_, Vec<_>) =
        (servers::tuned(kind, Format::Maildir), SYLLABLES.split(' ').collect());
    let mut server = Server::start(Setup {
        users: 3,
        place: Some(place.to_owned()),
        limits: "connections_per_user = 1000\n".to_owned(),
        dovecot: tuned.dovecot.clone() + XAPIAN,
        ..tuned
    })?;
    let bytes = write_mail(&server, count, &syllables)?;
    run_command(&mut login(&server, 0)?, "SELECT INBOX")?;
    server.restart_with_wrapper(Vec::new())?;
    let (mut imap, pid) = (login(&server, 0)?, server.pid().context("not started")?);
    run_command(&mut imap, "SELECT INBOX")?;
    let (start, mut peak) = (Instant::now(), String::new());
    let index = if kind == Kind::Dovecot {
        run_command(&mut imap, "SEARCH BODY unindexed")?;
        server.account_dir(0).join("Maildir/xapian-indexes")
    } else {
        let output = Command::new(format!("/proc/{pid}/exe"))
            .args(["index", "text", &user(0), "--config"])
            .arg(server.config_path())
            .output()?;
        ensure!(output.status.success(), "indexing failed: {output:?}");
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        peak = (status
            .split_whitespace()
            .skip_while(|word| *word != "VmHWM:")
            .nth(1)
            .context("no VmHWM")?
            .parse::<u64>()?
            / 1024)
            .to_string();
        server.dir().join("state/text")
    };
    let rate = count as f64 / start.elapsed().as_secs_f64();
    let mut searches = (0..RARE_WORDS).map(|number| format!("SEARCH BODY {}", rare_word(&syllables, number)));
    let (first, later) = (median_ms(&mut imap, searches.next())?, median_ms(&mut imap, searches)?);
    println!(
        "| {} | {count} | {rate:.0} | {} % | {first:.1} | {later:.2} | {peak} |",
        servers::name(kind),
        size_of(&index) * 100 / bytes
    );
    Ok(server)
}

fn notify_memory(server: &Server) -> Result<()> {
    let open = |_| {
        let mut imap = login(server, 2)?;
        run_command(&mut imap, "SELECT INBOX")?;
        run_command(&mut imap, "NOTIFY SET (selected (MessageNew MessageExpunge)) (personal (MessageNew MessageExpunge FlagChange))").map(|()| imap)
    };
    let (_first, pid) = (open(0)?, server.pid().context("not started")?);
    let (before, _sessions) = (resident_kib(pid)?, (0..IDLE_SESSIONS).map(open).collect::<Result<Vec<_>>>()?);
    println!(
        "\nAn idle session with NOTIFY: {:.1} KiB",
        resident_kib(pid)?.saturating_sub(before) as f64 / IDLE_SESSIONS as f64
    );
    Ok(())
}
