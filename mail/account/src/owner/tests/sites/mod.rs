//! Replication of one account between two sites. Both accept changes, even in a partition, and converge.
//!
//! `ROOST_SEED=N` sets the first history, and `ROOST_SITES_HISTORIES=N` the number of histories.

mod adoption;
mod behind;
mod checkpoints;
mod clocks;
mod configured;
mod data_loss;
mod duplicates;
mod explained;
mod first_use;
mod homes;
mod hopping;
mod in_flight;
mod kept_mail;
mod killed_merge;
mod pending_bodies;
mod removal_guard;
mod renumbered;
pub(super) mod three;
mod uncommitted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bincode::Options;
use model::state::PartialState;
use model::state::ranges::{RangeComparison, StateSummary};
use model::{AccountId, AccountState, Dot, MailboxId, ModSeq, Op, Record, ReplicaId, SiteId, VersionVector};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::spool::Spooled;

use super::roaming::Roamer;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::import::{Import, ImportOutcome, ImportedMessage, SourceUids};
use crate::api::replication::{
    BodyRef, PeerBacklog, ReceivedRecord, SentPositions, SyncReply, SyncRequest, SyncStatus,
};
use crate::api::{
    Change, EditFlags, Expunge, FlagEdit, MailboxRef, Maintenance, Numbering, Refused, Reply, Request,
};
use crate::owner::Owner;
use crate::owner::migrate::import::SOURCE_UID_GAP;
use crate::owner::replica::outbound::{decode_state, encode_state};
use crate::owner::setup::PeerTopology;
use crate::snapshot::VisibleVersion;

/// One site's view of its peers, controlled by the test.
#[derive(Default)]
struct FakePeers {
    count: AtomicUsize,
    /// Whether each peer is reachable, indexed by site slot.
    answer: [AtomicBool; 3],
    gone: [AtomicBool; 3],
    is_standby: AtomicBool,
    /// The time that each peer reported, in Unix milliseconds.
    times: Mutex<BTreeMap<SiteId, u64>>,
}

impl FakePeers {
    fn link(&self, slot: usize, up: bool) {
        self.answer[slot].store(up, Ordering::Relaxed);
    }
}

impl PeerTopology for FakePeers {
    fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    fn has(&self, site: SiteId) -> bool {
        self.count() > 0
            && self.gone.get(usize::from(site.slot())).is_some_and(|gone| !gone.load(Ordering::Relaxed))
    }

    fn is_responsive(&self, site: SiteId, _account: AccountId) -> bool {
        // A test may use a site id that is not configured.
        self.answer.get(usize::from(site.slot())).is_some_and(|answers| answers.load(Ordering::Relaxed))
    }

    fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Relaxed)
    }

    fn time_at(&self, site: SiteId) -> Option<u64> {
        self.times.lock().get(&site).copied()
    }
}

pub(super) struct SimSite {
    pub(super) world: World,
    pub(super) owner: Option<Owner>,
    peers: Arc<FakePeers>,
    client: Client,
    /// The last batch of operations received, kept so that tests can deliver it again.
    joined_last: Option<SyncRequest>,
    /// True if the account is opened for replication only. Otherwise it is used at once, without waiting for a peer.
    is_replica: bool,
}

/// The state seen by a client that stays at one site.
#[derive(Default)]
struct Client {
    /// UIDVALIDITY, UIDNEXT and HIGHESTMODSEQ of each mailbox, by id.
    next: BTreeMap<MailboxId, (u32, u32, ModSeq)>,
    seen: BTreeSet<UidKey>,
    gone: BTreeSet<UidKey>,
}

type UidKey = (MailboxId, u32, u32);

impl SimSite {
    fn new(slot: u8, volume: Volume) -> Self {
        let peers = Arc::new(FakePeers { count: AtomicUsize::new(1), ..FakePeers::default() });
        let mut world = World::new(volume);
        (world.site, world.sites) = (SiteId::new(slot).unwrap(), Arc::clone(&peers) as Arc<dyn PeerTopology>);
        // Give each site a different clock skew.
        world.now.unix_us += u64::from(slot) * 1_700_000;
        Self { world, owner: None, peers, client: Client::default(), joined_last: None, is_replica: false }
    }

