//! The whole account as clients see it, in plain values, for `roost dump` and for comparing stores. Adopted
//! mailboxes and messages keep their original GUIDs.

use model::utf7::encode_utf7;
use serde::Serialize;
use sha2::{Digest, Sha256};
use store::dovecot::Guids;

use crate::reader::{ReadError, Reader};
use crate::snapshot::legacy_metadata::LegacyMetadata;
use crate::snapshot::uidl::UidlFormat;
use crate::snapshot::{MailboxEntry, MailboxView, MessageView, Snapshot};

/// Octets hashed at a time.
const CHUNK: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Dump {
    pub subscriptions: Vec<String>,
    /// UIDLs of INBOX, in POP3's order.
    pub pop3_uidl_inbox: Vec<String>,
    pub mailboxes: Vec<DumpedMailbox>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DumpedMailbox {
    pub name: String,
    /// The name in modified UTF-7.
    pub raw_name: String,
    /// The attributes that a plain LIST returns, sorted.
    pub list_flags: Vec<String>,
    /// `None` if the name is only a parent of other mailboxes.
    #[serde(flatten)]
    pub content: Option<DumpedContent>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DumpedContent {
    pub uidvalidity: u32,
    pub uidnext: u32,
    pub highestmodseq: u64,
    pub messages: u32,
    pub unseen: u32,
    pub recent: u32,
    pub guid: String,
    pub msgs: Vec<DumpedMessage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DumpedMessage {
    pub uid: u32,
    pub flags: Vec<String>,
    pub keywords: Vec<String>,
    pub internaldate: i64,
    pub size: u64,
    pub size_physical: u64,
    /// The hash of `BODY[]`. Absent if the body cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_sha256: Option<String>,
    pub guid: String,
    pub modseq: u64,
    pub date_saved: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pop3_uidl_stored: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pop3_order: Option<u32>,
}

/// Dumps the snapshot and hashes every body. `format` determines the POP3 UIDLs.
pub fn dump(snapshot: &Snapshot, reader: &Reader, guids: &Guids, format: &UidlFormat) -> Dump {
    let inbox = snapshot.by_name(&model::MailboxName::inbox()).and_then(|inbox| inbox.view.as_ref());
    Dump {
        subscriptions: snapshot.subscriptions.iter().map(|name| name.as_str().to_owned()).collect(),
        pop3_uidl_inbox: inbox.map_or_else(Vec::new, |view| {
            let ranks =
                snapshot.metadata.legacy.pop3_ranks(view).unwrap_or_else(|| (0..view.len()).collect());
            let first = snapshot.metadata.first_uids(view.id);
            ranks.into_iter().filter_map(|rank| Some(format.uidl(view, &first, &view.get(rank)?))).collect()
        }),
        mailboxes: snapshot
            .mailboxes
            .iter()
            .map(|(name, entry)| mailbox(snapshot, name, entry, reader, guids))
            .collect(),
    }
}

fn mailbox(
    snapshot: &Snapshot,
    name: &model::MailboxName,
    entry: &MailboxEntry,
    reader: &Reader,
    guids: &Guids,
) -> DumpedMailbox {
    let has_children = snapshot.mailboxes.keys().any(|other| other.is_below(name));
    let mut list_flags = vec![if has_children { "\\HasChildren" } else { "\\HasNoChildren" }.to_owned()];
    if entry.view.is_none() {
        list_flags.push("\\Noselect".to_owned());
    }
    list_flags.extend(entry.special_use.map(|purpose| purpose.as_str().to_owned()));
    let is_marked = entry.view.as_ref().and_then(|view| snapshot.metadata.legacy.is_marked(view));
    list_flags.extend(is_marked.map(|is| if is { "\\Marked" } else { "\\UnMarked" }.to_owned()));
    list_flags.sort();

    DumpedMailbox {
        name: name.as_str().to_owned(),
        raw_name: encode_utf7(name.as_str()),
        list_flags,
        content: entry.view.as_ref().map(|view| content(view, reader, &snapshot.metadata.legacy, guids)),
    }
}

fn content(view: &MailboxView, reader: &Reader, legacy: &LegacyMetadata, guids: &Guids) -> DumpedContent {
    let orders = legacy.pop3_orders(view);
    DumpedContent {
        uidvalidity: view.uid_validity.get(),
        uidnext: view.uid_next.get(),
        highestmodseq: view.highest_modseq.0,
        messages: view.len(),
        unseen: view.unseen,
        recent: view.recent_count(),
        guid: legacy.guid(view).to_string(),
        msgs: view
            .iter()
            .map(|dumped| message(view, &dumped, reader, guids, orders.get(&dumped.uid).copied()))
            .collect(),
    }
}

fn message(
    view: &MailboxView,
    message: &MessageView,
    reader: &Reader,
    guids: &Guids,
    pop3_order: Option<u32>,
) -> DumpedMessage {
    let mut flags: Vec<_> = message.flags.iter().map(|flag| flag.as_str().to_owned()).collect();
    flags.sort();
    let keywords = message.keywords.as_deref().unwrap_or_default();
    let mut keywords: Vec<_> = keywords.iter().map(|keyword| keyword.as_str().to_owned()).collect();
    keywords.sort();

    DumpedMessage {
        uid: message.uid.get(),
        flags,
        keywords,
        internaldate: message.internal_date,
        size: message.wire_size,
        size_physical: message.size,
        body_sha256: sha256(view, message, reader).ok(),
        guid: guids.of(message.message),
        modseq: message.modseq.0,
        date_saved: message.save_date,
        pop3_uidl_stored: message.uidl.as_ref().map(|uidl| uidl.to_string()),
        pop3_order,
    }
}

fn sha256(view: &MailboxView, message: &MessageView, reader: &Reader) -> Result<String, ReadError> {
    let mut body = reader.open(view.id, message)?;
    let mut hasher = Sha256::new();
    let mut offset = 0;
    loop {
        let octets = body.read_wire(offset, CHUNK)?;
        if octets.is_empty() {
            return Ok(hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect());
        }
        offset += octets.len() as u64;
        hasher.update(&octets);
    }
}
