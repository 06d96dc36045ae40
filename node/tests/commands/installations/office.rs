//! Two equal offices with shared and public mailboxes. One switches to Roost, and both go on getting the same commands.
//! A comment names each intended difference.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, GRACE};
use crate::fixtures::old_server::Session;

const ALAN: &str = "alan@example.org";

/// Attributes that differ on purpose, each with what it counts as.
const EQUIVALENTS: [(&str, &str); 4] = [
    // Which session gets the flag is up to the server (RFC 3501 §2.3.2).
    ("\\Recent", ""),
    // These are optional, and follow `\Recent`.
    ("\\Marked", ""),
    ("\\UnMarked", ""),
    // Roost also sends the attribute that this one implies, for clients that only add a RETURN option.
    ("\\NonExistent", "\\Noselect"),
];

/// The mailboxes under the names that their owner and the others use.
const MAILBOXES: [(&str, &str); 8] = [
    ("INBOX", "INBOX"),
    ("INBOX", "shared/grace@example.org"),
    ("Work", "shared/grace@example.org/Work"),
    ("Work/Entw&APw-rfe", "shared/grace@example.org/Work/Entw&APw-rfe"),
    ("Team", "shared/grace@example.org/Team"),
    ("Public/Archive", "Public/Archive"),
    ("Public/News", "Public/News"),
    ("Public/Sales", "Public/Sales"),
];

const SET_UP: [&str; 13] = [
    "CREATE Work",
    "CREATE Work/Entw&APw-rfe",
    "CREATE Team",
    "CREATE Diary",
    "CREATE Public/News",
    "CREATE Public/Sales",
    "SETACL INBOX ada@example.org lrs",
    "SETACL Work ada@example.org lrswite",
    "SETACL Work alan@example.org lrswite",
    "SETACL Work/Entw&APw-rfe ada@example.org lrsi",
    "SETACL Team $staff lrswite",
    "SETACL Public/News authenticated lrs",
    "SETACL Public/Sales $staff lrswite",
];

/// The commands of one session. Only the last one's data is compared.
struct Step {
    user: &'static str,
    commands: Vec<String>,
}

fn mailbox(rng: &mut StdRng, user: &str) -> &'static str {
    let (own, shared) = MAILBOXES.choose(rng).unwrap();
    if user == GRACE { own } else { shared }
}

fn random_step(rng: &mut StdRng) -> Step {
    let user = *[ADA, ADA, GRACE, GRACE, ALAN].choose(rng).unwrap();
    let here = mailbox(rng, user);
    let there = mailbox(rng, user);
    let first = rng.random_range(1..4);
    let uids = format!("{first}:{}", first + rng.random_range(0..3));
    let flags = *["\\Seen", "\\Seen", "\\Seen \\Flagged", "\\Answered", "$Work"].choose(rng).unwrap();

    let select = format!("SELECT {here}");
    let show = "UID FETCH 1:* (FLAGS)".to_owned();
    let commands = match rng.random_range(0..14) {
        0..4 => {
            let flags = if rng.random() { flags } else { "" };
            vec![format!("APPEND {here} ({flags}) {{17+}}\r\nSubject: a\r\n\r\nb\r\n"), status(here)]
        }
        4..6 => vec![select, format!("UID STORE {uids} +FLAGS.SILENT (\\Seen)"), show],
        6 => vec![select, format!("UID STORE {uids} -FLAGS.SILENT (\\Seen)"), show],
        7 => vec![select, format!("UID STORE {uids} +FLAGS.SILENT ({flags} \\Seen)"), show],
        8 => vec![select, format!("UID FETCH {uids} (BODY[TEXT])"), show],
        // A guest's copy within one account keeps the owner's `\Seen`, which Dovecot drops.
        9 if !(here.starts_with("shared") && there.starts_with("shared")) => {
            vec![select, format!("UID COPY {uids} {there}"), status(there)]
        }
        10 => vec![select, format!("UID SEARCH {}", ["SEEN", "UNSEEN"].choose(rng).unwrap())],
        // SUBSCRIBE is left out, because Roost accepts any name without asking its account (RFC 3501 §6.3.6).
        11 => vec![format!("UNSUBSCRIBE {here}")],
        12 => vec![format!("MYRIGHTS {here}")],
        _ => vec![status(here)],
    };
    Step { user, commands }
}