    /// Wipes the site, including its coordination service and its clients' caches.
    fn wipe(&mut self, volume: Volume) {
        let mut new = Self::new(self.world.site.slot(), volume);
        (new.world.now, new.world.kind) = (self.world.now, self.world.kind);
        new.world.later(60);
        new.is_replica = self.is_replica;
        new.peers = Arc::clone(&self.peers);
        new.world.sites = Arc::clone(&self.peers) as Arc<dyn PeerTopology>;
        *self = new;
    }

    pub(super) fn owner(&mut self) -> &mut Owner {
        let Self { world, owner, is_replica, .. } = self;
        owner.get_or_insert_with(|| {
            let mut owner = world.open();
            if !*is_replica {
                let first_use = Request::Sync(SyncRequest::FirstUse { has_heard_peers: false });
                owner.commit(world.now, vec![first_use]).remove(0).unwrap();
            }
            owner
        })
    }

    pub(super) fn try_run(&mut self, request: impl Into<Request>) -> Result<Reply, Refused> {
        self.owner();
        let owner = self.owner.as_mut().unwrap();
        self.world.try_run(owner, request).map(|response| response.reply)
    }

    pub(super) fn run(&mut self, request: impl Into<Request>) -> Reply {
        self.try_run(request).unwrap()
    }

    fn call(&mut self, request: SyncRequest) -> SyncReply {
        let Reply::Synced(reply) = self.run(Request::Sync(request)) else { panic!("not exchanged") };
        reply
    }

    fn seen(&mut self) -> VersionVector {
        let SyncReply::Status(SyncStatus { version, .. }) = self.call(empty_join()) else {
            panic!("not joined")
        };
        version
    }

    fn state(&mut self) -> AccountState {
        let SyncReply::State(state) = self.call(SyncRequest::State) else { panic!("bad reply") };
        *state
    }

    /// Returns the site's report to its peers of what its clients have seen.
    fn shown(&mut self) -> Option<VisibleVersion> {
        self.owner().snapshot().shown.clone()
    }

    /// Reads the account as a client, and checks it against all earlier observations.
    fn check(&mut self, meaning: &mut BTreeMap<UidKey, String>) -> Picture {
        let picture = picture(self.owner());
        let snapshot = self.owner().snapshot();
        let client = &mut self.client;
        let mut now_there = BTreeSet::new();
        for (name, entry) in &snapshot.mailboxes {
            let Some(view) = &entry.view else { continue };
            let told = (view.uid_validity.get(), view.uid_next.get(), view.highest_modseq);
            let (validity, next, modseq) = client.next.insert(view.id, told).unwrap_or_default();
            assert!(view.uid_validity.get() >= validity, "UIDVALIDITY of {name} falls (I5)");
            let same = view.uid_validity.get() == validity;
            assert!(!same || view.uid_next.get() >= next, "UIDNEXT of {name} falls (I4)");
            assert!(view.highest_modseq >= modseq, "HIGHESTMODSEQ of {name} falls (I6)");
            for (uid, (text, _)) in &picture.mailboxes[name.as_str()].messages {
                let number = (view.id, view.uid_validity.get(), *uid);
                let known = meaning.entry(number).or_insert_with(|| text.clone());
                assert_eq!(known, text, "{name} {uid} names two messages (I3)");
                assert!(!client.gone.contains(&number), "{name} {uid} comes back (I8)");
                if client.seen.insert(number) && same {
                    assert!(*uid >= next, "{name} {uid} is new, below UIDNEXT {next} (I4)");
                }
                now_there.insert(number);
            }
        }
        client.gone.extend(client.seen.difference(&now_there).copied());
        picture
    }
}

pub(super) struct Pair {
    pub(super) a: SimSite,
    pub(super) b: SimSite,
    /// The message that each UID has identified, at any site.
    meaning: BTreeMap<UidKey, String>,
}

