//! Dumps a store in the JSON format of the samples' expected results, and compares two dumps.

use message::wire;
use model::{MailboxId, SystemFlags};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::*;

pub(super) fn dump(fs: &dyn Fs, at: &Location, store: &LegacyStore) -> Value {
    let mut subscriptions: Vec<&str> = store.subscriptions.iter().map(|name| name.as_str()).collect();
    subscriptions.sort_unstable();
    let mailbox = |mailbox: &LegacyMailbox| {
        let is_recent = |message: &&LegacyMessage| message.uid.get() >= mailbox.first_recent;
        json!({
            "name": mailbox.name.as_str(),
            "uidvalidity": mailbox.uid_validity,
            "uidnext": mailbox.uid_next,
            "highestmodseq": mailbox.highest_modseq,
            "guid": mailbox.guid.map(|guid| MailboxId::from_bytes(guid).to_string()),
            "recent": mailbox.messages.iter().filter(is_recent).count(),
            "msgs": mailbox.messages.iter().map(|one| message(fs, at, one)).collect::<Vec<_>>(),
        })
    };
    json!({
        "subscriptions": subscriptions,
        "mailboxes": store.mailboxes.iter().map(mailbox).collect::<Vec<_>>(),
    })
}

fn message(fs: &dyn Fs, at: &Location, message: &LegacyMessage) -> Value {
    let mut keywords: Vec<&str> = message.keywords.iter().map(|keyword| keyword.as_str()).collect();
    keywords.sort_unstable();
    let octets = plain(fs, at, message).map(|octets| wire::convert(&octets));
    let hash = |octets: &Vec<u8>| {
        Sha256::digest(octets).iter().map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    json!({
        "uid": message.uid.get(),
        "flags": flags(message.flags),
        "keywords": keywords,
        "internaldate": message.internal_date,
        "size": message.wire_size.or(octets.as_ref().ok().map(|octets| octets.len() as u64)),
        "size_physical": message.size,
        "body_sha256": octets.as_ref().map_or_else(String::clone, hash),
        "guid": message.guid,
        "modseq": message.modseq,
        "pop3_uidl_stored": message.pop3_uidl,
        "pop3_order": message.pop3_order,
        "date_saved": message.save_date,
    })
}

fn flags(flags: SystemFlags) -> Vec<&'static str> {
    let mut flags: Vec<&str> = flags.iter().map(|flag| flag.as_str()).collect();
    flags.sort_unstable();
    flags
}

/// A mismatch between a dump and the expected result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    /// Mailbox, UID and field.
    pub(super) at: String,
    pub(super) is: String,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.at, self.is)
    }
}

const MAILBOX_FIELDS: [&str; 5] = ["uidvalidity", "uidnext", "highestmodseq", "guid", "recent"];
const MESSAGE_FIELDS: [&str; 10] = [
    "flags",
    "keywords",
    "internaldate",
    "size",
    "size_physical",
    "body_sha256",
    "guid",
    "modseq",
    "pop3_uidl_stored",
    "pop3_order",
];

/// Compares the dump `is`, from either Roost or Dovecot, with the expected result.
pub(super) fn differences(is: &Value, wanted: &Value, kind: StoreKind) -> Vec<Difference> {
    let mut found = Differences { found: Vec::new(), kind };
    found.compare("store", &["subscriptions"], is, wanted);
    // Names that are only parents have no UIDVALIDITY.
    let mailboxes = |dump: &Value| -> Vec<Value> {
        let all = dump["mailboxes"].as_array().into_iter().flatten();
        all.filter(|mailbox| mailbox.get("uidvalidity").is_some()).cloned().collect()
    };
    for (name, is, wanted) in pairs(&mailboxes(is), &mailboxes(wanted), "name") {
        let name = name.as_str().unwrap_or_default();
        let (Some(is), Some(wanted)) = (is, wanted) else {
            found.note(name, if is.is_some() { "should not be there" } else { "is missing" });
            continue;
        };
        found.compare(name, &MAILBOX_FIELDS, is, wanted);
        let messages = |mailbox: &Value| mailbox["msgs"].as_array().cloned().unwrap_or_default();
        for (uid, is, wanted) in pairs(&messages(is), &messages(wanted), "uid") {
            let at = format!("{name} {uid}");
            match (is, wanted) {
                (Some(is), Some(wanted)) => found.compare(&at, &MESSAGE_FIELDS, is, wanted),
                (is, _) => found.note(&at, if is.is_some() { "should not be there" } else { "is missing" }),
            }
        }
    }
    found.found
}

/// Pairs up the entries of two lists by `key`.
fn pairs<'a>(
    is: &'a [Value],
    wanted: &'a [Value],
    key: &str,
) -> Vec<(&'a Value, Option<&'a Value>, Option<&'a Value>)> {
    // An entry that Dovecot lists but cannot read is treated as missing.
    let of = |list: &'a [Value], wanted: &Value| {
        list.iter().find(|one| one[key] == *wanted && one.get("error").is_none())
    };
    let known = wanted.iter().map(|one| (&one[key], of(is, &one[key]), Some(one)));
    let unknown = is.iter().filter(|one| of(wanted, &one[key]).is_none());
    known.chain(unknown.map(|one| (&one[key], Some(one), None))).collect()
}

struct Differences {
    found: Vec<Difference>,
    kind: StoreKind,
}

impl Differences {
    fn note(&mut self, at: &str, is: &str) {
        self.found.push(Difference { at: at.to_owned(), is: is.to_owned() });
    }

    fn compare(&mut self, at: &str, fields: &[&str], is: &Value, wanted: &Value) {
        // Other software changed this mailbox after Dovecot's last scan, so its modseqs depend on how the
        // reader counts changes.
        let is_counted_anew = self.kind == StoreKind::Maildir && at.starts_with("Touched");
        // For formats other than mdbox, a sample's save date is just the time when it was copied.
        let saved = ["date_saved"];
        let has_saved = self.kind == StoreKind::Mdbox && wanted.get("uid").is_some();
        let saved = saved.iter().filter(|_| has_saved);
        for field in fields.iter().chain(saved) {
            let (is, wanted) = (&is[field], &wanted[field]);
            let is_later = is_counted_anew && field.ends_with("modseq") && is.as_u64() >= wanted.as_u64();
            if is != wanted && !is_later {
                self.note(&format!("{at} {field}"), &format!("{is}, not {wanted}"));
            }
        }
    }
}