fn status(mailbox: &str) -> String {
    format!("STATUS {mailbox} (MESSAGES UNSEEN UIDNEXT)")
}

/// What each user sees of all mailboxes.
fn survey() -> Vec<Step> {
    let mut steps = Vec::new();
    for user in [GRACE, ADA, ALAN] {
        let mut add = |commands: Vec<String>| steps.push(Step { user, commands });
        for command in [
            "NAMESPACE",
            "LIST \"\" *",
            "LIST \"\" %",
            "LIST \"\" * RETURN (CHILDREN SPECIAL-USE STATUS (MESSAGES UNSEEN))",
        ] {
            add(vec![command.to_owned()]);
        }
        for (own, shared) in MAILBOXES {
            let name = if user == GRACE { own } else { shared };
            add(vec![format!("EXAMINE {name}"), "UID FETCH 1:* (FLAGS X-MAILBOX X-REAL-UID)".to_owned()]);
        }
    }
    steps
}

/// One untagged response, without what depends on the order or on quoting.
fn normalize(line: &str) -> String {
    let line = EQUIVALENTS.iter().fold(line.to_owned(), |line, (text, same)| line.replace(text, same));
    if let Some((start, rights)) = line.rsplit_once(' ').filter(|_| line.starts_with("* MYRIGHTS")) {
        let mut letters: Vec<char> = rights.chars().collect();
        letters.sort_unstable();
        return format!("{} {}", start.replace('"', ""), String::from_iter(letters));
    }

    // A status item keeps its number.
    let line = ["MESSAGES ", "UNSEEN ", "UIDNEXT "]
        .iter()
        .fold(line, |line, item| line.replace(item, &item.replace(' ', "=")));
    let mut words: Vec<&str> = line.split([' ', '(', ')', '"']).filter(|word| !word.is_empty()).collect();
    words.sort_unstable();
    words.dedup_by(|one, other| one == other && one.starts_with('\\'));
    words.join(" ")
}

/// The last command's data, or that a command was refused.
fn run(site: &Installation, step: &Step) -> Vec<String> {
    let mut session = Session::login_as(&Endpoint::Tcp(site.imap), step.user);
    let mut response = String::new();
    for command in &step.commands {
        match session.try_request(command) {
            Ok(received) => response = received,
            Err(_) => return vec![format!("refused: {command}")],
        }
    }

    let data = response.lines().filter(|line| line.starts_with("* ") && !line.starts_with("* OK"));
    let mut lines: Vec<String> = data.map(normalize).collect();
    lines.sort();
    lines
}

#[test]
fn shared_and_public_mailboxes_answer_as_in_dovecot() {
    let start = || Installation::start(include_str!("office.txt"), None);
    let Some((reference, mut switched)) = start().zip(start()) else { return };
    let mut rng = StdRng::seed_from_u64(testkit::seed(49));

    let history: Vec<Step> = (0..60).map(|_| random_step(&mut rng)).collect();
    for site in [&reference, &switched] {
        let mut grace = Session::login_as(&Endpoint::Tcp(site.imap), GRACE);
        for command in SET_UP {
            grace.request(command);
        }
        grace.request("LOGOUT");
        for step in &history {
            run(site, step);
        }
    }

    switched.switch(&[]);
    // This adopts all accounts.
    switched.node.roost(&["quota", "get", "-A"]).ok();

    let later: Vec<Step> =
        (0..testkit::size("ROOST_OFFICE_STEPS", 120, 600)).map(|_| random_step(&mut rng)).collect();
    let mut differences = Vec::new();
    for step in survey().iter().chain(&later).chain(&survey()) {
        let expected = run(&reference, step);
        let actual = run(&switched, step);
        if actual != expected {
            differences.push(format!(
                "{} {:?}\n Dovecot: {expected:?}\n   Roost: {actual:?}",
                step.user, step.commands
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
