//! The table of features. Unless a name says otherwise, a round concerns as many messages as the size says.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use jepsen::rng::SeedRng;
use jepsen::server::{Kind, password, user};
use testkit::client::Wire;
use testkit::client::lmtp::Lmtp;

use super::trial::{READER, RECIPIENTS, ROUNDS, TIMEOUT, Trial};
use super::{Feature, web};
use crate::mail::message;
use crate::stores;

/// The users with a tenth as many folders as the size says, with a Sieve script, and with an attachment.
const FILER: usize = 1;
const FILTERER: usize = 2;
const PHOTOGRAPHER: usize = 3;
/// The users with a fifth as many folders, and with access to the reader's INBOX.
const HOARDER: usize = 4;
const GUEST: usize = 5;
/// One for each round of dsync.
const IMPORTERS: usize = 6;
const _: () = assert!(IMPORTERS + ROUNDS < RECIPIENTS);
const SOURCE: &str = "source";

const fn feature(name: &'static str, round: fn(&mut Trial) -> Result<()>) -> Feature {
    Feature { name, prepare: |_| Ok(()), reset: |_| Ok(()), round }
}

pub(super) const FEATURES: [Feature; 36] = [
    feature("IMAP FETCH of flags", |trial| selected(trial, "FETCH 1:* (UID FLAGS)")),
    feature("IMAP FETCH of envelopes", |trial| selected(trial, "FETCH 1:* (ENVELOPE BODYSTRUCTURE)")),
    feature("IMAP FETCH of bodies", |trial| selected(trial, "FETCH 1:* BODY.PEEK[]")),
    feature("IMAP SEARCH in a header", |trial| selected(trial, "SEARCH FROM person7@")),
    feature("IMAP SEARCH in bodies", |trial| selected(trial, "SEARCH BODY lighthouse")),
    feature("IMAP SORT", |trial| selected(trial, "SORT (SUBJECT) UTF-8 ALL")),
    feature("IMAP THREAD", |trial| selected(trial, "THREAD REFERENCES UTF-8 ALL")),
    Feature {
        prepare: append_attachment,
        ..feature("IMAP BINARY of 3 KB for each", |trial| fetch_attachment(trial))
    },
    Feature {
        prepare: |trial| {
            trial
                .imap_as(FILER, &Vec::from_iter((0..trial.tenth()).map(|number| format!("CREATE F{number}"))))
        },
        ..feature("IMAP LIST-STATUS of a tenth as many folders", |trial| {
            trial.imap_as(FILER, &[r#"LIST "" * RETURN (STATUS (MESSAGES UNSEEN))"#])
        })
    },
    feature("POP3 UIDL and LIST", |trial| pop3(trial, &["UIDL".to_owned(), "LIST".to_owned()])),
    feature("POP3 TOP of a tenth", |trial| {
        pop3(trial, &Vec::from_iter((1..=trial.tenth()).map(|number| format!("TOP {number} 0"))))
    }),
    feature("JMAP list of all Emails", web::list_all),
    feature("JMAP sorted search", web::search_sorted),
    feature("API lists of mailboxes, a hundredth as many", web::list_mailboxes),
    feature("Submission sessions, a hundredth as many", submit),
    feature("Command: search in bodies", |trial| {
        trial.command(&["search", "USER", "body", "harbour"], &["search", "-u", "USER", "body", "harbour"])
    }),
    feature("doveadm fetch of headers", |trial| trial.doveadm(&["fetch", "-u", "USER", "hdr", "all"])),
    feature("doveadm search", |trial| trial.doveadm(&["search", "-u", "USER", "seen"])),
    feature("doveadm mailbox status", |trial| {
        trial.doveadm(&["mailbox", "status", "-u", "USER", "all", "*"])
    }),
    feature("SASL logins, a tenth as many", log_in_for_mta),
    feature("ManageSieve upload of a rule for each hundred", put_script),
    Feature {
        prepare: put_script,
        ..feature("LMTP with that script, a hundredth", |trial| {
            deliver(trial, trial.hundredth(), &[user(FILTERER)])
        })
    },
    feature("LMTP deliveries, a tenth", |trial| deliver(trial, trial.tenth(), &[user(RECIPIENTS)])),
    feature("LMTP to a hundredth as many recipients", |trial| {
        let count = usize::try_from(trial.size / 100)?;
        deliver(trial, 1, &Vec::from_iter((RECIPIENTS..=RECIPIENTS + count).map(user)))
    }),
    feature("IMAP STORE of a flag", |trial| store(trial, "\\Flagged")),
    feature("IMAP STORE of a keyword", |trial| store(trial, "$Label1")),
    feature("JMAP change of a keyword", web::set_keyword),
    feature("doveadm flags", |trial| {
        let verb = if trial.round % 2 == 0 { "add" } else { "remove" };
        trial.doveadm(&["flags", verb, "-u", "USER", "\\Answered", "mailbox", "INBOX"])?;
        trial.await_renames();
        Ok(())
    }),
    feature("IMAP COPY and DELETE", |trial| {
        trial.imap(&["CREATE Copy", "SELECT INBOX", "COPY 1:* Copy", "DELETE Copy"])
    }),
    Feature {
        prepare: |trial| trial.imap(&["CREATE Bin"]),
        ..feature("IMAP COPY and EXPUNGE", |trial| {
            trial.imap(&[
                "SELECT INBOX",
                "COPY 1:* Bin",
                "SELECT Bin",
                "STORE 1:* +FLAGS.SILENT \\Deleted",
                "CLOSE",
            ])
        })
    },
    Feature {
        prepare: |trial| trial.imap(&["CREATE Away"]),
        ..feature("IMAP MOVE there and back", |trial| {
            trial.imap(&["SELECT INBOX", "MOVE 1:* Away", "SELECT Away", "MOVE 1:* INBOX"])
        })
    },
    feature("IMAP MULTIAPPEND", |trial| {
        let mailbox = format!("Upload{}", trial.round);
        trial.imap(&[&format!("CREATE {mailbox}")])?;
        trial.upload(&mailbox)?;
        trial.await_renames();
        Ok(())
    }),
    feature("IMAP RENAME of a full folder", rename),
    Feature { prepare: write_source, ..feature("Command: dsync from a Maildir", dsync) },
    Feature {
        name: "IMAP SELECT in a closed account with a fifth as many folders",
        prepare: create_many_folders,
        reset: Trial::close_accounts,
        round: |trial| trial.imap_as(HOARDER, &["SELECT INBOX"]),
    },
    Feature { prepare: share_inbox, ..feature("IMAP COPY from a shared mailbox", copy_shared) },
];

fn selected(trial: &Trial, command: &str) -> Result<()> {
    trial.imap(&["SELECT INBOX", command])
}

fn store(trial: &Trial, flag: &str) -> Result<()> {
    let sign = if trial.round.is_multiple_of(2) { '+' } else { '-' };
    selected(trial, &format!("STORE 1:* {sign}FLAGS.SILENT ({flag})"))?;
    trial.await_renames();
    Ok(())
}

fn rename(trial: &mut Trial) -> Result<()> {
    if trial.round == 0 {
        trial.imap(&["CREATE Name0", "SELECT INBOX", "COPY 1:* Name0"])?;
        trial.await_renames();
    }
    trial.imap(&[&format!("RENAME Name{} Name{}", trial.round, trial.round + 1)])
}

fn append_attachment(trial: &mut Trial) -> Result<()> {
    let mut rng = SeedRng::substream(trial.size, 0);
    let mut text =
        "Subject: photos\r\nContent-Type: image/jpeg\r\nContent-Transfer-Encoding: base64\r\n\r\n".to_owned();
    for _ in 0..trial.size * 3000 / 78 {
        let line: Vec<u8> = (0..57).map(|_| rng.below(256).to_le_bytes()[0]).collect();
        text += &(BASE64_STANDARD.encode(line) + "\r\n");
    }
    trial.server.imap(PHOTOGRAPHER)?.append("INBOX", "", text.as_bytes())?;
    Ok(())
}

fn fetch_attachment(trial: &Trial) -> Result<()> {
    let mut imap = trial.server.imap(PHOTOGRAPHER)?;
    imap.select("INBOX")?;
    imap.send(b"FETCH 1 BINARY.PEEK[1]")?;

    let head = String::from_utf8(imap.wire().line()?)?;
    let length = head.rsplit_once('{').and_then(|(_, rest)| rest.strip_suffix('}')).context(head.clone())?;
    imap.wire().exact(length.parse()?)?;
    Ok(())
}

/// Each command must have a response of several lines.
fn pop3(trial: &Trial, commands: &[String]) -> Result<()> {
    let mut pop3 = trial.server.pop3(READER)?;
    for command in commands {
        pop3.command(command)?;
        while pop3.wire().line()? != b"." {}
    }
    pop3.quit()?;
    Ok(())
}

fn deliver(trial: &mut Trial, count: u64, recipients: &[String]) -> Result<()> {
    let recipients: Vec<&str> = recipients.iter().map(String::as_str).collect();
    let mut lmtp = trial.server.lmtp()?;
    for number in trial.new_messages(count) {
        for verdict in lmtp.deliver("sender@example.net", &recipients, &message(number))? {
            verdict?;
        }
    }
    Ok(lmtp.quit()?)
}

fn plain_login(number: usize) -> String {
    BASE64_STANDARD.encode(format!("\0{}\0{}", user(number), password(number)))
}

fn log_in_for_mta(trial: &mut Trial) -> Result<()> {
    let socket = if trial.server.kind() == Kind::Roost { "sasl" } else { "state/auth-client" };
    let mut stream = UnixStream::connect(trial.server.dir().join(socket))?;
    let mut replies = BufReader::new(stream.try_clone()?).lines();
    stream.write_all(format!("VERSION\t1\t1\nCPID\t{}\n", std::process::id()).as_bytes())?;
    while replies.next().context("no greeting")?? != "DONE" {}

    for id in 1..=trial.tenth() {
        let request =
            format!("AUTH\t{id}\tPLAIN\tservice=smtp\tnologin\tsecured\tresp={}\n", plain_login(READER));
        stream.write_all(request.as_bytes())?;
        let reply = replies.next().context("no reply")??;
        ensure!(reply.starts_with("OK"), "{reply}");
    }
    Ok(())
}

/// Each round has other rules, and every other rule is a regular expression.
fn put_script(trial: &mut Trial) -> Result<()> {
    let mut script = "require [\"regex\", \"fileinto\"];\r\n".to_owned();
    for rule in trial.new_messages(trial.hundredth()) {
        let test = if rule % 2 == 0 {
            format!(":regex \"subject\" \"^(re: )?order {rule}[0-9]+\"")
        } else {
            format!(":contains \"from\" \"shop{rule}\"")
        };
        script += &format!("if header {test} {{ fileinto \"INBOX\"; }}\r\n");
    }

    let mut wire = Wire::connect(trial.server.ports().managesieve, TIMEOUT)?;
    let login = format!("AUTHENTICATE \"PLAIN\" \"{}\"\r\n", plain_login(FILTERER));
    let put = format!("PUTSCRIPT \"main\" {{{}+}}\r\n{script}\r\n", script.len());
    for command in ["", &login, &put, "SETACTIVE \"main\"\r\n", "LOGOUT\r\n"] {
        wire.send(command.as_bytes())?;
        let mut line = wire.line()?;
        while line.starts_with(b"\"") {
            line = wire.line()?;
        }
        ensure!(line.starts_with(b"OK"), "{}", String::from_utf8_lossy(&line));
    }
    Ok(())
}

fn submit(trial: &mut Trial) -> Result<()> {
    for number in trial.new_messages(trial.hundredth()) {
        let mut smtp = Lmtp::connect_smtp(trial.listeners.submission, TIMEOUT)?;
        smtp.command(&format!("AUTH PLAIN {}", plain_login(READER)))?;
        smtp.deliver(&user(READER), &["friend@example.net"], &message(number))?.pop().transpose()?;
        smtp.quit()?;
    }
    Ok(())
}

fn write_source(trial: &mut Trial) -> Result<()> {
    stores::write_maildir(&trial.server.dir().join(SOURCE), trial.new_messages(trial.size))
}

fn dsync(trial: &mut Trial) -> Result<()> {
    let importer = user(IMPORTERS + usize::try_from(trial.round)?);
    let source = trial.server.dir().join(SOURCE).display().to_string();

    trial.command(
        &["dsync", "sync", &importer, "--yes", "--with", &source],
        &["sync", "-1", "-R", "-u", &importer, &format!("maildir:{source}")],
    )?;
    trial.await_renames();
    Ok(())
}

/// The folders are old, as most are in such an account.
fn create_many_folders(trial: &mut Trial) -> Result<()> {
    trial.imap_as(
        HOARDER,
        &Vec::from_iter((0..2 * trial.tenth()).map(|number| format!("CREATE F{number}"))),
    )?;
    trial.close_accounts()?;
    stores::backdate_directories(&trial.server.account_dir(HOARDER))
}

fn share_inbox(trial: &mut Trial) -> Result<()> {
    let location = trial.dovecot_location().replace('~', "%%h");
    trial.add_dovecot_settings(&format!(
        "mail_plugins = acl\nprotocol imap {{\n  mail_plugins = acl imap_acl\n}}\nplugin {{\n  acl = vfile\n}}\n\
         namespace {{\n  type = shared\n  separator = /\n  prefix = shared/%%u/\n  location = {location}\n  \
         subscriptions = no\n  list = children\n}}"
    ))?;
    trial.imap(&[&format!("SETACL INBOX {} lr", user(GUEST))])
}

fn copy_shared(trial: &mut Trial) -> Result<()> {
    let mailbox = format!("Copy{}", trial.round);
    let examine = format!("EXAMINE shared/{}/INBOX", user(READER));

    trial.imap_as(GUEST, &[format!("CREATE {mailbox}"), examine, format!("COPY 1:* {mailbox}")])?;
    trial.await_renames();
    Ok(())
}