impl Pair {
    pub(super) fn new(volume: Volume) -> Self {
        let mut pair =
            Self { a: SimSite::new(0, volume), b: SimSite::new(1, volume), meaning: BTreeMap::new() };
        pair.link(true);
        pair
    }

    pub(super) fn link(&mut self, up: bool) {
        self.a.peers.link(1, up);
        self.b.peers.link(0, up);
    }

    /// Replicates in both directions until neither site lacks anything.
    pub(super) fn sync(&mut self) {
        for _ in 0..20 {
            let moved =
                send(&mut self.a, &mut self.b, usize::MAX) + send(&mut self.b, &mut self.a, usize::MAX);
            if moved == 0 {
                return;
            }
        }
        panic!("two sites do not converge");
    }

    fn check(&mut self) -> [Picture; 2] {
        let Self { a, b, meaning } = self;
        [a.check(meaning), b.check(meaning)]
    }

    pub(super) fn agree(&mut self) -> Picture {
        self.sync();
        let [a, b] = self.check();
        assert_eq!(a, b, "two sites show different things");
        let digests = [&mut self.a, &mut self.b].map(|site| site.state().digest());
        assert_eq!(digests[0], digests[1], "the sites' internal states differ (I7)");
        a
    }
}

fn spooled(to: &mut SimSite, from: &SimSite, held: &BodyRef) -> Option<Arc<Spooled>> {
    let format = &from.owner.as_ref()?.setup.format;
    let octets = format.open(held.mailbox, &held.base).ok()?.read_stored(0, 1 << 20).ok()?;
    to.world.spool_octets(&octets).ok()
}

/// Maximum number of messages that the spools of a [`World`] hold at a time.
const SPOOL_MAX: usize = 200;

fn empty_join() -> SyncRequest {
    SyncRequest::ApplyReceived { from: SiteId::new(9).unwrap(), received: Vec::new(), shown: None }
}

/// Sends `to` the changes that it lacks. Returns the number of records, states and bodies sent.
pub(super) fn send(from: &mut SimSite, to: &mut SimSite, limit: usize) -> usize {
    let (here, there) = (from.seen(), to.seen());
    if !here.lacks_some_of(from.world.site, &there) && from.world.rollback.confirm() {
        let now = from.world.now;
        from.owner().tick(now);
    }
    let joined = to.call(empty_join());
    let mut moved = fill(from, to, joined);
    let site = to.world.site;
    while moved < limit {
        let (had, seen) = (Some(from.seen()), to.seen());
        let reported = to.shown().filter(|shown| shown.seen == seen).map(|shown| shown.modseq);
        let lacks = SyncRequest::Backlog {
            site,
            seen: seen.clone(),
            reported,
            had,
            in_flight: SentPositions::default(),
        };
        let SyncReply::Backlog(missing) = from.call(lacks) else { panic!("bad reply") };
        let joined = match missing {
            PeerBacklog::Records(records) if records.is_empty() => return moved,
            PeerBacklog::Records(records) => {
                let mut received = Vec::new();
                let mut ends = SPOOL_MAX.min(limit - moved)..records.len();
                let end = ends.find(|at| {
                    crate::owner::replica::outbound::may_split_between(
                        &records[at - 1].record,
                        &records[*at].record,
                    )
                });
                for outgoing in records.into_iter().take(end.unwrap_or(usize::MAX)) {
                    let body = outgoing.bytes.and_then(|held| spooled(to, from, &held));
                    // Site-local fields are not replicated.
                    let record = Record { kept: None, modseq: ModSeq(0), ..outgoing.record };
                    received.push(ReceivedRecord { record, body });
                }
                moved += received.len();
                let join =
                    SyncRequest::ApplyReceived { from: from.world.site, received, shown: from.shown() };
                to.joined_last = Some(join.clone());
                to.call(join)
            }
            PeerBacklog::State(state) => {
                moved += 1;
                let parts = compared(*state, to);
                to.call(SyncRequest::Merge(parts))
            }
            PeerBacklog::Unsure => panic!("unsure despite a fresh version vector"),
        };
        fill(from, to, joined);
        assert!(to.seen() != seen, "replication made no progress");
    }
    moved
}

