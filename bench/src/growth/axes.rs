//! The table of growth loads, and what each one does at a given size.
//!
//! A load checks that the server did the whole job, so that a hidden limit does not look like a low cost.

use std::fs;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use jepsen::server::{Setup, user};
use testkit::client::{Wire, in_parallel};

use super::probe::{Figure, Probe};
use super::{Axis, FLAT, LINEAR};
use crate::mail::message;
use crate::stores;

/// An operation that an account can do only once is repeated with at most this many users.
const FRESH_USERS: usize = 32;
const SESSIONS_PER_USER: usize = 40;
const KEYWORDS_AT_A_TIME: usize = 100;
const PIECE_BYTES: usize = 64 << 10;
const ATTACHMENT_BYTES: usize = 4 << 20;
const LARGE_MESSAGE_BYTES: usize = 16 << 20;

type Figures = Result<Vec<Figure>>;

pub(crate) const AXES: [Axis; 16] = [
    axis("growth-open-files", 150, "accounts, with 1,024 open files", few_files, open_files),
    axis("growth-first-login", 100, "folders", fresh_users, |probe, size| {
        first_login(probe, &folders(size).collect::<Vec<_>>(), LINEAR)
    }),
    axis("growth-passwd-users", 10_000, "users", users, |probe, _| passwd_change(probe, 1, LINEAR)),
    axis(
        "growth-passwd-logins",
        2,
        "logins at once",
        |setup, _| setup.users = 20_000,
        |probe, size| passwd_change(probe, size, FLAT),
    ),
    axis("growth-silent-tls", 90, "silent connections", default, silent_tls),
    axis("growth-large-messages", 4, "users with 16 MiB each", users, large_messages),
    axis("growth-pieces-addresses", 100, "addresses", default, |probe, size| pieces(probe, size, 0)),
    axis("growth-pieces-parts", 50, "parts", default, |probe, size| pieces(probe, 1, size)),
    axis("growth-sharers", 15, "users who share", users, sharers),
    axis("growth-folder-name", 24, "octets", fresh_users, |probe, size| {
        first_login(probe, &["n".repeat(size)], FLAT)
    }),
    axis("growth-sieve-regex", 100, "rules", default, sieve_regex),
    axis("growth-folder-changes", 200, "folders", default, folder_changes),
    axis("growth-search-or", 50, "keys", default, search_or),
    axis(
        "growth-sessions",
        500,
        "sessions",
        |setup, size| setup.users = size / SESSIONS_PER_USER + 2,
        sessions,
    ),
    axis("growth-open-accounts", 100, "accounts", users, open_accounts),
    axis("growth-keywords", 600, "keywords once used", default, keywords),
];

const fn axis(
    name: &'static str,
    usual: usize,
    unit: &'static str,
    setup: fn(&mut Setup, usize),
    run: fn(&Probe, usize) -> Figures,
) -> Axis {
    Axis { name, unit, usual, setup, run }
}

fn default(_: &mut Setup, _: usize) {}

fn users(setup: &mut Setup, size: usize) {
    setup.users = size + 1;
}

fn fresh_users(setup: &mut Setup, _: usize) {
    setup.users = FRESH_USERS;
}

fn few_files(setup: &mut Setup, size: usize) {
    users(setup, size);
    setup.wrapper = ["sh", "-c", "ulimit -n 1024 && exec \"$@\"", "sh"].map(str::to_owned).to_vec();
}

fn folders(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("folder{number}"))
}

fn deliver_to_all(probe: &Probe, users: usize) -> Result<()> {
    (0..users).try_for_each(|user| Ok(probe.ports.deliver(user, &message(0))?))
}

fn open_files(probe: &Probe, accounts: usize) -> Figures {
    let figure = probe.cpu(("a delivery to each", LINEAR), 1, |_| deliver_to_all(probe, accounts))?;
    probe.session(accounts)?;
    Ok(vec![figure])
}

fn first_login(probe: &Probe, folders: &[String], bound: f64) -> Figures {
    let figure = probe.cpu(("first login and LIST", bound), FRESH_USERS, |user| {
        probe.maildir(user, folders.iter().cloned())?;
        let listed = probe.ports.imap(user)?.list()?;
        ensure!(listed.len() > folders.len(), "LIST shows {} mailboxes", listed.len());
        Ok(())
    })?;
    Ok(vec![figure])
}

