//! Sends an account's changes to a peer site. Each stream is a task that ends when it is idle.
//!
//! Invariants:
//! - Bodies with a semi-sync waiter are sent before other pending bodies, in a separate batch.
//! - The peer's reported state is trusted only while the stream is connected. A peer can lose data and return
//!   before it is marked down.
//! - An interrupted message transfer resumes where it stopped.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::Request;
use account::door::Reply;
use account::exchange::{Ask, Told};
use account::feed::{Held, Missing, Outgoing};
use account::snapshot::Shown;
use bytes::Bytes;
use model::{AccountId, EntryId, ModSeq, ReplicaId, VersionVector};
use replication::{CatchUp, wire};
use rpc::peer::Channel;
use rpc::replication::{self as line_protocol, Broken, Joined, Opening, PIECE_BYTES_MAX, Parcel, Receipt};
use store::body::Body;

use super::compare;
use super::confirm::Has;
use super::ended::Ended;
use super::flow::{Class, Flow, Turn};
use super::line::Line;
use super::modes::is_awaited;
use super::relaying::Relaying;
use super::take::{FULL, NO_USER};
use super::under_way::{Begun, UnderWay};
use super::{Other, Sites, lock};
use crate::accounts::deletion;
use crate::cli::logging::AUDIT;
use crate::registry::Account;
use crate::registry::past::RETURN_WAIT;
use crate::router::Owner;
use crate::time;

/// An idle stream is closed after this long.
const IDLE: Duration = Duration::from_secs(30);
/// Maximum number of peer nodes tried while following redirects to the owner.
const REDIRECTS_MAX: u32 = 4;
/// Delay before restarting a stream that ended without a refusal.
const AGAIN: Duration = Duration::from_millis(100);
/// Interval between checks that the peer has returned operations lost in a local rollback.
const RETURN_LOOK: Duration = Duration::from_millis(50);
/// The stream restarts if a batch is not acknowledged within this time.
pub(super) const RECEIPT_WAIT: Duration = Duration::from_secs(60);
/// Maximum batches in flight: enough to fill the peer's receive, write, sync and commit stages.
const BATCHES_MAX: usize = 5;
/// A batch of pending bodies ends once it reaches this size.
const BODIES_BYTES_MAX: u64 = 8 << 20;
/// Messages read in one I/O job. Most messages are small.
const READ_AT_ONCE: usize = 32;
/// Size of one read from a message.
const READ_BYTES: usize = 1 << 20;

const UNASKED: &str = "unexpected reply from the peer site";

/// Wakes the account's stream to this peer, or starts one.
pub(super) fn hear(sites: &Arc<Sites>, other: &Arc<Other>, account: &Arc<Account>) {
    if !other.policy.gives(&account.user) {
        return;
    }
    let now_ms = time::unix_us() / 1000;
    let mut lines = lock(&other.lines);
    // An account that left this node and returned has a new handle. The old handle's stream ends.
    if let Some(line) = lines.get(&account.id).filter(|line| Arc::ptr_eq(&line.account, account)) {
        return line.hear(now_ms);
    }
    let line = Arc::new(Line::new(Arc::clone(account)));
    line.hear(now_ms);
    lines.insert(account.id, Arc::clone(&line));
    tokio::spawn(Shipping { sites: Arc::clone(sites), other: Arc::clone(other), line }.run());
}

/// A newly opened stream and the state that the peer reported on it.
pub(super) struct Looked {
    pub(super) line: line_protocol::Line,
    pub(super) seen: VersionVector,
    /// The first of the messages whose bodies the peer lacks.
    pub(super) awaited: Vec<EntryId>,
    pub(super) round_trips: u32,
}

/// Asks a peer for its state of an account, without sending changes.
pub(super) async fn look(
    sites: &Arc<Sites>,
    other: &Arc<Other>,
    account: &Arc<Account>,
    seen: &VersionVector,
) -> Result<Looked, String> {
    if !other.policy.gives(&account.user) {
        return Err("this account is not replicated to that site (replication.site.users, direction)".into());
    }
    if !*other.up.borrow() {
        return Err(lock(&other.trouble).clone());
    }
    let line = Arc::new(Line::new(Arc::clone(account)));
    let looking = Shipping { sites: Arc::clone(sites), other: Arc::clone(other), line };
    let opened = tokio::time::timeout(RECEIPT_WAIT, looking.open(seen)).await;
    let Opened { line, there, round_trips, .. } =
        opened.map_err(|_| "it does not answer".to_owned())?.map_err(Ended::into_words)?;
    Ok(Looked { line, seen: there.has.seen, awaited: there.has.awaited, round_trips })
}

