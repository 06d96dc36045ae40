//! Mail formats, NFS, compression, encryption, object storage, mbox and retention on running nodes.

mod conversions;
pub(crate) mod dbox;
mod deletion;
mod encryption;
mod fsync_count;
mod kept_mail;
mod killed_changes;
mod layouts;
mod left_out;
mod maildirs;
mod mbox;
mod missing_home;
mod objects;
mod older_copy;
mod on_nfs;
mod own_uids;
mod places;
mod recorded_homes;
mod resting;
mod restore;
mod retention;
mod returned_homes;
#[cfg(feature = "seeded-bugs")]
mod seeded_bugs;
mod undelete;
mod vanished_files;
mod volume_moves;
mod volumes;
mod wrong_clock;

use std::process::Command;

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, CliOutput, Node};
use crate::fixtures::old_server::{Dovecot, Session, account};

const HOME: &str = "mail/example.org/ada";
const FLAT: &str = "namespace inbox {\n  separator = /\n  prefix =\n}\n";

fn configure(node: &mut Node, keys: &str) {
    node.restart_with("[mail]\n", &format!("[mail]\n{keys}\n"));
}

fn imap(node: &Node) -> Endpoint {
    Endpoint::Unix(node.path("run/imap"))
}

fn shell(node: &Node, script: &str) -> String {
    CliOutput::from(Command::new("sh").args(["-c", script]).current_dir(node.path("")).output().unwrap()).ok()
}

fn copy_home(node: &Node, dovecot: &Dovecot) {
    shell(node, &format!("mkdir -p {HOME} && cp -a {}/* {HOME}", dovecot.path("mail/ada").display()));
    node.take_ownership("mail");
}

/// Adds small and large messages with the word "marmalade", a copy, and a gap in the UIDs.
fn fill(address: &Endpoint) {
    let mut client = Session::login(address);
    let _ = client.try_request("CREATE Work");
    for (flags, lines) in [("\\Deleted", 1), ("\\Seen $Work", 3), ("\\Flagged", 20_000)] {
        let text: String = (0..lines)
            .map(|line: u64| format!("From marmalade {:x}\r\n", line.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
            .collect();
        client.append(
            "INBOX",
            flags,
            "02-Jan-2026 03:04:05 +0000",
            &format!("Subject: marmalade\r\n\r\n{text}"),
        );
    }
    for command in ["SELECT INBOX", "EXPUNGE", "COPY 1 Work", "SUBSCRIBE Work", "CLOSE", "LOGOUT"] {
        client.request(command);
    }
}

/// A hash of what clients see in each mailbox, without the save dates, which Maildir and mbox do not store.
fn view(address: &Endpoint) -> Vec<(String, usize, model::ContentId)> {
    let describe = |(name, mut mailbox): (String, crate::fixtures::old_server::Mailbox)| {
        mailbox.messages.values_mut().for_each(|message| message.saved = 0);
        let text = format!("{mailbox:?}");
        println!("{name}: {text:.700}");
        (name, mailbox.messages.len(), model::ContentId::of(text.as_bytes()))
    };
    account(address).into_iter().map(describe).collect()
}

#[track_caller]
fn assert_no_clear_text(node: &Node) {
    assert_eq!(shell(node, "grep -rli marmalade . || true"), "");
}

/// Releases Ada's account, and checks that Dovecot shows the same.
fn check_release(node: &Node, format: &str, settings: &str) {
    let to = node.path("mail/released").display().to_string();
    let location = node.roost(&["release", ADA, "--to", format, &to, "--json"]).json()["mail_location"]
        .as_str()
        .unwrap()
        .to_owned();

    let dovecot = Dovecot::start_with(&format!("{FLAT}{settings}mail_location = {location}\n")).unwrap();
    assert_eq!(view(&dovecot.imap()), view(&imap(node)), "{format}");
}