fn passwd_change(probe: &Probe, logins: usize, bound: f64) -> Figures {
    let log_in =
        || in_parallel(logins, |user| probe.ports.imap(user)?.logout()).into_iter().try_for_each(|one| one);
    log_in()?;
    let mut file = fs::OpenOptions::new().append(true).open(probe.server().dir().join("users"))?;
    let figure = probe.cpu(("all logins after a change", bound), usize::MAX, |round| {
        file.write_all(format!("new{round}@example.org:{{PLAIN}}secret::::::\n").as_bytes())?;
        Ok(log_in()?)
    })?;
    Ok(vec![figure, probe.peak_memory(bound)?])
}

fn silent_tls(probe: &Probe, connections: usize) -> Figures {
    let connect = |_| Wire::connect(probe.ports.imaps, Duration::from_secs(10));
    let mut wires = (0..connections).map(connect).collect::<Result<Vec<_>, _>>()?;
    // The server has accepted or refused all of them once it closes the last, or has kept it for a second.
    let is_kept = |wire: &mut Wire, ms| matches!(wire.wait_for_line(Duration::from_millis(ms)), Ok(false));
    wires.last_mut().map(|last| is_kept(last, 1000));
    wires.retain_mut(|wire| is_kept(wire, 1));
    Ok(vec![Figure { name: "kept open", value: wires.len() as f64, unit: "connections", bound: FLAT }])
}

/// A message whose first part is an attachment of about `attachment_bytes`.
fn multipart(addresses: usize, small_parts: usize, attachment_bytes: usize) -> String {
    let to: Vec<_> =
        (0..addresses).map(|number| format!("Reader {number} <reader{number}@example.net>")).collect();
    let line = format!("{}\r\n", "QUJD".repeat(19));
    let part = |name: usize, body: &str| {
        format!(
            "--b\r\nContent-Type: application/pdf; name=\"scan of page {name}.pdf\"\r\nContent-Transfer-Encoding: base64\r\n\
             Content-Disposition: attachment; filename=\"scan of page {name}.pdf\"\r\n\r\n{body}"
        )
    };
    format!(
        "To: {}\r\nSubject: scans\r\nMIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n{}{}--b--\r\n",
        to.join(",\r\n "),
        part(0, &line.repeat(attachment_bytes / line.len() + 1)),
        (1..=small_parts).map(|name| part(name, &line)).collect::<String>(),
    )
}

fn large_messages(probe: &Probe, users: usize) -> Figures {
    let file = probe.server().dir().join("large");
    stores::write(&file, &multipart(1, 1, LARGE_MESSAGE_BYTES))?;
    for user in 0..users {
        fs::hard_link(&file, probe.maildir(user, folders(0))?.join("Maildir/cur/1700000000.M1P1.bench:2,"))?;
    }
    let fetched = in_parallel(users, |user| {
        let mut imap = probe.ports.imap(user)?;
        imap.select("INBOX")?;
        imap.uid_fetch("1:*", "BODYSTRUCTURE")
    });
    for messages in fetched {
        ensure!(messages?.len() == 1, "a message is missing");
    }
    Ok(vec![probe.peak_memory(FLAT)?])
}

fn pieces(probe: &Probe, addresses: usize, small_parts: usize) -> Figures {
    probe.ports.deliver(0, multipart(addresses, small_parts, ATTACHMENT_BYTES).as_bytes())?;
    let mut imap = probe.session(0)?;
    let piece =
        |round| format!("FETCH 1 BODY.PEEK[1]<{}.{PIECE_BYTES}>", round * PIECE_BYTES % ATTACHMENT_BYTES);
    imap.command(&piece(0))?;
    Ok(vec![probe.command(("a 64 KiB piece of 4 MiB", FLAT), &mut imap, piece)?])
}

fn sharers(probe: &Probe, sharers: usize) -> Figures {
    for sharer in 1..=sharers {
        probe.ports.imap(sharer)?.command(&format!("SETACL INBOX {} lr", user(0)))?;
    }
    let mut imap = probe.ports.imap(0)?;
    let mut listed = 0;
    // The guest learns of a grant shortly after SETACL.
    let all = testkit::wait::promptly(Duration::from_secs(5), || {
        listed = imap.list().ok()?.iter().filter(|name| name.starts_with("shared/")).count();
        (listed >= sharers).then_some(())
    });
    ensure!(all.is_some(), "LIST shows {listed} shared mailboxes");
    Ok(vec![probe.command(("LIST", LINEAR), &mut imap, |_| "LIST \"\" *".into())?])
}

