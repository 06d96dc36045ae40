//! Sends an account's news to another site, as long as there are any.
//!
//! Invariants
//! - A message that somebody waits to be there goes before all others whose bytes the other site lacks, and alone.
//! - What the other site has said that it has is believed only while the line lasts: it can be back with less before it is missed.
//! - Of a message that broke off only what did not come is sent again.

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

/// A line on which nothing happens is closed after.
const IDLE: Duration = Duration::from_secs(30);
/// Nodes of the other site that may send us on to another.
const REDIRECTS_MAX: u32 = 4;
/// A line that ended without a refusal is begun again after.
const AGAIN: Duration = Duration::from_millis(100);
/// Between two looks at whether the other site has given back what was forgotten here.
const RETURN_LOOK: Duration = Duration::from_millis(50);
/// The other site takes a batch in within this, or is asked again.
pub(super) const RECEIPT_WAIT: Duration = Duration::from_secs(60);
/// Sent before the first of them is confirmed: one comes in at the other site, one is written there, one is synced, and one is made to count.
const BATCHES_MAX: usize = 5;
/// Of messages that the other site waits for, sent at a time.
const BODIES_BYTES_MAX: u64 = 8 << 20;
/// Messages that one thread reads before another looks for work: most are small.
const READ_AT_ONCE: usize = 32;
/// Of one message, read at a time.
const READ_BYTES: usize = 1 << 20;

const UNASKED: &str = "the other site answered what it was not asked";

/// There are news of an account: its line goes on, or is begun.
pub(super) fn hear(sites: &Arc<Sites>, other: &Arc<Other>, account: &Arc<Account>) {
    if !other.policy.gives(&account.user) {
        return;
    }
    let now_ms = time::unix_us() / 1000;
    let mut lines = lock(&other.lines);
    // An account that left this node and came back is another one, and the line of the first ends.
    if let Some(line) = lines.get(&account.id).filter(|line| Arc::ptr_eq(&line.account, account)) {
        return line.hear(now_ms);
    }
    let line = Arc::new(Line::new(Arc::clone(account)));
    line.hear(now_ms);
    lines.insert(account.id, Arc::clone(&line));
    tokio::spawn(Shipping { sites: Arc::clone(sites), other: Arc::clone(other), line }.run());
}

/// A line to the other site on which nothing was sent yet, and what that has.
pub(super) struct Looked {
    pub(super) line: line_protocol::Line,
    pub(super) seen: VersionVector,
    /// Messages whose bytes it waits for first.
    pub(super) awaited: Vec<EntryId>,
    pub(super) round_trips: u32,
}

