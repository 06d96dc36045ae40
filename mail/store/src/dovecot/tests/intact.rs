//! Tests that undamaged stores read exactly as they do in Dovecot.

use super::*;

#[test]
fn intact_stores_match_dovecot() {
    for name in names() {
        let Some(sample) = sample(&name) else { continue };
        let is_of_dovecot = sample.expected["mail_location"].is_string();
        if !is_of_dovecot || sample.expected["damage"].is_string() {
            continue;
        }
        let (store, different) = sample.compare(&sample.expected);
        assert_eq!(different, [], "{name}");
        assert_eq!(store.damage, [""; 0], "{name}");
    }
}

#[test]
fn cached_save_dates_survive_copying_the_store() {
    for name in ["save-dates/maildir", "save-dates/sdbox"] {
        let Some(sample) = sample(name) else { return };
        let store = read(&DiskFs::new(), &sample.location()).unwrap();
        let dates: Value = store.mailboxes[0].messages.iter().map(|message| message.save_date).collect();
        assert_eq!(dates, sample.expected["date_saved"], "{name}");
    }
}

/// For each format: the sample, the path of a mailbox's log, and the mailbox's name.
const LOGS: [(&str, &str, &str); 3] = [
    ("mdbox", "mdbox/mailboxes/Archive/dbox-Mails/dovecot.index.log", "Archive"),
    ("sdbox", "sdbox/mailboxes/Sent/dbox-Mails/dovecot.index.log", "Sent"),
    ("maildir", "Maildir/.Sent/dovecot.index.log", "Sent"),
];

/// The expunge was acknowledged to the client, although it has not reached the mail storage.
#[test]
fn a_pending_expunge_is_applied() {
    // A record of 16 bytes that expunges UID 2, not marked as done in the storage.
    let mut request = vec![0x80, 0x80, 0x80, 0x84, 0x91, 0xcd, 0, 0];
    request.extend([2, 0, 0, 0, 2, 0, 0, 0]);
    for (name, log, changed) in LOGS {
        let Some(sample) = sample(name) else { return };
        let file = DiskFs::new().open_write(&sample.home.join(log)).unwrap();
        file.write_at(&request, file.metadata().unwrap().length).unwrap();
        let (store, different) = sample.compare(&sample.expected);
        assert_eq!(store.damage, [""; 0], "{name}");
        let of_mailbox = |it: &Difference| it.at.starts_with(changed);
        assert!(different.iter().all(of_mailbox), "{name}: {different:#?}");
        assert!(
            different.iter().any(|it| it.at == format!("{changed} 2") && it.is == "is missing"),
            "{name}"
        );
        let count = |it: &&Difference| it.is == "is missing" || it.is == "should not be there";
        assert_eq!(different.iter().filter(count).count(), 1, "{name}: {different:#?}");
    }
}

#[test]
fn a_courier_maildir_matches_courier_output() {
    let Some(sample) = sample("courier") else { return };
    let fs = DiskFs::new();
    let at = Location::recognise(&fs, &sample.home.join("Maildir")).unwrap().unwrap();
    let store = read(&fs, &at).unwrap();
    assert_eq!(store.damage, [""; 0]);
    let names = |names: &[model::MailboxName]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(names(&store.subscriptions), ["Sent", "Entw\u{fc}rfe"]);
    let expected = sample.expected["mailboxes"].as_array().unwrap();
    assert_eq!(store.mailboxes.len(), expected.len());
    for expected in expected {
        let name = expected["name"].as_str().unwrap();
        let name = name.strip_prefix("INBOX.").unwrap_or(name);
        let mailbox = store.mailboxes.iter().find(|mailbox| mailbox.name.as_str() == name).unwrap();
        assert_eq!(mailbox.uid_validity.map(u64::from), expected["uidvalidity"].as_u64(), "{name}");
        let messages: Vec<Value> = mailbox
            .messages
            .iter()
            .map(|message| {
                let flags: Vec<_> = message.flags.iter().map(|flag| flag.as_str()).collect();
                let keywords: Vec<_> = message.keywords.iter().map(|keyword| keyword.as_str()).collect();
                let octets = message::wire::convert(&plain(&fs, &at, message).unwrap());
                serde_json::json!({ "uid": message.uid.get(), "flags": flags, "keywords": keywords, "size": octets.len() })
            })
            .collect();
        assert_eq!(Value::from(messages), expected["msgs"], "{name}");
    }
    let inbox = &store.mailboxes[store.mailboxes.iter().position(|mailbox| mailbox.name.is_inbox()).unwrap()];
    let uidls: Vec<_> = inbox.messages.iter().map(|message| message.pop3_uidl.as_deref().unwrap()).collect();
    assert_eq!(Value::from(uidls), sample.expected["pop3_uidl_inbox"]);
}