/// Compares `state` with the state of `to`, and returns the parts that differ.
fn compared(state: AccountState, to: &mut SimSite) -> Box<PartialState> {
    let theirs = StateSummary::of(&to.state());
    let mut comparison = RangeComparison::new(state);
    while let Some(query) = comparison.next_query() {
        comparison.handle_reply(&theirs.answer(&query).unwrap()).unwrap();
    }
    let sent = encode_state(&comparison.into_parts()).unwrap();
    Box::new(decode_state(&sent).unwrap())
}

/// Merges the full state of `from` into `to`.
pub(super) fn send_state(from: &mut SimSite, to: &mut SimSite) {
    let joined = to.call(SyncRequest::Merge(Box::new(from.state().into())));
    fill(from, to, joined);
}

/// Transfers the pending bodies that `from` has. Returns their number.
fn fill(from: &mut SimSite, to: &mut SimSite, joined: SyncReply) -> usize {
    let SyncReply::Status(SyncStatus { mut pending_bodies, .. }) = joined else { panic!("not joined") };
    let mut all = 0;
    while !pending_bodies.is_empty() {
        let SyncReply::Located(located) = from.call(SyncRequest::Locate(pending_bodies.clone())) else {
            panic!("not located")
        };
        let bodies = located.iter().filter_map(|held| Some((held.entry, spooled(to, from, held)?)));
        let bodies: Vec<_> = bodies.collect();
        let filled = bodies.len();
        let SyncReply::Status(SyncStatus { pending_bodies: left, .. }) =
            to.call(SyncRequest::ReceiveBodies { from: from.world.site, bodies })
        else {
            panic!("not joined")
        };
        all += filled;
        if filled == 0 || left == pending_bodies {
            break;
        }
        pending_bodies = left;
    }
    all
}

pub(super) fn add_flag(site: &mut SimSite, mailbox: &str, uid: u32, flag: &str) {
    edit_flag(site, mailbox, uid, FlagEdit::Add, flag);
}

pub(super) fn edit_flag(site: &mut SimSite, mailbox: &str, uid: u32, edit: FlagEdit, flag: &str) {
    let mailbox = id_of(site.owner(), mailbox);
    site.run(Change::EditFlags(EditFlags {
        mailbox: mailbox.into(),
        uids: uids(&[uid]),
        edit,
        flags: vec![model::Flag::parse(flag).unwrap()],
        unchanged_since: None,
    }));
}

#[test]
fn a_delivery_replicates_with_the_same_uid() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    let sent = pair.a.world.deliver("one", 1);
    pair.a.run(sent);
    assert_eq!(pair.agree().texts("INBOX"), [(1, "one")]);
    let sent = pair.b.world.deliver("two", 2);
    assert!(matches!(pair.b.run(sent), Reply::Appended { .. }));
    add_flag(&mut pair.b, "INBOX", 1, "\\Seen");
    let both = pair.agree();
    assert_eq!(both.texts("INBOX"), [(1, "one"), (2, "two")]);
    assert_eq!(both.flags("INBOX", 1), ["\\Seen"]);
}

#[test]
fn both_sites_accept_mail_in_a_partition_without_reusing_a_uid() {
    // A partition with clients on both sides. Site a is the home of INBOX because its slot is lower.
    let mut pair = Pair::new(Volume::Shared);
    let sent = pair.b.world.deliver("before", 9);
    pair.b.run(sent);
    assert_eq!(pair.agree().texts("INBOX"), [(1, "before")]);
    pair.link(false);
    for (number, text) in ["x", "y"].into_iter().enumerate() {
        let sent = pair.a.world.deliver(text, number as u64);
        pair.a.run(sent);
    }
    let sent = pair.b.world.deliver("z", 7);
    pair.b.run(sent);
    assert_eq!(pair.check()[1].texts("INBOX"), [(1, "before")], "no client needs its UID yet");
    pair.b.run(Numbering::AssignUids);
    let own = model::uid_allocation::next_own(2 * model::uid_allocation::STRIPE, pair.b.world.site).unwrap();
    let [a, b] = pair.check();
    assert_eq!(b.texts("INBOX"), [(1, "before"), (own, "z")]);
    assert_eq!(a.texts("INBOX"), [(1, "before"), (2, "x"), (3, "y")]);
    pair.link(true);
    let healed = pair.agree();
    let healed = healed.texts("INBOX");
    assert_eq!(healed[..2], [(1, "before"), (own, "z")], "UIDs seen at site b are kept");
    assert_eq!(healed[2..].iter().map(|(_, text)| *text).collect::<Vec<_>>(), ["x", "y"]);
}