/// Asks another site what it has of an account. Sends nothing.
pub(super) async fn look(
    sites: &Arc<Sites>,
    other: &Arc<Other>,
    account: &Arc<Account>,
    seen: &VersionVector,
) -> Result<Looked, String> {
    if !other.policy.gives(&account.user) {
        return Err("nothing is sent there of this account (replication.site.users, direction)".into());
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

/// What a receipt says.
struct There {
    has: Has,
    /// The greatest mod-sequence that its clients were told.
    told: Option<ModSeq>,
    /// It has no room for messages.
    is_full: bool,
    /// Nor does it take any from here.
    is_bodiless: bool,
    /// What the account comes to there, if it was asked and could say.
    digest: Bytes,
}

/// A line to the owner of the account at the other site.
struct Opened {
    line: line_protocol::Line,
    /// What that has.
    there: There,
    begun: Begun,
    round_trips: u32,
}

/// What the other site says that counts there, and what has begun to come.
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
    /// What need not be sent.
    offset: u64,
    /// What comes behind that.
    first: Bytes,
}

/// What came of messages that the other site waits for.
enum Bodies {
    Sent,
    /// What is under way is to be confirmed first.
    Later,
    /// None of them is here.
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
            // The senders are as old as the node.
            if up.wait_for(|up| *up).await.is_err() {
                return;
            }
            any.mark_unchanged();
            let ended = tokio::select! {
                ended = self.serve() => ended,
                _ = any.changed() => Ended::Broken("the connection has fallen silent".into()),
                _ = up.wait_for(|up| !*up) => Ended::Broken("the site does not answer any more".into()),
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
                    tracing::debug!(user = self.line.user, site = self.other.name, why, "a line broke off");
                    AGAIN
                }
                Ended::NotYet(why) => {
                    tracing::debug!(user = self.line.user, site = self.other.name, why, "tried again soon");
                    self.line.put_off(why)
                }
                Ended::Refused(why) if why.starts_with(NO_USER) && self.has_no_user().await => {
                    let (user, site) = (&self.line.user, &self.other.name);
                    tracing::info!(
                        user,
                        site,
                        "a user is gone at both sites: what that site lacks of his mail stays here"
                    );
                    self.leaves(&mut lock(&self.other.lines));
                    return;
                }
                Ended::Refused(why) => {
                    let was_parked = self.line.is_parked();
                    let wait = self.line.refused(why.clone());
                    // Said once: there can be thousands, and each is tried again every minute.
                    if self.line.is_parked() && !was_parked {
                        let (user, site) = (&self.line.user, &self.other.name);
                        tracing::warn!(
                            target: AUDIT,
                            user,
                            site,
                            why,
                            "an account is parked: another site refuses its changes; other accounts go on. Mend what it says, and it is \
                             tried again within a minute, or at once with `roost replication retry USER`"
                        );
                    }
                    wait
                }
            };
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.line.again.notified() => {}
                // What it said then need not be so when it is back.
                _ = up.wait_for(|up| !*up) => {}
            }
        }
    }

    /// The other site takes this account in.
    fn goes_on(&self, was_parked: bool) {
        if was_parked {
            let (user, site) = (&self.line.user, &self.other.name);
            tracing::info!(target: AUDIT, user, site, "an account that was parked is replicated again");
        }
    }

    /// Whether the account was handed over, or was taken over while this node stood still: its owner sends what is left.
    fn is_anothers(&self) -> bool {
        let account = &self.line.account;
        let owner = self.sites.services.get().map(|services| services.router.owner(account.id));
        account.has_left() || matches!(owner, Some(Owner::Node(_)))
    }

    /// Gives the line up, unless there were news at that moment.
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

    /// Whether his account is nobody's here, either. Should he come back, all accounts that users have are looked at.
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
            // Until what is compared is taken in.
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
                    // Somebody may wait for it before he is answered.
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
                        // Nothing is under way, so this is how the line ends.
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

    /// Whether the other site hears that one itself.
    fn hears(&self, replica: ReplicaId) -> bool {
        let site = replica.site();
        site != self.sites.slot && self.other.hears.load(Ordering::Relaxed) & 1 << site.slot() != 0
    }

    /// Lets the other site hear of something from who did it, unless somebody waits for it to have something.
    async fn wait_for_others(&self, wait: Duration) {
        let awaited = async {
            while !self.is_awaited() {
                self.line.news.notified().await;
            }
        };
        let _ = tokio::time::timeout(wait, awaited).await;
    }

    /// A turn for a batch of so many octets of messages; `None`: what is under way is to be confirmed first.
    async fn turn(&self, octets: u64, under_way: &UnderWay) -> Option<Turn> {
        self.other.flow.turn(octets, !under_way.batches.is_empty()).await
    }

    /// What has been seen here, once nothing is missing that was done here and the other site knows: it gives that back by itself.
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
            return Err(Ended::Refused("the account answered another question".into()));
        };
        Ok(version)
    }

    /// `had`: what was seen here before the other site was asked anew.
    async fn missing(
        &self,
        there: &mut There,
        under_way: &UnderWay,
        had: Option<VersionVector>,
    ) -> Result<Missing, Ended> {
        let (site, seen, told) = (self.other.slot, there.has.seen.clone(), there.told.take());
        let asked = Ask::Missing { site, seen, told, had, under_way: under_way.sent() };
        let Told::Missing(missing) = self.ask(asked).await? else {
            return Err(Ended::Refused("the account answered another question".into()));
        };
        Ok(missing)
    }

    /// Hears what came of the batch that was sent first.
    async fn confirm_first(
        &self,
        line: &mut line_protocol::Line,
        there: &mut There,
        under_way: &mut UnderWay,
    ) -> Result<(), Ended> {
        let before = std::mem::replace(there, self.receipt(line).await?);
        let is_in = under_way.batches.pop_front().map(|batch| batch.sent.is_in(&there.has.seen));
        if is_in == Some(false) {
            // What was sent after it does not follow what was taken in, and is sent again.
            under_way.bodies.clear();
            while under_way.batches.pop_front().is_some() {
                *there = self.receipt(line).await?;
            }
        }
        let has = |there: &There| (there.has.seen.clone(), there.has.awaited.clone());
        if is_in != Some(true) && has(there) == has(&before) {
            return Err(Ended::Refused("the other site takes nothing in".into()));
        }
        // Without room there it takes operations in, and not what they are about.
        if !there.is_full {
            self.goes_on(self.line.moved(time::unix_us() / 1000));
        }
        under_way.oldest().into_iter().for_each(|oldest| self.line.lacks(oldest));
        Ok(())
    }

    /// Sends bytes that the other site waits for. False: there is nothing more to send now.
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

    /// The other site has seen all of this. Makes sure that it is the same there: should it not be, both get what either has.
    async fn check(&self, line: &mut line_protocol::Line) -> Result<There, Ended> {
        let state = compare::state(&self.line.account).await.map_err(Ended::Refused)?;
        let (state, here) = compare::digest(state).await.map_err(Ended::Refused)?;
        self.end_batch(line, self.shown(), true).await?;
        let there = self.receipt(line).await?;
        if there.digest.is_empty() || there.has.seen != *state.version() {
            // Something has changed meanwhile, or it is of the release before.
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
            "ALARM: an account is another one at the other site though both have seen the same: one of them has lost something. What \
             either has both get now. Please report this, with the logs of both sites"
        );
        let _comparing = self.other.flow.comparing().await;
        self.say(compare::send(line, &self.other.flow, *state, &there.has.seen).await?);
        self.end_batch(line, self.shown(), false).await?;
        self.receipt(line).await
    }

    /// It is rare, and can be much.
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
            return Err(Ended::Refused("the account answered another question".into()));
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

    /// Who waits for the other site to have something hears of it.
    fn note(&self, has: &Has) {
        self.line.saw(&has.seen);
        if self.is_awaited() {
            self.other.confirmed.saw(self.line.account.id, has);
        }
    }

    fn is_awaited(&self) -> bool {
        is_awaited(self.sites.modes.of(&self.line.user, self.other.mode))
    }

    /// Messages that somebody waits for the other site to have.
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
        match receipt.map_err(|_| Ended::Broken("no receipt came".into()))?? {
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

    /// What clients are shown here by now.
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

    /// Sends messages that the other site waits for, and notes which need not be looked for again.
    async fn send_bodies(
        &self,
        line: &line_protocol::Line,
        awaited: &[EntryId],
        under_way: &mut UnderWay,
    ) -> Result<Bodies, Ended> {
        let Told::Located(mut located) = self.ask(Ask::Locate(awaited.to_vec())).await? else {
            return Err(Ended::Refused("the account answered another question".into()));
        };
        let here: HashSet<EntryId> = located.iter().map(|held| held.entry).collect();
        under_way.bodies.extend(awaited.iter().filter(|entry| !here.contains(entry)));
        let mut octets = 0;
        located.retain(|held| {
            let fits = octets < BODIES_BYTES_MAX;
            octets += if fits { held.size } else { 0 };
            fits
        });
        // What somebody waits for before he is answered waits for nobody.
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

    /// Messages' files, and the beginnings of what the other site lacks; `None` for one that is gone or is not as long as it should be.
    async fn read(&self, held: Vec<Held>, under_way: &mut UnderWay) -> Result<Vec<Option<Reading>>, Ended> {
        if held.is_empty() {
            return Ok(Vec::new());
        }
        let Some(reader) = self.line.account.reader() else {
            return Err(Ended::Broken("the account was closed".into()));
        };
        // Should what came there turn out to be something else, the whole is sent the second time.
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
        let Some(services) = self.sites.services.get() else { return Err(Ended::Broken("not begun".into())) };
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
