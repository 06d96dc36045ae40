//! Simulated clients. They generate seeded random requests based on the last snapshot that they saw.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::api::{Append, EditFlags, Expunge, FlagEdit, NewMessage};
use account::snapshot::{MailboxView, Snapshot};
use account::{Change, Maintenance, Request, Scan};
use model::{ContentId, DeliveryKey, Flag, Keyword, MailboxId, MailboxName, SystemFlag, Uid};
use rand::RngExt;
use rand::rngs::StdRng;
use store::spool::{Spool, Spooled};

use crate::oracle::{Oracle, StoreOutcome, TrackedMessage};

/// Mailbox names that clients use. The list is short so that requests often hit the same mailbox.
const NAMES: [&str; 8] = ["INBOX", "INBOX", "INBOX", "Archive", "Work", "Work/2024", "Work/2024/Q1", "Grüße"];
const KEYWORDS: [&str; 4] = ["work", "later", "$Forwarded", "Work"];
/// Deliveries are retried only within this window. The owner recognises a retry for one hour (L-CM2).
const RETRY_US: u64 = 50 * 60 * 1_000_000;

/// A client request whose message bodies are not spooled yet.
pub enum PlannedRequest {
    /// The request without its messages, the bytes and flags of each message, and the internal date.
    Append(Append, Vec<(Vec<u8>, BTreeSet<Flag>)>, Option<i64>),
    Other(Request),
}

/// Picks a random mailbox name.
pub fn name(rng: &mut StdRng) -> MailboxName {
    MailboxName::new(NAMES[rng.random_range(0..NAMES.len())]).unwrap_or_else(|_| MailboxName::inbox())
}

/// Picks the next request of a client that has seen `oracle.last`.
pub fn plan_request(
    rng: &mut StdRng,
    oracle: &mut Oracle,
    now_us: u64,
    elapsed_us: u64,
    keyless: bool,
) -> PlannedRequest {
    let snapshot = oracle.last.clone();
    let Some(snapshot) = snapshot else { return deliver(rng, oracle, elapsed_us, keyless) };
    match rng.random_range(0..100) {
        0..22 => deliver(rng, oracle, elapsed_us, keyless),
        22..32 => append(rng, oracle, now_us, elapsed_us),
        32..40 => retry(rng, oracle, elapsed_us, keyless),
        40..56 => PlannedRequest::Other(edit(rng, &snapshot)),
        56..63 => PlannedRequest::Other(expunge(rng, &snapshot)),
        63..70 => {
            let (from, uids) = some_messages(rng, &snapshot);
            PlannedRequest::Other(Request::Change(Change::Copy { from: from.into(), uids, to: name(rng) }))
        }
        70..78 => {
            let (from, uids) = some_messages(rng, &snapshot);
            PlannedRequest::Other(Request::Change(Change::Move { from: from.into(), uids, to: name(rng) }))
        }
        78..83 => {
            PlannedRequest::Other(Request::Change(Change::Create { name: name(rng), special_use: None }))
        }
        83..86 => PlannedRequest::Other(Request::Change(Change::Delete { name: name(rng) })),
        86..89 => PlannedRequest::Other(Request::Change(Change::Rename { from: name(rng), to: name(rng) })),
        89..91 => {
            PlannedRequest::Other(Request::Change(Change::Subscribe { name: name(rng), on: rng.random() }))
        }
        91..97 => PlannedRequest::Other(Request::Scan(Scan::Messages { mailbox: None })),
        97..99 => PlannedRequest::Other(Request::Maintenance(Maintenance::Flush)),
        _ => PlannedRequest::Other(Request::Maintenance(Maintenance::RebuildIndex)),
    }
}

/// Spools the message bodies of a planned request.
pub fn spool(spool: &Spool, request: &PlannedRequest) -> nfs_compat::Result<Vec<Arc<Spooled>>> {
    let PlannedRequest::Append(_, messages, _) = request else { return Ok(Vec::new()) };
    let put = |octets: &[u8]| {
        let mut incoming = spool.begin();
        incoming.write(octets)?;
        // As in a real node, a single message stays in memory.
        if messages.len() == 1 { incoming.complete() } else { incoming.finish() }.map(Arc::new)
    };
    messages.iter().map(|(octets, _)| put(octets)).collect()
}