/// A decoded receipt.
struct There {
    has: Has,
    /// The highest mod-sequence that the peer has shown to clients.
    told: Option<ModSeq>,
    /// True if the peer's mail volume is full.
    is_full: bool,
    /// True if the peer's policy rejects message bodies from this site.
    is_bodiless: bool,
    /// The peer's digest of the account. Empty if not requested or not available.
    digest: Bytes,
}

/// A stream connected to the account's owner at the peer site.
struct Opened {
    line: line_protocol::Line,
    /// The peer's initial state.
    there: There,
    begun: Begun,
    round_trips: u32,
}

/// Decodes the peer's committed state and the offsets of its partial bodies.
fn there(joined: Joined) -> Result<(There, Begun), Ended> {
    let Joined { seen, awaited, told, whole, begun, full: is_full, bodiless: is_bodiless, digest } = joined;
    let seen = wire::decode_version(&seen).map_err(|error| Ended::Refused(error.to_string()))?;
    let entries = |entries: Vec<[u8; 16]>| entries.into_iter().map(EntryId::from_bytes).collect();
    let has = Has { seen, awaited: entries(awaited), whole: entries(whole) };
    let begun = begun.into_iter().map(|(entry, octets)| (EntryId::from_bytes(entry), octets)).collect();
    Ok((There { has, told: told.map(ModSeq), is_full, is_bodiless, digest }, begun))
}

/// A message that is being sent.
struct Reading {
    body: Body,
    size: u64,
    /// Number of leading bytes that the peer already has.
    offset: u64,
    /// The first chunk after `offset`.
    first: Bytes,
}

/// The result of trying to send pending bodies.
enum Bodies {
    Sent,
    /// The batches in flight must be acknowledged first.
    Later,
    /// None of the bodies is available locally.
    Gone,
}

struct Shipping {
    sites: Arc<Sites>,
    other: Arc<Other>,
    line: Arc<Line>,
}

