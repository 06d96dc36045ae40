//! The verdict of a site whose nodes keep whole files.

use testkit::storage::{P256, encryption_keys};

use super::machine::Machine;
use crate::fixtures::node::{ADA, GRACE};

#[test]
fn the_verdict_names_each_kind_of_difference_and_shows_no_fingerprint() {
    let mut first = Machine::initialized(None);
    let mut second = Machine::blank();
    let users = format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}hopper\n");
    for machine in [&first, &second] {
        machine.write("etc/token", "the-same-token\n");
        machine.write("etc/spam.sieve", "keep;\n");
    }
    first.configure("[metrics]\ntoken = 'file:token'\n[sieve]\nbefore = ['spam.sieve']");
    first.start();

    // These are a node's own, or are the same in another form.
    let own_users = second.write("other-users", users.replace('\n', "\r\n"));
    second.set_up(&["join", &first.token("node"), "--users", &own_users], "node").ok();
    second.configure("[limits]\naccount_memory = '2G'\n[log]\nformat = 'text'\nactivity = '1M'");
    second.start();
    first.verdict(0, "2 of 2 nodes ready");
    assert!(!first.roost("check --json").ok().contains("the secret of"));

    for (file, text, difference) in [
        ("etc/token", "another-token".to_owned(), "the secret of metrics.token"),
        ("etc/spam.sieve", "discard;".to_owned(), "the scripts of sieve.before"),
        ("other-users", users + "lin@example.org:{PLAIN}x\n", "the users of auth.passdb"),
    ] {
        second.write(file, text);
        first.verdict(1, difference);
    }

    let keys = encryption_keys(&second.path("etc/mail"), P256);
    second.edit_config("[mail]\n", &format!("[mail]\n{keys}\n"));
    second.configure("[quota]\nstorage = '1K'\n[lmtp]\ndetail_mailbox = true");
    second.kill();
    second.start();
    let verdict = first.verdict(1, "quota.storage");
    assert!(
        ["mail.encryption.public_key", "lmtp.detail_mailbox"].iter().all(|key| verdict.contains(key)),
        "{verdict}"
    );
}