/// Builds the request from its spooled bodies.
pub fn request(planned: PlannedRequest, bodies: Vec<Arc<Spooled>>) -> Request {
    match planned {
        PlannedRequest::Other(request) => request,
        PlannedRequest::Append(append, messages, internal_date) => {
            let message = |(body, (_, flags)): (Arc<Spooled>, (Vec<u8>, BTreeSet<Flag>))| NewMessage {
                body,
                flags: flags.into_iter().collect(),
                internal_date,
            };
            let messages = bodies.into_iter().zip(messages).map(message).collect();
            Request::Change(Change::Append(Append { messages, ..append }))
        }
    }
}

/// Generates a unique message and registers it with the oracle.
pub fn new_message(rng: &mut StdRng, oracle: &mut Oracle, token: MessageSpec) -> Vec<u8> {
    let number = u32::try_from(oracle.tokens.len()).unwrap_or(u32::MAX);
    let line_end = if rng.random_bool(0.3) { "\n" } else { "\r\n" };
    let length = if rng.random_bool(0.1) { rng.random_range(0..6000) } else { rng.random_range(0..200) };
    let filler: String = (0..length).map(|_| char::from(rng.random_range(b' '..b'~'))).collect();
    let text =
        format!("Subject: {number}{line_end}X-Random: {}{line_end}{line_end}{filler}", rng.random::<u64>());
    let octets = text.into_bytes();
    let wire = to_wire(&octets);
    let MessageSpec { flags, internal_date, key, mailbox, by_neighbour, requested_at_us } = token;
    let token = TrackedMessage {
        number,
        wire,
        flags,
        internal_date,
        key,
        mailbox,
        by_neighbour,
        outcome: if by_neighbour { StoreOutcome::Unknown } else { StoreOutcome::NotStored },
        requested_at_us,
        messages: BTreeSet::new(),
        entries: BTreeSet::new(),
        copies: 0,
        may_have_gone: false,
    };
    oracle.tokens.insert(ContentId::of(&octets), token);
    oracle.octets.insert(ContentId::of(&octets), octets.clone());
    octets
}

/// Attributes of a message, chosen before its bytes are generated.
pub struct MessageSpec {
    pub flags: BTreeSet<Flag>,
    pub internal_date: Option<i64>,
    pub key: Option<DeliveryKey>,
    pub mailbox: MailboxName,
    pub by_neighbour: bool,
    pub requested_at_us: u64,
}

fn to_wire(octets: &[u8]) -> Vec<u8> {
    let mut wire = Vec::with_capacity(octets.len() + 16);
    message::wire::Converter::default().push(octets, &mut wire);
    wire
}

pub fn deliver(rng: &mut StdRng, oracle: &mut Oracle, elapsed_us: u64, keyless: bool) -> PlannedRequest {
    let mailbox = if rng.random_bool(0.8) { MailboxName::inbox() } else { name(rng) };
    let key = DeliveryKey(rng.random());
    let token = MessageSpec {
        flags: BTreeSet::new(),
        internal_date: None,
        key: Some(key),
        mailbox: mailbox.clone(),
        by_neighbour: false,
        requested_at_us: elapsed_us,
    };
    let octets = new_message(rng, oracle, token);
    let delivery = (!keyless).then_some(key);
    let append = Append {
        mailbox,
        create: rng.random_bool(0.3),
        messages: Vec::new(),
        delivery,
        ignores_quota: false,
    };
    PlannedRequest::Append(append, vec![(octets, BTreeSet::new())], None)
}

/// Simulates an MTA that got no reply, or lost it, and resends the message with the same queue id.
fn retry(rng: &mut StdRng, oracle: &mut Oracle, elapsed_us: u64, keyless: bool) -> PlannedRequest {
    let due = |token: &&TrackedMessage| {
        token.key.is_some() && elapsed_us.saturating_sub(token.requested_at_us) < RETRY_US
    };
    let tried: Vec<_> = oracle.tokens.iter().filter(|(_, token)| due(token)).collect();
    let unsure: Vec<_> =
        tried.iter().filter(|(_, token)| token.outcome != StoreOutcome::Acknowledged).collect();
    let picked = match (unsure.is_empty(), tried.is_empty()) {
        (false, _) => *unsure[rng.random_range(0..unsure.len())],
        (true, false) => tried[rng.random_range(0..tried.len())],
        (true, true) => return deliver(rng, oracle, elapsed_us, keyless),
    };
    let (content, token) = picked;
    let (mailbox, delivery) = (token.mailbox.clone(), token.key.filter(|_| !keyless));
    let octets = oracle.octets.get(content).cloned().unwrap_or_default();
    let append = Append { mailbox, create: true, messages: Vec::new(), delivery, ignores_quota: false };
    PlannedRequest::Append(append, vec![(octets, BTreeSet::new())], None)
}