#[test]
fn no_message_is_renumbered_if_no_client_used_the_isolated_site() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    for text in ["x", "y"] {
        let sent = pair.a.world.deliver(text, 1);
        pair.a.run(sent);
        let sent = pair.b.world.deliver(text, 2);
        pair.b.run(sent);
    }
    pair.check();
    pair.link(true);
    let uids: Vec<_> = pair.agree().texts("INBOX").into_iter().map(|(uid, _)| uid).collect();
    assert_eq!(uids, [1, 2, 3, 4]);
}

/// Imports from a server that is the same for all sites. Returns `false` if the mailbox is refused.
fn import(site: &mut SimSite, mailbox: &str, numbers: &[u32]) -> bool {
    let uid_validity = model::UidValidity::new(1_500_000_000).unwrap();
    let there = Some(SourceUids { uid_validity, uid_next: 70_000 });
    let made = site.try_run(Request::Import(Import::Mailbox {
        name: name(mailbox),
        special_use: None,
        numbers: there,
    }));
    let Ok(Reply::Imported(ImportOutcome::Mailbox { mailbox: id, .. })) = made else { return false };
    let mut messages = Vec::new();
    for number in numbers {
        let body = site.world.try_spool(&wire(&format!("k{mailbox}{number}"))).unwrap();
        let called = u64::from(*number) << 8 | mailbox.len() as u64;
        messages.push(ImportedMessage {
            entry: model::EntryId::new(model::Dot::unpack(1), called),
            body,
            flags: Vec::new(),
            internal_date: 0,
            save_date: None,
            number: Some((uid_validity, uid(*number))),
            uidl: None,
            even_if_removed: false,
        });
    }
    site.run(Request::Import(Import::Messages { mailbox: id, messages, notes: Vec::new() }));
    true
}

/// An operator may repeat an import at the other site if the first one seemed to fail.
#[test]
fn mail_imported_at_both_sites_exists_once_with_its_original_uids() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    for site in [&mut pair.a, &mut pair.b] {
        assert!(import(site, "INBOX", &[7, 69_999]));
    }
    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX"), [(7, "kINBOX7"), (69_999, "kINBOX69999")]);
    let sent = pair.b.world.deliver("new", 1);
    pair.b.run(sent);
    let own = model::uid_allocation::next_own(70_000 + SOURCE_UID_GAP - 1, pair.a.world.site).unwrap();
    assert_eq!(pair.agree().texts("INBOX").last(), Some(&(own, "new")));
}

#[test]
fn a_new_site_receives_an_account_whose_journal_was_trimmed() {
    let mut pair = Pair::new(Volume::Shared);
    pair.a.peers.count.store(0, Ordering::Relaxed);
    for number in 0..30 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3, 4])) });
    for _ in 0..3 {
        add_flag(&mut pair.a, "INBOX", 1, "\\Seen");
        add_flag(&mut pair.a, "INBOX", 1, "\\Flagged");
        // The checkpoint trims old segments.
        pair.a.run(Maintenance::Flush);
    }
    pair.a.owner = None;
    pair.a.peers.count.store(1, Ordering::Relaxed);
    let both = pair.agree();
    assert_eq!(both.texts("INBOX").len(), 28);
    // The received state survives a restart.
    pair.b.owner = None;
    assert_eq!(pair.agree(), both);
}