impl Shipping {
    async fn run(self) {
        let mut up = self.other.up.subscribe();
        let mut any = self.other.any.subscribe();
        loop {
            // The watch senders live as long as the node.
            if up.wait_for(|up| *up).await.is_err() {
                return;
            }
            any.mark_unchanged();
            let ended = tokio::select! {
                ended = self.serve() => ended,
                _ = any.changed() => Ended::Broken("the connection stopped responding".into()),
                _ = up.wait_for(|up| !*up) => Ended::Broken("the peer site is unreachable".into()),
            };
            self.line.goes(None);
            let wait = match if self.is_anothers() { Ended::NotOurs } else { ended } {
                Ended::Idle | Ended::NotOurs => {
                    if self.ends() {
                        return;
                    }
                    AGAIN
                }
                Ended::Broken(why) => {
                    tracing::debug!(user = self.line.user, site = self.other.name, why, "stream broke; reconnecting");
                    AGAIN
                }
                Ended::NotYet(why) => {
                    tracing::debug!(user = self.line.user, site = self.other.name, why, "transient error; retrying");
                    self.line.put_off(why)
                }
                Ended::Refused(why) if why.starts_with(NO_USER) && self.has_no_user().await => {
                    let (user, site) = (&self.line.user, &self.other.name);
                    tracing::info!(
                        user,
                        site,
                        "the user no longer exists at either site; unreplicated mail stays here"
                    );
                    self.leaves(&mut lock(&self.other.lines));
                    return;
                }
                Ended::Refused(why) => {
                    let was_parked = self.line.is_parked();
                    let wait = self.line.refused(why.clone());
                    // Log only once: thousands of accounts can be parked, each retrying every minute.
                    if self.line.is_parked() && !was_parked {
                        let (user, site) = (&self.line.user, &self.other.name);
                        tracing::warn!(
                            target: AUDIT,
                            user,
                            site,
                            why,
                            "an account is parked: a peer site refuses its changes; other \
                             accounts are unaffected. Fix the cause, then wait a minute or run \
                             `roost replication retry USER`"
                        );
                    }
                    wait
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.line.again.notified() => {}
                // The refusal may no longer apply when the peer comes back.
                _ = up.wait_for(|up| !*up) => {}
            }
        }
    }

    fn goes_on(&self, was_parked: bool) {
        if was_parked {
            let (user, site) = (&self.line.user, &self.other.name);
            tracing::info!(target: AUDIT, user, site, "an account that was parked is replicated again");
        }
    }

    /// Whether the account was handed over or taken over. Its new owner sends the remaining changes.
    fn is_anothers(&self) -> bool {
        let account = &self.line.account;
        let owner = self.sites.services.get().map(|services| services.router.owner(account.id));
        account.has_left() || matches!(owner, Some(Owner::Node(_)))
    }

    /// Unregisters the stream. Returns `false` instead if it has new changes to send.
    fn ends(&self) -> bool {
        let mut lines = lock(&self.other.lines);
        if self.line.has_news() && !self.is_anothers() {
            return false;
        }
        self.leaves(&mut lines);
        true
    }

    fn leaves(&self, lines: &mut HashMap<AccountId, Arc<Line>>) {
        let account = self.line.account.id;
        if lines.get(&account).is_some_and(|line| Arc::ptr_eq(line, &self.line)) {
            lines.remove(&account);
            self.other.confirmed.forget(account);
        }
    }

    /// Whether the user is also unknown locally. If the user is added again, the catch-up scan resumes
    /// replication.
    async fn has_no_user(&self) -> bool {
        let Some(services) = self.sites.services.get() else { return false };
        matches!(services.auth.lookup(&self.line.user).await, Ok(None))
    }

    async fn serve(&self) -> Ended {
        match self.try_serve().await {
            Ok(ended) | Err(ended) => ended,
        }
    }

    async fn try_serve(&self) -> Result<Ended, Ended> {
        let had = self.seen().await?;
        let Opened { mut line, mut there, begun, .. } = self.open(&had).await?;
        self.note(&there.has);
        self.line.goes(Some(CatchUp::Incremental));
        let mut had = Some(self.with_its_past(had, &there.has.seen).await?);
        let (mut under_way, mut relaying) = (UnderWay::after(begun), Relaying::default());
        // An inconclusive comparison is repeated only after the next change.
        let mut has_checked = false;
        loop {
            // Holds the comparison permit until the peer acknowledges the state.
            let _comparing;
            self.line.looks();
            let lsn = self.line.account.snapshot().map_or(0, |snapshot| snapshot.lsn);
            match self.missing(&mut there, &under_way, had.take()).await? {
                Missing::Records(mut records) if !records.is_empty() => {
                    if there.is_full || there.is_bodiless {
                        records.iter_mut().for_each(|outgoing| outgoing.bytes = None);
                    }
                    if !self.is_awaited() {
                        relaying.leave_out(&mut records, &there.has.seen, |replica| self.hears(replica));
                    }
                    if records.is_empty() {
                        if under_way.batches.is_empty() {
                            self.wait_for_others(relaying.wait()).await;
                            self.end_batch(&line, self.shown(), false).await?;
                            there = self.receipt(&mut line).await?;
                            continue;
                        }
                        self.confirm_first(&mut line, &mut there, &mut under_way).await?;
                        continue;
                    }
                    let bytes = records.iter().filter_map(|outgoing| outgoing.bytes.as_ref());
                    let octets = bytes.map(|held| held.size).sum();
                    // A client may be waiting for this batch, so skip the queue.
                    let is_awaited = self.is_awaited() && self.line.streams();
                    let turn =
                        if is_awaited { Some(Turn::FRESH) } else { self.turn(octets, &under_way).await };
                    if let Some(turn) = turn {
                        let class = turn.class;
                        under_way.add(&records, turn);
                        under_way.oldest().into_iter().for_each(|oldest| self.line.lacks(oldest));
                        self.send_records(&line, records, &mut under_way, class).await?;
                        self.end_batch(&line, self.shown(), false).await?;
                        if under_way.batches.len() < BATCHES_MAX {
                            continue;
                        }
                    }
                }
                Missing::Records(_) if self.fill(&line, &there, &mut under_way).await? => {
                    if under_way.batches.len() < BATCHES_MAX {
                        continue;
                    }
                }
                Missing::Records(_) | Missing::State(_) | Missing::Unsure
                    if !under_way.batches.is_empty() => {}
                Missing::Records(_) => {
                    if under_way.ends(&there.has, &self.waited()) {
                        continue;
                    }
                    relaying.rest();
                    self.goes_on(self.line.level());
                    if there.has.awaited.is_empty() {
                        self.other.reached.note(self.line.account.id, lsn);
                    }
                    if !std::mem::take(&mut has_checked)
                        && self.other.checks.takes_due(self.line.account.id, time::unix_us() / 1000)
                    {
                        has_checked = true;
                        there = self.check(&mut line).await?;
                        continue;
                    }
                    tokio::select! {
                        () = self.line.news.notified() => {}
                        () = tokio::time::sleep(IDLE) => return Ok(Ended::Idle),
                        // No batch is in flight, so this detects the end of the stream.
                        heard = self.receipt(&mut line) => there = heard?,
                    }
                    if self.line.takes_lack() {
                        self.end_batch(&line, self.shown(), false).await?;
                        there = self.receipt(&mut line).await?;
                    }
                    continue;
                }
                Missing::State(state) => {
                    self.line.goes(Some(CatchUp::Compare));
                    _comparing = self.other.flow.comparing().await;
                    self.say(compare::send(&mut line, &self.other.flow, *state, &there.has.seen).await?);
                    self.end_batch(&line, self.shown(), false).await?;
                }
                Missing::Unsure => {
                    had = Some(self.seen().await?);
                    self.end_batch(&line, self.shown(), false).await?;
                    there = self.receipt(&mut line).await?;
                    continue;
                }
            }
            self.confirm_first(&mut line, &mut there, &mut under_way).await?;
        }
    }

    /// Whether `replica` belongs to a third site that the peer reaches directly.
    fn hears(&self, replica: ReplicaId) -> bool {
        let site = replica.site();
        site != self.sites.slot && self.other.hears.load(Ordering::Relaxed) & 1 << site.slot() != 0
    }

    /// Gives the peer time to receive operations from their origin. Semi-sync streams do not wait.
    async fn wait_for_others(&self, wait: Duration) {
        let awaited = async {
            while !self.is_awaited() {
                self.line.news.notified().await;
            }
        };
        let _ = tokio::time::timeout(wait, awaited).await;
    }

    /// Acquires a permit for `octets` bytes. `None` means that batches in flight must be acknowledged first.
    async fn turn(&self, octets: u64, under_way: &UnderWay) -> Option<Turn> {
        self.other.flow.turn(octets, !under_way.batches.is_empty()).await
    }

    /// Returns the local version after a bounded wait for any operations that this site issued but lost in a
    /// rollback. The peer sends those back unprompted.
    async fn with_its_past(
        &self,
        mut had: VersionVector,
        there: &VersionVector,
    ) -> Result<VersionVector, Ended> {
        let until = time::now() + RETURN_WAIT;
        while had.lacks_some_of(self.sites.slot, there) {
            if time::now() >= until {
                self.line.account.go_on_without_past();
                return Ok(had);
            }
            self.line.account.hear_of_loss();
            tokio::time::sleep(RETURN_LOOK).await;
            had = self.seen().await?;
        }
        self.line.account.hear_of_no_loss(self.other.slot);
        Ok(had)
    }

    async fn seen(&self) -> Result<VersionVector, Ended> {
        let Told::Joined { version, .. } = self.ask(Ask::Seen).await? else {
            return Err(Ended::Refused("unexpected reply from the account".into()));
        };
        Ok(version)
    }

    /// Asks the owner what the peer lacks. `had` is the local version from before the peer was last queried.
    async fn missing(
        &self,
        there: &mut There,
        under_way: &UnderWay,
        had: Option<VersionVector>,
    ) -> Result<Missing, Ended> {
        let (site, seen, told) = (self.other.slot, there.has.seen.clone(), there.told.take());
        let asked = Ask::Missing { site, seen, told, had, under_way: under_way.sent() };
        let Told::Missing(missing) = self.ask(asked).await? else {
            return Err(Ended::Refused("unexpected reply from the account".into()));
        };
        Ok(missing)
    }

    /// Processes the receipt for the oldest batch in flight.
    async fn confirm_first(
        &self,
        line: &mut line_protocol::Line,
        there: &mut There,
        under_way: &mut UnderWay,
    ) -> Result<(), Ended> {
        let before = std::mem::replace(there, self.receipt(line).await?);
        let is_in = under_way.batches.pop_front().map(|batch| batch.sent.is_in(&there.has.seen));
        if is_in == Some(false) {
            // Later batches do not follow on from what the peer applied, so they are sent again.
            under_way.bodies.clear();
            while under_way.batches.pop_front().is_some() {
                *there = self.receipt(line).await?;
            }
        }
        let has = |there: &There| (there.has.seen.clone(), there.has.awaited.clone());
        if is_in != Some(true) && has(there) == has(&before) {
            return Err(Ended::Refused("the peer site applied none of the changes".into()));
        }
        // A full peer accepts operations but not their bodies, which is not progress.
        if !there.is_full {
            self.goes_on(self.line.moved(time::unix_us() / 1000));
        }
        under_way.oldest().into_iter().for_each(|oldest| self.line.lacks(oldest));
        Ok(())
    }

    /// Sends bodies that the peer lacks. Returns `false` if nothing can be sent now.
    async fn fill(
        &self,
        line: &line_protocol::Line,
        there: &There,
        under_way: &mut UnderWay,
    ) -> Result<bool, Ended> {
        loop {
            let unsent = under_way.unsent(&there.has, &self.waited());
            let waits = there.is_full && !under_way.batches.is_empty();
            if unsent.is_empty() || waits || there.is_bodiless {
                return Ok(false);
            }
            if there.is_full {
                return Err(Ended::Refused(FULL.into()));
            }
            match self.send_bodies(line, &unsent, under_way).await? {
                Bodies::Sent => return Ok(true),
                Bodies::Later => return Ok(false),
                Bodies::Gone => {}
            }
        }
    }

    /// Compares digests with a peer that has caught up. If they differ, the two states are merged.
    async fn check(&self, line: &mut line_protocol::Line) -> Result<There, Ended> {
        let state = compare::state(&self.line.account).await.map_err(Ended::Refused)?;
        let (state, here) = compare::digest(state).await.map_err(Ended::Refused)?;
        self.end_batch(line, self.shown(), true).await?;
        let there = self.receipt(line).await?;
        if there.digest.is_empty() || there.has.seen != *state.version() {
            // The account changed meanwhile, or the peer runs the previous release.
            return Ok(there);
        }
        self.other.checks.conclude(self.line.account.id);
        self.other.numbers.checked.inc();
        if there.digest == here {
            return Ok(there);
        }
        self.other.numbers.differing.inc();
        let (user, site) = (&self.line.user, &self.other.name);
        tracing::error!(
            target: AUDIT,
            user,
            site,
            "ALARM: an account differs from the peer site's copy at the same version, so one site \
             has lost data. The copies are being merged. Please report this, with the logs of \
             both sites"
        );
        let _comparing = self.other.flow.comparing().await;
        self.say(compare::send(line, &self.other.flow, *state, &there.has.seen).await?);
        self.end_batch(line, self.shown(), false).await?;
        self.receipt(line).await
    }

    /// Logs and counts a state transfer, which is rare and can be large.
    fn say(&self, compare::Sent { octets, questions }: compare::Sent) {
        let (user, site) = (&self.line.user, &self.other.name);
        self.other.numbers.compared.inc();
        self.other.numbers.sent(Class::Compare, octets as u64);
        match questions {
            None => tracing::info!(user, site, octets, "the whole account is sent"),
            Some(questions) => {
                tracing::info!(user, site, octets, questions, "what differs of an account is sent");
            }
        }
    }

    async fn ask(&self, ask: Ask) -> Result<Told, Ended> {
        let reply = self.line.account.ask(Request::Exchange(ask)).await?.reply;
        let Reply::Exchanged(told) = reply else {
            return Err(Ended::Refused("unexpected reply from the account".into()));
        };
        Ok(told)
    }

    async fn open(&self, seen: &VersionVector) -> Result<Opened, Ended> {
        let seen = wire::encode_version(seen).map_err(|error| Ended::Refused(error.to_string()))?;
        let (user, slot) = (self.line.user.clone(), self.sites.own.slot);
        let account = Bytes::copy_from_slice(self.line.account.id.as_bytes());
        let services = self.sites.services.get().ok_or(Ended::NotOurs)?;
        let deleted_us = deletion::time_of(services, self.line.account.id).await.map_err(Ended::NotYet)?;
        let opening = Opening { user, slot, seen: seen.into(), account, deleted_us };
        let mut channel: Channel = self.other.any.borrow().clone();
        for round_trips in 1..=REDIRECTS_MAX {
            let mut line = line_protocol::Line::open(channel, &opening).await?;
            match line.receipt().await? {
                Receipt::Joined(joined) => {
                    let (there, begun) = there(joined)?;
                    self.other.note_room(there.is_full, self.sites.now_ms());
                    return Ok(Opened { line, there, begun, round_trips });
                }
                Receipt::Elsewhere { node, address } => {
                    self.other.nodes.set_address(node, address);
                    let no_such = || Ended::Refused(format!("node {node} has no address"));
                    channel = self.other.nodes.to(node).ok_or_else(no_such)?;
                }
                Receipt::NotYet(why) => return Err(Ended::NotYet(why)),
                Receipt::Unavailable(why) => return Err(Ended::Refused(why)),
                Receipt::Answer(_) => return Err(Ended::Refused(UNASKED.into())),
            }
        }
        Err(Ended::NotYet("its nodes do not agree yet on who owns the account".into()))
    }

    /// Records the peer's state and wakes semi-sync waiters.
    fn note(&self, has: &Has) {
        self.line.saw(&has.seen);
        if self.is_awaited() {
            self.other.confirmed.saw(self.line.account.id, has);
        }
    }

    fn is_awaited(&self) -> bool {
        is_awaited(self.sites.modes.of(&self.line.user, self.other.mode))
    }

    /// Messages that have a semi-sync waiter.
    fn waited(&self) -> Vec<EntryId> {
        if self.is_awaited() { self.other.confirmed.waited(self.line.account.id) } else { Vec::new() }
    }

    async fn end_batch(
        &self,
        line: &line_protocol::Line,
        shown: Option<line_protocol::Shown>,
        checks: bool,
    ) -> Result<(), Broken> {
        let waited = self.waited().iter().map(|entry| *entry.as_bytes()).collect();
        line.send(Parcel::BatchEnd { shown, waited, checks }).await
    }

    async fn receipt(&self, line: &mut line_protocol::Line) -> Result<There, Ended> {
        let receipt = tokio::time::timeout(RECEIPT_WAIT, line.receipt()).await;
        match receipt.map_err(|_| Ended::Broken("timed out waiting for a receipt".into()))?? {
            Receipt::Joined(joined) => {
                let (there, _) = there(joined)?;
                self.other.note_room(there.is_full, self.sites.now_ms());
                self.note(&there.has);
                Ok(there)
            }
            Receipt::Elsewhere { .. } => {
                Err(Ended::Broken("the account has moved to another node there".into()))
            }
            Receipt::NotYet(why) => Err(Ended::NotYet(why)),
            Receipt::Unavailable(why) => Err(Ended::Refused(why)),
            Receipt::Answer(_) => Err(Ended::Refused(UNASKED.into())),
        }
    }

    /// The version and mod-sequence that local clients currently see.
    fn shown(&self) -> Option<line_protocol::Shown> {
        let snapshot = self.line.account.snapshot()?;
        let Shown { modseq, seen } = snapshot.shown.as_ref()?;
        let seen = wire::encode_version(seen).ok()?.into();
        Some(line_protocol::Shown { seen, told: modseq.0 })
    }

    async fn send_records(
        &self,
        line: &line_protocol::Line,
        records: Vec<Outgoing>,
        under_way: &mut UnderWay,
        class: Class,
    ) -> Result<(), Ended> {
        for records in records.chunks(READ_AT_ONCE) {
            let held = records.iter().filter_map(|outgoing| outgoing.bytes.clone()).collect();
            let mut bodies = self.read(held, under_way).await?.into_iter();
            for Outgoing { record, bytes } in records {
                let record =
                    wire::encode_record(record).map_err(|error| Ended::Refused(error.to_string()))?;
                let reading = bytes.as_ref().and_then(|held| Some((held.entry, bodies.next().flatten()?)));
                let octets = reading.as_ref().map(|(_, reading)| reading.size);
                let offset = reading.as_ref().map_or(0, |(_, reading)| reading.offset);
                self.other.numbers.sent_operations.inc();
                self.other.numbers.sent(class, record.len() as u64);
                self.other.flow.pass(class, record.len()).await;
                line.send(Parcel::Operation { record: record.into(), octets, offset }).await?;
                if let Some((entry, reading)) = reading {
                    under_way.bodies.insert(entry);
                    self.send_body(line, reading, class).await?;
                }
            }
        }
        Ok(())
    }

    /// Sends a batch of pending bodies and records which were sent or are unavailable.
    async fn send_bodies(
        &self,
        line: &line_protocol::Line,
        awaited: &[EntryId],
        under_way: &mut UnderWay,
    ) -> Result<Bodies, Ended> {
        let Told::Located(mut located) = self.ask(Ask::Locate(awaited.to_vec())).await? else {
            return Err(Ended::Refused("unexpected reply from the account".into()));
        };
        let here: HashSet<EntryId> = located.iter().map(|held| held.entry).collect();
        under_way.bodies.extend(awaited.iter().filter(|entry| !here.contains(entry)));
        let mut octets = 0;
        located.retain(|held| {
            let fits = octets < BODIES_BYTES_MAX;
            octets += if fits { held.size } else { 0 };
            fits
        });
        // Bodies with a semi-sync waiter skip the queue.
        let is_waited_for = self.waited().iter().any(|entry| awaited.contains(entry));
        let turn = if is_waited_for { Some(Turn::FRESH) } else { self.turn(octets, under_way).await };
        let Some(turn) = turn else { return Ok(Bodies::Later) };
        let mut any = false;
        for held in located.chunks(READ_AT_ONCE) {
            for (held, reading) in held.iter().zip(self.read(held.to_vec(), under_way).await?) {
                under_way.bodies.insert(held.entry);
                let Some(reading) = reading else { continue };
                let (entry, offset) = (*held.entry.as_bytes(), reading.offset);
                line.send(Parcel::Body { entry, octets: reading.size, offset }).await?;
                self.send_body(line, reading, turn.class).await?;
                any = true;
            }
        }
        if !any {
            return Ok(Bodies::Gone);
        }
        self.end_batch(line, None, false).await?;
        under_way.add(&[], turn);
        Ok(Bodies::Sent)
    }

    /// Opens each message and reads the first chunk that the peer lacks. Yields `None` for a message that is
    /// unreadable or has the wrong size.
    async fn read(&self, held: Vec<Held>, under_way: &mut UnderWay) -> Result<Vec<Option<Reading>>, Ended> {
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let Some(reader) = self.line.account.reader() else {
            return Err(Ended::Broken("the account was closed".into()));
        };
        // Use each offset once. If the peer's partial body is wrong, the retry sends the whole message.
        let offset = |held: Held| {
            let begun = under_way.begun.remove(&held.entry).filter(|octets| *octets < held.size);
            (held, begun.unwrap_or(0))
        };
        let held: Vec<_> = held.into_iter().map(offset).collect();
        let read = move |(held, offset): &(Held, u64)| {
            let (size, offset) = (held.size, *offset);
            let body = reader.open_held(held).ok()?;
            let first = body.read_stored(offset, READ_BYTES).ok()?;
            let is_whole =
                body.size().ok()? == size && first.len() as u64 == (size - offset).min(READ_BYTES as u64);
            is_whole.then(|| Reading { body, size, offset, first: first.into() })
        };
        self.on_volume(move || held.iter().map(read).collect()).await
    }

    async fn send_body(
        &self,
        line: &line_protocol::Line,
        reading: Reading,
        class: Class,
    ) -> Result<(), Ended> {
        let flow = &self.other.flow;
        let Reading { mut body, size, offset, first } = reading;
        self.other.numbers.sent(class, size - offset);
        let mut sent = offset + first.len() as u64;
        send_pieces(line, (flow, class), first).await?;
        while sent < size {
            let (back, next) = self
                .on_volume(move || {
                    let next = body.read_stored(sent, READ_BYTES);
                    (body, next)
                })
                .await?;
            body = back;
            let next = next.map_err(|error| Ended::Broken(error.to_string()))?;
            if next.is_empty() {
                return Err(Ended::Broken("a message became shorter while it was sent".into()));
            }
            sent += next.len() as u64;
            send_pieces(line, (flow, class), next.into()).await?;
        }
        Ok(())
    }

    async fn on_volume<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Ended> {
        let Some(services) = self.sites.services.get() else { return Err(Ended::Broken("not started".into())) };
        services.threads.run_for_site(work).await.map_err(|why| Ended::Broken(why.to_string()))
    }
}

pub(super) async fn send_pieces(
    line: &line_protocol::Line,
    (flow, class): (&Flow, Class),
    mut octets: Bytes,
) -> Result<(), Broken> {
    while !octets.is_empty() {
        let piece = octets.split_to(octets.len().min(PIECE_BYTES_MAX));
        flow.pass(class, piece.len()).await;
        line.send(Parcel::Piece(piece)).await?;
    }
    Ok(())
}