fn append(rng: &mut StdRng, oracle: &mut Oracle, now_us: u64, elapsed_us: u64) -> PlannedRequest {
    let mailbox = name(rng);
    let internal_date = rng.random_bool(0.5).then(|| i64::try_from(now_us / 1_000_000).unwrap_or(0) - 86_400);
    let count = if rng.random_bool(0.2) { 3 } else { 1 };
    let mut messages = Vec::new();
    for _ in 0..count {
        let flags: BTreeSet<_> = some_flags(rng).into_iter().collect();
        let token = MessageSpec {
            flags: flags.clone(),
            internal_date,
            key: None,
            mailbox: mailbox.clone(),
            by_neighbour: false,
            requested_at_us: elapsed_us,
        };
        messages.push((new_message(rng, oracle, token), flags));
    }
    let append =
        Append { mailbox, create: false, messages: Vec::new(), delivery: None, ignores_quota: false };
    PlannedRequest::Append(append, messages, internal_date)
}

fn some_flags(rng: &mut StdRng) -> Vec<Flag> {
    let mut flags = Vec::new();
    for _ in 0..rng.random_range(0..3) {
        let flag = if rng.random_bool(0.6) {
            Some(Flag::System(SystemFlag::ALL[rng.random_range(0..SystemFlag::ALL.len())]))
        } else {
            Keyword::new(KEYWORDS[rng.random_range(0..KEYWORDS.len())]).map(Flag::Keyword)
        };
        flags.extend(flag.filter(|flag| !flags.contains(flag)));
    }
    flags
}

fn view<'a>(rng: &mut StdRng, snapshot: &'a Snapshot) -> Option<&'a Arc<MailboxView>> {
    let views: Vec<_> = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref()).collect();
    let full: Vec<_> = views.iter().filter(|view| !view.is_empty()).collect();
    match (full.is_empty(), views.is_empty()) {
        (false, _) => Some(full[rng.random_range(0..full.len())]),
        (true, false) => Some(views[rng.random_range(0..views.len())]),
        (true, true) => None,
    }
}

fn some_messages(rng: &mut StdRng, snapshot: &Snapshot) -> (MailboxId, Vec<Uid>) {
    let Some(view) = view(rng, snapshot) else { return (MailboxId::from_bytes([0; 16]), Vec::new()) };
    let all = rng.random_bool(0.15);
    let mut uids: Vec<_> = view.iter().map(|message| message.uid).collect();
    uids.retain(|_| all || rng.random_bool(0.3));
    // Sometimes add a UID that another session may have expunged.
    let other = Uid::new(rng.random_range(0..view.uid_next.get()));
    uids.extend(other.filter(|uid| rng.random_bool(0.1) && !uids.contains(uid)));
    (view.id, uids)
}

fn edit(rng: &mut StdRng, snapshot: &Snapshot) -> Request {
    let (mailbox, uids) = some_messages(rng, snapshot);
    let edit = match rng.random_range(0..3) {
        0 => FlagEdit::Add,
        1 => FlagEdit::Remove,
        _ => FlagEdit::Replace,
    };
    let highest =
        snapshot.by_id(mailbox).and_then(|(_, entry)| entry.view.as_ref()).map(|view| view.highest_modseq);
    let unchanged_since = highest.filter(|_| rng.random_bool(0.1));
    Request::Change(Change::EditFlags(EditFlags {
        mailbox: mailbox.into(),
        uids,
        edit,
        flags: some_flags(rng),
        unchanged_since,
    }))
}

fn expunge(rng: &mut StdRng, snapshot: &Snapshot) -> Request {
    let (mailbox, uids) = some_messages(rng, snapshot);
    let which = match rng.random_range(0..4) {
        0 | 1 => Expunge::Deleted,
        2 => Expunge::DeletedAmong(uids),
        _ => Expunge::Exactly(uids),
    };
    Request::Change(Change::Expunge { mailbox: mailbox.into(), which })
}