fn sieve_regex(probe: &Probe, rules: usize) -> Figures {
    let rule =
        |number| format!("if header :regex \"subject\" \"^ticket-{number}-[0-9]+$\" {{ discard; stop; }}\n");
    let rules: String = (0..rules).map(rule).collect();
    let script = format!("require [\"regex\", \"fileinto\"];\n{rules}fileinto \"folder0\";\n");
    stores::write(&probe.maildir(0, folders(1))?.join(".dovecot.sieve"), &script)?;
    let deliver = |number: usize| Ok(probe.ports.deliver(0, &message(number as u64))?);
    deliver(0)?;
    ensure!(probe.ports.imap(0)?.select("folder0")?.exists == 1, "the script did not run");
    Ok(vec![probe.cpu(("a delivery", LINEAR), usize::MAX, |round| deliver(round + 1))?])
}

fn folder_changes(probe: &Probe, count: usize) -> Figures {
    probe.maildir(0, folders(count))?;
    probe.ports.deliver(0, &message(0))?;
    let imap = &mut probe.session(0)?;
    let in_turn = |commands: [&'static str; 2]| move |round: usize| commands[round % 2].to_owned();
    Ok(vec![
        probe.command(
            ("STORE", FLAT),
            imap,
            in_turn(["STORE 1 +FLAGS (\\Seen)", "STORE 1 -FLAGS (\\Seen)"]),
        )?,
        probe.command(("SUBSCRIBE", FLAT), imap, in_turn(["SUBSCRIBE folder0", "UNSUBSCRIBE folder0"]))?,
        probe.command(("LIST of one name", FLAT), imap, |_| "LIST \"\" folder0".into())?,
        // Few enough to leave the number of folders about the same.
        probe.cpu(("CREATE", FLAT), count / 4 + 1, |round| {
            Ok(imap.command(&format!("CREATE new{round}")).map(drop)?)
        })?,
    ])
}

fn search_or(probe: &Probe, keys: usize) -> Figures {
    (0..100).try_for_each(|number| probe.ports.deliver(0, &message(number)))?;
    let imap = &mut probe.session(0)?;
    let key = |number| format!("FROM nobody{number}");
    let prefix = (1..keys).fold(key(0), |left, number| format!("OR {left} {}", key(number)));
    let nested = (1..keys).fold(key(0), |right, number| format!("(OR {} {right})", key(number)));
    Ok(vec![
        probe.command(("`OR OR a b c`", LINEAR), imap, |_| format!("SEARCH {prefix}"))?,
        probe.command(("`(OR a (OR b c))`", LINEAR), imap, |_| format!("SEARCH {nested}"))?,
    ])
}

fn sessions(probe: &Probe, count: usize) -> Figures {
    let log_in = |session| probe.ports.imap(1 + session / SESSIONS_PER_USER);
    let _waiting = (0..count).map(log_in).collect::<Result<Vec<_>, _>>()?;
    probe.ports.imap(0)?.logout()?;
    Ok(vec![probe.cpu(("a login", FLAT), usize::MAX, |_| Ok(probe.ports.imap(0)?.logout()?))?])
}

fn open_accounts(probe: &Probe, accounts: usize) -> Figures {
    deliver_to_all(probe, accounts)?;
    let idle = |_| {
        std::thread::sleep(Duration::from_secs(1));
        Ok(())
    };
    // The work that follows the deliveries is not part of being idle.
    (0..2).try_for_each(idle)?;
    let idle = probe.cpu(("an idle second", FLAT), 3, idle)?;
    let started = Instant::now();
    probe.server().stop()?;
    let value = started.elapsed().as_secs_f64() * 1000.0;
    Ok(vec![idle, Figure { name: "stop, by the clock", value, unit: "ms", bound: LINEAR }])
}

fn keywords(probe: &Probe, count: usize) -> Figures {
    probe.ports.deliver(0, &message(0))?;
    let imap = &mut probe.session(0)?;
    let keywords: Vec<_> = (0..count).map(|number| format!("label{number}")).collect();
    for some in keywords.chunks(KEYWORDS_AT_A_TIME) {
        imap.command(&format!("STORE 1 FLAGS.SILENT ({})", some.join(" ")))?;
        imap.command("STORE 1 FLAGS.SILENT ()")?;
    }
    Ok(vec![probe.command(("SELECT", FLAT), imap, |_| "SELECT INBOX".into())?])
}