#[test]
fn clients_of_an_old_account_notice_nothing_when_a_new_site_joins() {
    let mut pair = Pair::new(Volume::Shared);
    pair.a.peers.count.store(0, Ordering::Relaxed);
    let sent = pair.a.world.deliver("old", 1);
    pair.a.run(sent);
    let before = pair.a.check(&mut pair.meaning);
    pair.a.owner = None;
    pair.a.peers.count.store(1, Ordering::Relaxed);
    // Years later, the new site creates its own INBOX before it receives the old one.
    pair.b.world.later(3 * 365 * 86_400);
    pair.a.world.now = pair.b.world.now;
    pair.b.owner();
    assert_eq!(pair.agree(), before);
}

#[test]
fn two_sites_that_both_had_the_account_converge() {
    let mut pair = Pair::new(Volume::Private);
    for number in 0..5 {
        let sent = pair.a.world.deliver(&format!("a{number}"), number);
        pair.a.run(sent);
        let sent = pair.b.world.deliver(&format!("b{number}"), number + 100);
        pair.b.run(sent);
    }
    let both = pair.agree();
    assert_eq!(both.texts("INBOX").len(), 10);
}

#[test]
fn requests_with_a_stale_uidvalidity_change_nothing() {
    let mut pair = Pair::new(Volume::Private);
    for (site, text) in [(&mut pair.a, "of a"), (&mut pair.b, "of b")] {
        let sent = site.world.deliver(text, 1);
        site.run(sent);
    }
    pair.check();
    let known = [&mut pair.a, &mut pair.b].map(|site| {
        let snapshot = site.owner().snapshot();
        MailboxRef::from(&**snapshot.by_name(&name("INBOX")).unwrap().view.as_ref().unwrap())
    });
    let of_b = pair
        .b
        .owner()
        .snapshot()
        .by_id(known[1].mailbox)
        .unwrap()
        .1
        .view
        .as_ref()
        .unwrap()
        .get(0)
        .unwrap()
        .entry;
    let both = pair.agree();
    assert_eq!(both.texts("INBOX").len(), 2);
    // One site's INBOX was renumbered, so UID 1 is now a different message there.
    let asked = [(&mut pair.a, known[0]), (&mut pair.b, known[1])].map(|(site, mailbox)| {
        let edit = EditFlags {
            mailbox,
            uids: uids(&[1]),
            edit: FlagEdit::Add,
            flags: Vec::new(),
            unchanged_since: None,
        };
        let outcomes = [
            site.try_run(Change::Expunge { mailbox, which: Expunge::Exactly(uids(&[9])) }),
            site.try_run(Change::EditFlags(edit)),
            site.try_run(Change::Copy { from: mailbox, uids: uids(&[9]), to: name("INBOX") }),
            site.try_run(Change::Move { from: mailbox, uids: uids(&[9]), to: name("INBOX") }),
        ];
        outcomes.map(|outcome| matches!(outcome, Err(Refused::MailboxGone)))
    });
    assert!(asked.contains(&[true; 4]) && asked.contains(&[false; 4]), "{asked:?}");
    // A request by entry id still finds the right message.
    pair.a.run(Change::Expunge { mailbox: known[0], which: Expunge::These(vec![of_b]) });
    assert_eq!(pair.agree().texts("INBOX").into_iter().map(|(_, text)| text).collect::<Vec<_>>(), ["of a"]);
}

#[test]
fn a_site_assigns_uids_itself_once_the_home_site_is_removed() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("before", 1);
    pair.a.run(sent);
    pair.agree();
    pair.link(false);
    let sent = pair.b.world.deliver("waits", 2);
    pair.b.run(sent);
    assert_eq!(pair.check()[1].texts("INBOX").len(), 1, "no client needs its UID yet");
    pair.b.peers.count.store(0, Ordering::Relaxed);
    pair.b.owner = None;
    let sent = pair.b.world.deliver("after", 3);
    pair.b.run(sent);
    let shown = pair.check()[1].clone();
    let texts: Vec<_> = shown.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["before", "waits", "after"]);
}

