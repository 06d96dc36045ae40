//! `roost adopt --prepare` beside a running Dovecot.

use serde_json::Value;

use super::fixture::Installation;
use super::rehearsal::listing;
use crate::fixtures::node::{ADA, CliOutput, GRACE, eventually, run};

fn prepare(site: &Installation, users: &[&str]) -> CliOutput {
    let config = site.node.path("roost.toml").display().to_string();
    run(&[&["adopt", "--prepare", "--json", "--config", &config], users].concat(), b"")
}

fn counts(totals: &Value) -> [u64; 4] {
    ["prepared_users", "skipped_users", "messages", "read_messages"]
        .map(|name| totals[name].as_u64().unwrap())
}

/// Replaces a word in a message's file, and keeps the length.
fn overwrite(site: &Installation, word: &str, time: &str) {
    let script = format!(
        "file=$(grep -rl 'Subject: {word}' vmail --exclude='dovecot*'); cp -p $file before
        sed 's/Subject: {word}/Subject: {}/' before > $file; touch {time} $file",
        word.to_uppercase()
    );
    CliOutput::from(site.command("sh").args(["-ec", &script]).output().unwrap()).ok();
}

#[test]
fn the_adoption_reads_only_what_is_new_or_has_changed() {
    for location in ["maildir:~/Maildir", "maildir:~/Mail:LAYOUT=fs", "mdbox:~/mdbox"] {
        let Some(mut site) = Installation::plain(&format!("mail_location = {location}")) else { return };
        site.deliver(ADA, "unread");
        site.deliver(ADA, "rewritten");
        site.session().request("SELECT INBOX");
        site.import("dovecot.conf").ok();

        let stores = |site: &Installation| {
            listing(site).lines().filter(|line| line.contains("/ada")).collect::<String>()
        };
        let before = eventually("Dovecot rests", || Some(stores(&site)).filter(|_| site.is_idle()));
        assert_eq!(counts(&prepare(&site, &["-A"]).json()), [1, 1, 2, 2], "{location}");
        assert_eq!(stores(&site), before);

        site.deliver(ADA, "later");
        assert_eq!(counts(&prepare(&site, &["--user", ADA]).json()), [1, 0, 3, 1]);
        prepare(&site, &["--user", GRACE]).fails(67);

        site.deliver(ADA, "last");
        site.session().request("SELECT INBOX");
        site.stop_dovecot();
        if location == "maildir:~/Maildir" {
            overwrite(&site, "rewritten", "-d tomorrow");
        }
        // Only a read could reveal this change, so `verify` shows that there was none.
        overwrite(&site, "unread", "-r before");

        site.node.start_again();
        assert_eq!(site.node.count_in("INBOX"), 4);
        let verified = site.node.roost(&["verify", ADA]);
        assert_eq!(verified.stdout.matches("content ").count(), 1, "{location}: {verified:?}");

        site.node.stop();
        assert_eq!(std::fs::read_dir(site.node.path("vmail/.roost/prepared")).unwrap().count(), 0);
    }
}