#[test]
fn a_revived_message_looks_the_same_to_clients_after_a_crash() {
    let mut pair = Pair::new(Volume::Shared);
    let sent = pair.a.world.deliver("once", 1);
    pair.a.run(sent);
    pair.agree();
    pair.link(false);
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    // Wait until the body is purged.
    pair.a.world.later(1000);
    let now = pair.a.world.now;
    pair.a.owner().tick(now);
    pair.b.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("INBOX") });
    pair.link(true);
    let [before, _] = [pair.agree(), pair.agree()];
    pair.a.owner = None;
    assert_eq!(pair.agree(), before);
}

/// Performs one random client action at a site.
pub(super) fn act(site: &mut SimSite, rng: &mut StdRng, sent: &mut BTreeSet<String>, number: u64) {
    let picture = try_picture(site.owner()).unwrap();
    let names: Vec<_> = picture.mailboxes.keys().cloned().collect();
    let at = &names[rng.random_range(0..names.len())];
    let to = name(&names[rng.random_range(0..names.len())]);
    let mailbox = id_of(site.owner(), at);
    // Messages whose text starts with `k` are never removed.
    let there: Vec<_> = picture.texts(at).into_iter().map(|(uid, text)| (uid, text.to_owned())).collect();
    let some = |rng: &mut StdRng| -> Vec<u32> {
        there.iter().map(|(uid, _)| *uid).filter(|_| rng.random_range(0..3) == 0).collect()
    };
    match rng.random_range(0..23) {
        0..6 => {
            let kept = rng.random_range(0..2) == 0;
            let text = format!("{}{number}", if kept { "k" } else { "m" });
            let request = site.world.try_append(at, &[&text], Some(number)).unwrap();
            site.run(request);
            if kept {
                sent.insert(text);
            }
        }
        6..9 => {
            for uid in some(rng) {
                let edit = if rng.random_range(0..3) == 0 { FlagEdit::Remove } else { FlagEdit::Add };
                let flag = ["\\Seen", "\\Flagged", "later", "$Label"][rng.random_range(0..4)];
                edit_flag(site, at, uid, edit, flag);
            }
        }
        9..11 => {
            let gone: Vec<_> =
                there.iter().filter(|(_, text)| text.starts_with('m')).map(|(uid, _)| *uid).collect();
            site.run(Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&gone)) });
        }
        11..14 => {
            let which = uids(&some(rng));
            site.run(Change::Move { from: mailbox.into(), uids: which, to });
        }
        14 => {
            let which: Vec<_> =
                there.iter().filter(|(_, text)| text.starts_with('m')).map(|(uid, _)| *uid).collect();
            site.run(Change::Copy { from: mailbox.into(), uids: uids(&which), to });
        }
        15 | 16 => {
            let new = ["p", "q", "p/r", "s"][rng.random_range(0..4)];
            // The mailbox may already exist.
            let _ = site.try_run(Change::Create { name: name(new), special_use: None });
        }
        // Deleting a mailbox also deletes messages that are not visible yet.
        17 if site.owner().snapshot().pending_uids == 0
            && !there.iter().any(|(_, text)| text.starts_with('k')) =>
        {
            let _ = site.try_run(Change::Delete { name: name(at) });
        }
        18 if at != "INBOX" => {
            let new = ["p", "q", "t", "u/v"][rng.random_range(0..4)];
            let _ = site.try_run(Change::Rename { from: name(at), to: name(new) });
        }
        19 | 20 => {
            let (first, from) = (rng.random_range(1..20), ["INBOX", "old"][rng.random_range(0..2)]);
            let numbers = [first, first + 1, first + 5];
            if import(site, from, &numbers) {
                sent.extend(numbers.map(|number| format!("k{from}{number}")));
            }
        }
        21 => _ = site.run(Numbering::MoveHomes { to: homes::peer_of(site.world.site) }),
        _ => _ = site.run(Numbering::AssignUids),
    }
}

fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let volume = if rng.random_range(0..2) == 0 { Volume::Shared } else { Volume::Private };
    let mut pair = Pair::new(volume);
    // The sites may use different store formats.
    (pair.a.world.kind, pair.b.world.kind) = match seed % 4 {
        0 => (StoreKind::Mdbox, StoreKind::Mdbox),
        1 => (StoreKind::Maildir, StoreKind::Mdbox),
        _ => (StoreKind::Maildir, StoreKind::Maildir),
    };
    let mut sent = BTreeSet::new();
    let mut up = true;
    let (mut roamer, mut where_to) = (Roamer::default(), StdRng::seed_from_u64(!seed));
    for number in 0..rng.random_range(20..90) {
        let here = rng.random_range(0..2) == 0;
        match rng.random_range(0..12) {
            0 => {
                up = !up;
                pair.link(up);
            }
            1..5 if up => {
                let limit = rng.random_range(1..12);
                let Pair { a, b, .. } = &mut pair;
                let (from, to) = if here { (a, b) } else { (b, a) };
                send(from, to, limit);
            }
            7 if up && number % 3 == 0 => {
                let Pair { a, b, .. } = &mut pair;
                let (from, to) = if here { (a, b) } else { (b, a) };
                // Merge states even if sending operations would have been enough.
                let state = from.state();
                let theirs =
                    if rng.random_range(0..3) == 0 { Box::new(state.into()) } else { compared(state, to) };
                // Both sites keep changing while the state is in flight.
                for (site, later) in [(&mut *from, 1000), (&mut *to, 2000)] {
                    if rng.random_range(0..2) == 0 {
                        act(site, &mut rng, &mut sent, later + number);
                    }
                }
                let joined = to.call(SyncRequest::Merge(theirs));
                fill(from, to, joined);
            }
            8 if up && number % 7 == 0 => {
                pair.sync();
                if here { &mut pair.a } else { &mut pair.b }.wipe(volume);
            }
            5 => {
                let site = if here { &mut pair.a } else { &mut pair.b };
                // Either close cleanly or crash.
                if let Some(mut owner) = site.owner.take().filter(|_| rng.random_range(0..2) == 0) {
                    owner.close(site.world.now);
                }
            }
            6 => {
                let site = if here { &mut pair.a } else { &mut pair.b };
                // Long enough for flag write-back, or for expunged bodies to be purged.
                site.world.later(if number % 3 == 0 { 1000 } else { 3 });
                let now = site.world.now;
                site.owner().tick(now);
            }
            9 => {
                // The sender got no reply from one site and retries at the other.
                let kept = rng.random_range(0..2) == 0;
                let text = format!("{}{number}", if kept { "k" } else { "m" });
                for site in [&mut pair.a, &mut pair.b] {
                    let request = site.world.try_append("INBOX", &[&text], Some(number)).unwrap();
                    site.run(request);
                }
                if kept {
                    sent.insert(text);
                }
            }
            _ => act(if here { &mut pair.a } else { &mut pair.b }, &mut rng, &mut sent, number),
        }
        pair.check();
        let Pair { a, b, .. } = &mut pair;
        match where_to.random_range(0..8) {
            0 | 1 => roamer.sync(a),
            2 | 3 => roamer.sync(b),
            _ => {}
        }
    }
    pair.link(true);
    let both = pair.agree();
    roamer.sync(&mut pair.a);
    roamer.sync(&mut pair.b);
    let there: BTreeSet<_> = both
        .mailboxes
        .values()
        .flat_map(|mailbox| mailbox.messages.values().map(|(text, _)| text.clone()))
        .filter(|text| text.starts_with('k'))
        .collect();
    assert_eq!(there, sent, "kept messages must survive (I1)");
    let numbers = both.mailboxes.values().flat_map(|mailbox| mailbox.messages.values());
    let kept = numbers.filter(|(text, _)| text.starts_with('k')).count();
    assert_eq!(kept, sent.len(), "a message is there twice (I2)");
}

#[test]
fn two_sites_converge_without_loss_after_random_histories() {
    replay(run, 150);
}

/// Runs a quarter of `histories` in the merge check, and all in the soak.
fn replay(run: fn(u64), histories: u64) {
    testkit::seeds(testkit::size("ROOST_SITES_HISTORIES", histories.div_ceil(4), histories)).for_each(run);
}
