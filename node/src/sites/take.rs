//! Takes in the news that other sites send.
//!
//! Invariants
//! - A site is believed about what happened there, and about what it says others did (R-JR3); about no account that is not
//!   among this site's users.
//! - On a volume that is full to where local deliveries are refused no message is written. What is known of it is taken in all the same,
//!   with all that follows: a removal makes room. Its bytes are refused, and come when there is some.
//! - The messages of a batch that have to be files are synced together at its end: one after the other, each would wait for the
//!   disk by itself.
//! - Batches count in the order in which they came, and are answered in it.
//! - What came whole before a line broke off counts; of a long message that did not the part stays, and the next line goes on with it.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use account::Request;
use account::door::Reply;
use account::exchange::{Ask, Told};
use account::join::Received;
use account::snapshot::{Shown, Snapshot};
use auth::UserRecord;
use bytes::Bytes;
use config::SiteRole;
use futures::future::{try_join_all, try_join4};
use locking::Standing;
use model::state::Parts;
use model::state::ranges::Summary;
use model::{EntryId, ModSeq, Op, Record, SiteId};
use replication::begun::Way;
use replication::wire;
use rpc::PeerIdentity;
use rpc::replication::{
    Arriving, Greeting, Handler, Joined, Opening, PIECE_BYTES_MAX, Parcel, Parcels, Receipt, Receipts,
};
use store::spool::{Incoming, Spooled};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use super::flow::Class;
use super::policy::NOT_TAKEN;
use super::{Other, PAUSED, Sites, compare, lock};
use crate::asking::Services;
use crate::registry::Account;
use crate::router::Place;
use crate::time;
use crate::users::account_id;

/// An account that nobody owns has an owner within, or the other site tries again.
const PLACE_WAIT: Duration = Duration::from_secs(5);
/// A site that is told why nothing more is taken in hears it, and hangs up, within.
const LAST_WORDS: Duration = Duration::from_secs(10);

/// Said to a site whose messages find no room. The rest has been taken in.
pub(super) const FULL: &str = "the mail volume is full: messages are taken when there is room";
/// A site that is told this looks whether it has the user itself.
pub(super) const NO_USER: &str = "there is no user";
const UNASKED: &str = "the account answered another question";
const ELSEWHERE: &str = "another line goes on with this message";

/// Threads that make the messages of one batch stable.
const SHARES: usize = 16;

/// Memory for messages whose batch does not count yet, of all accounts: so many pieces of [`MEMORY_PIECE`].
static MEMORY: Semaphore = Semaphore::const_new(32 << 10);
const MEMORY_PIECE: u64 = 4 << 10;
/// Files that wait to be synced together, of all accounts. Each is open, of which a process may have so many.
static FILES: Semaphore = Semaphore::const_new(FILES_MAX);
const FILES_MAX: usize = 1024;

/// The door for other sites. It is there before the node can serve.
#[derive(Default)]
pub struct Door(OnceLock<Taking>);

/// A node that takes news in.
pub struct Taking {
    pub sites: Weak<Sites>,
    pub services: Arc<Services>,
    /// Of other nodes of this site.
    pub address_of: Box<dyn Fn(u8) -> Option<String> + Send + Sync>,
}

impl Door {
    /// From now on what comes is taken in.
    pub fn open(&self, taking: Taking) {
        // A door that is open stays as it is.
        let _ = self.0.set(taking);
    }
}

impl Handler for Door {
    fn greet(&self, from: PeerIdentity, greeting: Greeting) -> Result<Greeting, String> {
        let sites = self.0.get().and_then(|taking| taking.sites.upgrade()).ok_or("this node is starting")?;
        let known = sites.others.iter().find(|other| other.name == from.site);
        let known =
            known.ok_or_else(|| format!("site {} is not among [[replication.site]] here", from.site))?;
        known.recognise(&greeting)?;
        if known.is_paused() {
            return Err(format!("site {} has paused it", sites.own.site));
        }
        if !*known.up.borrow() {
            known.called.notify_one();
        }
        Ok(sites.greeting())
    }

    async fn receive(&self, from: PeerIdentity, opening: Opening, mut arriving: Arriving) {
        let Some(taking) = self.0.get() else { return };
        let ended = match taking.admit(&from, &opening).await {
            Ok(taking_in) => {
                let ended = taking_in.run(&opening.seen, &mut arriving.parcels, &arriving.receipts).await;
                let TakingIn { sites, .. } = &taking_in;
                lock(&sites.begun).leave(taking_in.way(), sites.now_ms());
                ended
            }
            Err(receipt) => Err(receipt),
        };
        if let Err(receipt) = ended {
            let _ = arriving.receipts.answer(receipt).await;
            // Whoever is in the middle of sending would hear that the line is closed, and not why.
            let hangs_up = async { while arriving.parcels.next().await.is_some() {} };
            let _ = tokio::time::timeout(LAST_WORDS, hangs_up).await;
        }
    }
}

impl Taking {
    /// The account, if it is this node's, and the site that sends.
    async fn admit(&self, from: &PeerIdentity, opening: &Opening) -> Result<TakingIn<'_>, Receipt> {
        let refused = |why: String| Receipt::Unavailable(why);
        let sites = self.sites.upgrade().ok_or_else(|| Receipt::NotYet("this node is stopping".into()))?;
        let other = sites.others.iter().find(|other| other.name == from.site);
        let other = other.ok_or_else(|| refused(format!("site {} is not known here", from.site)))?;
        if other.is_paused() {
            return Err(refused(PAUSED.into()));
        }
        if other.slot.slot() != opening.slot {
            return Err(refused(format!("site {} has another slot here", from.site)));
        }
        if !other.policy.takes(&opening.user) {
            return Err(refused(NOT_TAKEN.into()));
        }
        let record = self.record(&opening.user).await.map_err(refused)?;
        let id = account_id(&record.account);
        if !opening.account.is_empty() && opening.account != id.as_bytes()[..] {
            let why = format!(
                "{} has another account here: write the same userdb_account for him at both sites, or none",
                opening.user
            );
            return Err(refused(why));
        }
        self.services.departures.settled(id.bucket()).await;
        match self.services.router.place(id, time::now() + PLACE_WAIT).await {
            Ok(Place::Here) => {}
            Ok(Place::Node(node)) => {
                let address = (self.address_of)(node);
                let address = address.ok_or_else(|| refused(format!("node {node} has no address")))?;
                return Err(Receipt::Elsewhere { node, address });
            }
            Err(why) => return Err(Receipt::NotYet(why.to_string())),
        }
        let passes = || self.services.is_on_its_way(id) || self.services.router.standing() != Standing::Held;
        let account = self.services.open_replica(&record).await;
        let account = account.map_err(|why| if passes() { Receipt::NotYet(why) } else { refused(why) })?;
        let from = Arc::clone(other);
        Ok(TakingIn { taking: self, sites, account, from })
    }

    async fn record(&self, user: &str) -> Result<UserRecord, String> {
        let found = self.services.auth.lookup(user).await.map_err(|error| error.to_string())?;
        found.ok_or_else(|| format!("{NO_USER} {user} here: both sites need the same users"))
    }
}

/// News of one account that come in.
struct TakingIn<'a> {
    taking: &'a Taking,
    sites: Arc<Sites>,
    account: Arc<Account>,
    from: Arc<Other>,
}

/// What a batch has brought so far.
#[derive(Default)]
struct Batch {
    received: Vec<(Record, Option<Written>)>,
    bodies: Vec<(EntryId, Written)>,
    state: Option<Box<Parts>>,
    /// What questions are answered from.
    summary: Option<Arc<Summary>>,
    /// What the other site's clients were shown by then.
    shown: Option<Shown>,
    /// Messages that the receipt is to tell of.
    waited: Vec<EntryId>,
    /// It is to say what the account comes to.
    checks: bool,
    /// What the next pieces belong to.
    open: Option<Open>,
    /// There was no room for bytes that were asked for.
    is_refused: bool,
    /// The line broke off in it.
    is_last: bool,
}

/// Those of a batch, written and not synced.
struct Files {
    written: Vec<Arc<Spooled>>,
    _open: SemaphorePermit<'static>,
}

/// A message of which all octets have come, and its place in memory if it has one.
type Written = (Arc<Spooled>, Option<SemaphorePermit<'static>>);

/// Something of which not all octets have come.
enum Open {
    Message { of: Of, octets: u64, left: u64, part: Part },
    State { octets: Vec<u8>, left: u64, is_whole: bool },
}

/// What a message comes with.
enum Of {
    Operation(Box<Record>),
    Awaited(EntryId),
}

/// What has come of a message.
enum Part {
    Here(Box<Incoming>),
    /// More is waited for, by whoever brings it ([`replication::Begun`]).
    Lent(EntryId),
    /// There is no room for it.
    Dropped,
}

impl TakingIn<'_> {
    /// While one batch is made to count the next is synced, the one after that is written, and another comes in.
    async fn run(&self, there: &[u8], parcels: &mut Parcels, receipts: &Receipts) -> Result<(), Receipt> {
        let nothing = Ask::Join { from: self.from.slot, received: Vec::new(), shown: None };
        let mut joined = self.ask(nothing).await?;
        self.remind(there, &joined);
        let begun = lock(&self.sites.begun).of(self.way());
        joined.begun = begun.into_iter().map(|(entry, octets)| (*entry.as_bytes(), octets)).collect();
        if !receipts.answer(Receipt::Joined(joined)).await {
            return Ok(());
        }
        let (whole, mut unwritten) = mpsc::channel(1);
        let (written, mut unsynced) = mpsc::channel(1);
        let (synced, mut stable) = mpsc::channel(2);
        let read = async move {
            while let Some(batch) = self.read(parcels, receipts).await? {
                let is_last = batch.is_last;
                if whole.send(batch).await.is_err() || is_last {
                    break;
                }
            }
            Ok(())
        };
        // When nobody listens any more, nothing more is read either.
        let write = async move {
            while let Some(mut batch) = unwritten.recv().await {
                // Files that are open wait for the disk alone: an owner that is slow to count keeps them from no other account.
                let Ok(place) = synced.clone().reserve_owned().await else { break };
                let files = self.write_files(&mut batch).await.map_err(Receipt::Unavailable)?;
                if written.send((batch, files, place)).await.is_err() {
                    break;
                }
            }
            Ok(())
        };
        let sync = async move {
            while let Some((batch, files, place)) = unsynced.recv().await {
                self.make_stable(files).await.map_err(Receipt::Unavailable)?;
                place.send(batch);
            }
            Ok(())
        };
        let count = async move {
            while let Some(batch) = stable.recv().await {
                if !receipts.answer(Receipt::Joined(self.count(batch).await?)).await {
                    break;
                }
            }
            Ok(())
        };
        try_join4(read, write, sync, count).await.map(|_| ())
    }

    /// A site that was put back to a backup has forgotten what it did itself, and more, and gets it from here.
    fn remind(&self, there: &[u8], joined: &Joined) {
        let (Ok(there), Ok(here)) = (wire::decode_version(there), wire::decode_version(&joined.seen)) else {
            return;
        };
        if here.covers_all(&there) {
            self.from.guards.pass(&self.account, &self.from.name);
        }
        if !there.covers_all(&here) {
            self.sites.news(&self.account);
        }
    }

    fn takes_bodies(&self) -> bool {
        self.from.policy.may(SiteRole::Bodies)
    }

    /// What the site may not tell of is not taken in, nor what follows: it comes again, when the site that did it has told of it.
    async fn check(&self, batch: &mut Batch) -> Result<(), Receipt> {
        let policy = &self.from.policy;
        if policy.is_open() {
            return Ok(());
        }
        let (Told::Joined { version, .. }, _) = self.exchange(Ask::Seen).await? else {
            return Err(Receipt::Unavailable(UNASKED.into()));
        };
        let refusal_of = |(record, _): &(Record, _)| {
            if version.covers(record.dot) { None } else { policy.refusal(record.dot.rid().site()) }
        };
        let refused = batch.received.iter().enumerate().find_map(|(at, one)| Some((at, refusal_of(one)?)));
        match refused {
            Some((0, refusal)) => return Err(refusal),
            Some((at, _)) => batch.received.truncate(at),
            None => {}
        }
        let lacks = |site: &SiteId| {
            batch.state.as_ref().is_some_and(|state| version.lacks_some_of(*site, state.version()))
        };
        // A state can change what both have seen, too.
        let theirs = batch.state.as_ref().map(|_| self.from.slot);
        let lacking = theirs.into_iter().chain((0..).map_while(SiteId::new).filter(lacks));
        lacking.filter_map(|site| policy.refusal(site)).next().map_or(Ok(()), Err)
    }

    fn way(&self) -> Way {
        (self.from.slot, self.account.id)
    }

    /// The next batch; `None` when the other side has hung up.
    async fn read(&self, parcels: &mut Parcels, receipts: &Receipts) -> Result<Option<Batch>, Receipt> {
        let mut batch = Batch::default();
        while let Some(parcel) = self.next(&mut batch, parcels).await? {
            if let Parcel::BatchEnd { shown, waited, checks } = parcel {
                batch.checks = checks;
                batch.shown = shown.map(shown_there).transpose().map_err(Receipt::Unavailable)?;
                batch.waited = waited.into_iter().map(EntryId::from_bytes).collect();
                return Ok(Some(batch));
            }
            if let Parcel::Question(question) = parcel {
                let answer = self.answer(&mut batch, question).await.map_err(Receipt::Unavailable)?;
                if !receipts.answer(Receipt::Answer(answer)).await {
                    break;
                }
                continue;
            }
            if let Parcel::Wanted(wanted) = parcel {
                if !self.show(wanted, receipts).await.map_err(Receipt::Unavailable)? {
                    break;
                }
                continue;
            }
            self.take(&mut batch, parcel).await.map_err(Receipt::Unavailable)?;
        }
        batch.is_last = true;
        let is_empty = batch.received.is_empty() && batch.bodies.is_empty() && batch.state.is_none();
        Ok((!is_empty).then_some(batch))
    }

    /// The next parcel. As long as it does not come, the line may be dead: what has come of a long message is left to whoever brings
    /// the rest.
    async fn next(&self, batch: &mut Batch, parcels: &mut Parcels) -> Result<Option<Parcel>, Receipt> {
        let Some(Open::Message { of, octets, left, part }) = &mut batch.open else {
            return Ok(parcels.next().await);
        };
        if let (Part::Here(incoming), Some(entry)) = (&*part, of.entry())
            && incoming.is_on_volume()
            && let Part::Here(incoming) = std::mem::replace(part, Part::Lent(entry))
        {
            let came = incoming.size();
            lock(&self.sites.begun).lend(self.way(), entry, incoming, came);
        }
        let parcel = parcels.next().await;
        if let (Part::Lent(entry), Some(_)) = (&*part, &parcel) {
            let incoming = lock(&self.sites.begun).take(self.way(), *entry, *octets - *left);
            *part = Part::Here(incoming.ok_or_else(|| Receipt::NotYet(ELSEWHERE.into()))?);
        }
        Ok(parcel)
    }

    /// All questions of a batch are answered from what the account was at the first.
    async fn answer(&self, batch: &mut Batch, question: Bytes) -> Result<Bytes, String> {
        let summary = match &batch.summary {
            Some(summary) => Arc::clone(summary),
            None => Arc::clone(batch.summary.insert(compare::summary(&self.account).await?)),
        };
        compare::answer(summary, question).await
    }

    /// What is here in some ranges, for who wants to look. False: nobody listens any more.
    async fn show(&self, wanted: Bytes, receipts: &Receipts) -> Result<bool, String> {
        if !self.from.policy.gives(&self.account.user) {
            return Err("nothing is shown there of this account (replication.site.users, direction)".into());
        }
        let mut shown = compare::show(&self.account, wanted).await?;
        while !shown.is_empty() {
            let piece = shown.split_to(shown.len().min(PIECE_BYTES_MAX));
            self.from.flow.pass(Class::Compare, piece.len()).await;
            self.from.numbers.sent(Class::Compare, piece.len() as u64);
            if !receipts.answer(Receipt::Answer(piece)).await {
                return Ok(false);
            }
        }
        Ok(receipts.answer(Receipt::Answer(Bytes::new())).await)
    }

    async fn take(&self, batch: &mut Batch, parcel: Parcel) -> Result<(), String> {
        match parcel {
            Parcel::Operation { record, octets, offset } => {
                let record = Box::new(wire::decode_record(&record).map_err(|error| error.to_string())?);
                match octets {
                    Some(octets) => batch.open = Some(self.begin(Of::Operation(record), octets, offset)?),
                    None => batch.received.push((*record, None)),
                }
            }
            Parcel::Body { entry, octets, offset } => {
                let of = Of::Awaited(EntryId::from_bytes(entry));
                batch.open = Some(self.begin(of, octets, offset)?);
            }
            Parcel::State { octets } | Parcel::Parts { octets } if octets > compare::STATE_BYTES_MAX => {
                return Err(format!("an account of {octets} bytes is not taken over"));
            }
            Parcel::State { octets: left } => {
                batch.open = Some(Open::State { octets: Vec::new(), left, is_whole: true });
            }
            Parcel::Parts { octets: left } => {
                batch.open = Some(Open::State { octets: Vec::new(), left, is_whole: false });
            }
            Parcel::Piece(octets) => self.go_on(batch, octets).await?,
            Parcel::BatchEnd { .. } | Parcel::Question(_) | Parcel::Wanted(_) => {}
        }
        // An empty message has no pieces.
        if batch.open.as_ref().is_some_and(Open::is_whole) {
            self.finish(batch).await?;
        }
        Ok(())
    }

    /// A message comes, without what the other side was told to be here.
    fn begin(&self, of: Of, octets: u64, offset: u64) -> Result<Open, String> {
        let left = octets.checked_sub(offset).ok_or("a message begins behind its end")?;
        let begun = of.entry().and_then(|entry| lock(&self.sites.begun).take(self.way(), entry, offset));
        let part = match begun {
            _ if self.taking.services.registry.is_full() || !self.takes_bodies() => Part::Dropped,
            Some(incoming) => Part::Here(incoming),
            None if offset == 0 => Part::Here(Box::new(self.taking.services.spool.begin())),
            None => return Err("the beginning of a message is gone: it comes again".into()),
        };
        Ok(Open::Message { of, octets, left, part })
    }

    async fn go_on(&self, batch: &mut Batch, piece: Bytes) -> Result<(), String> {
        let open = batch.open.take().ok_or("a piece of nothing came")?;
        let length = piece.len() as u64;
        let rest = |left: u64| left.checked_sub(length).ok_or("more octets came than were said");
        batch.open = Some(match open {
            Open::Message { of, octets, left, part } => {
                let left_then = rest(left)?;
                Open::Message {
                    of,
                    octets,
                    left: left_then,
                    part: self.write(part, octets - left, piece).await?,
                }
            }
            Open::State { mut octets, left, is_whole } => {
                octets.extend_from_slice(&piece);
                Open::State { octets, left: rest(left)?, is_whole }
            }
        });
        Ok(())
    }

    /// `after`: so many octets of the message. What came before, on a line that broke off, is not written again.
    async fn write(&self, part: Part, after: u64, mut piece: Bytes) -> Result<Part, String> {
        let Part::Here(mut incoming) = part else { return Ok(part) };
        let known = incoming.size().saturating_sub(after).min(piece.len() as u64);
        let piece = piece.split_off(usize::try_from(known).unwrap_or(usize::MAX));
        if !incoming.would_block(piece.len()) {
            incoming.write(&piece).map_err(|error| error.to_string())?;
            return Ok(Part::Here(incoming));
        }
        if self.taking.services.registry.is_full() {
            return Ok(Part::Dropped);
        }
        self.on_volume(move || incoming.write(&piece).map(|()| Part::Here(incoming))).await
    }

    async fn finish(&self, batch: &mut Batch) -> Result<(), String> {
        match batch.open.take() {
            Some(Open::Message { of, part, .. }) => {
                let written = match part {
                    Part::Here(incoming) => Some(self.written(*incoming).await?),
                    Part::Lent(_) | Part::Dropped => None,
                };
                match (of, written) {
                    (Of::Operation(record), written) => batch.received.push((*record, written)),
                    (Of::Awaited(entry), Some(written)) => batch.bodies.push((entry, written)),
                    (Of::Awaited(_), None) => batch.is_refused = true,
                }
            }
            Some(Open::State { octets, is_whole, .. }) => {
                batch.state = Some(compare::read(octets, is_whole).await?);
            }
            None => {}
        }
        Ok(())
    }

    /// A message of which all octets have come. Without room in memory it is synced at once.
    async fn written(&self, incoming: Incoming) -> Result<Written, String> {
        let pieces = u32::try_from(incoming.size() / MEMORY_PIECE + 1).unwrap_or(u32::MAX);
        match MEMORY.try_acquire_many(pieces) {
            Ok(permit) if !incoming.is_on_volume() => {
                Ok((Arc::new(incoming.complete().map_err(|error| error.to_string())?), Some(permit)))
            }
            _ => Ok((Arc::new(self.on_volume(move || incoming.finish()).await?), None)),
        }
    }

    /// Makes its messages files, if the store links those. All are written before the first is synced: then the disk does most of them
    /// together.
    async fn write_files(&self, batch: &mut Batch) -> Result<Option<Files>, String> {
        if !self.account.links() {
            return Ok(None);
        }
        let new = batch.received.iter().filter_map(|(_, written)| written.as_ref());
        let files = new.chain(batch.bodies.iter().map(|(_, written)| written));
        let files: Vec<_> = files.map(|(message, _)| Arc::clone(message)).collect();
        let open = u32::try_from(files.len().min(FILES_MAX)).unwrap_or(u32::MAX);
        let open = FILES.acquire_many(open).await.map_err(|error| error.to_string())?;
        let write = |message: Arc<Spooled>| message.write().map(|()| message);
        let written = self.each(files, write).await?;
        // Their octets are in memory no more.
        let new = batch.received.iter_mut().filter_map(|(_, written)| written.as_mut());
        new.chain(batch.bodies.iter_mut().map(|(_, written)| written)).for_each(|(_, room)| *room = None);
        Ok(Some(Files { written, _open: open }))
    }

    async fn make_stable(&self, files: Option<Files>) -> Result<(), String> {
        let Some(Files { written, _open }) = files else { return Ok(()) };
        self.each(written, |message| message.stable().map(drop)).await?;
        Ok(())
    }

    /// Does something with each, a share of them on each thread.
    async fn each<T: Send + 'static, U: Send + 'static>(
        &self,
        all: Vec<T>,
        act: impl Fn(T) -> nfs_compat::Result<U> + Copy + Send + 'static,
    ) -> Result<Vec<U>, String> {
        let share = all.len().div_ceil(SHARES).max(1);
        let (mut all, mut shares) = (all.into_iter(), Vec::new());
        while all.len() > 0 {
            let some: Vec<T> = all.by_ref().take(share).collect();
            shares.push(
                self.on_volume(move || some.into_iter().map(act).collect::<nfs_compat::Result<Vec<U>>>()),
            );
        }
        Ok(try_join_all(shares).await?.into_iter().flatten().collect())
    }

    async fn on_volume<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let done = self.taking.services.threads.run_for_site(work).await;
        done.map_err(|why| why.to_string())?.map_err(|error| error.to_string())
    }

    async fn exchange(&self, ask: Ask) -> Result<(Told, Arc<Snapshot>), Receipt> {
        let done = self.account.ask(Request::Exchange(ask)).await.map_err(|error| {
            let why = error.to_string();
            if error.passes() { Receipt::NotYet(why) } else { Receipt::Unavailable(why) }
        })?;
        let Reply::Exchanged(told) = done.reply else {
            return Err(Receipt::Unavailable(UNASKED.into()));
        };
        Ok((told, done.snapshot))
    }

    async fn ask(&self, ask: Ask) -> Result<Joined, Receipt> {
        let (Told::Joined { version, awaited }, snapshot) = self.exchange(ask).await? else {
            return Err(Receipt::Unavailable(UNASKED.into()));
        };
        let shown = snapshot.shown.as_ref().filter(|shown| shown.seen == version);
        let told = shown.map(|shown| shown.modseq.0);
        let seen = wire::encode_version(&version).map_err(|error| Receipt::Unavailable(error.to_string()))?;
        let awaited = awaited.iter().map(|entry| *entry.as_bytes()).collect();
        let (full, bodiless) = (self.taking.services.registry.is_full(), !self.takes_bodies());
        Ok(Joined { seen: seen.into(), awaited, told, full, bodiless, ..Joined::default() })
    }

    /// What the account comes to that has seen this; empty if it has seen more by now.
    async fn digest(&self, seen: &[u8]) -> Result<Bytes, String> {
        let (state, digest) = compare::digest(compare::state(&self.account).await?).await?;
        let is_that = wire::decode_version(seen).is_ok_and(|seen| seen == *state.version());
        Ok(if is_that { digest } else { Bytes::new() })
    }

    /// Which of these messages are here with their bytes.
    async fn whole(&self, waited: Vec<EntryId>) -> Result<Vec<[u8; 16]>, Receipt> {
        if waited.is_empty() {
            return Ok(Vec::new());
        }
        let (Told::Located(held), _) = self.exchange(Ask::Locate(waited)).await? else {
            return Err(Receipt::Unavailable(UNASKED.into()));
        };
        Ok(held.iter().map(|held| *held.entry.as_bytes()).collect())
    }

    /// Makes a batch count.
    async fn count(&self, mut batch: Batch) -> Result<Joined, Receipt> {
        if self.from.is_paused() {
            return Err(Receipt::Unavailable(PAUSED.into()));
        }
        self.check(&mut batch).await?;
        let Batch { received, bodies, state, shown, waited, checks, is_refused, .. } = batch;
        let mut permits = Vec::new();
        let mut message = |(message, permit)| {
            permits.push(permit);
            message
        };
        let received: Vec<_> = received
            .into_iter()
            .map(|(record, written)| Received { record, body: written.map(&mut message) })
            .collect();
        let bodies: Vec<_> = bodies.into_iter().map(|(entry, written)| (entry, message(written))).collect();
        let tells_of_bytes =
            |one: &Received| matches!(&one.record.op, Op::Filled { entries } if !entries.is_empty());
        let may_lack_bytes = received.iter().any(tells_of_bytes);
        let mut requests = Vec::new();
        requests.extend(state.map(Ask::Merge));
        if !bodies.is_empty() {
            requests.push(Ask::Fill(bodies));
        }
        if !received.is_empty() || shown.is_some() || requests.is_empty() {
            requests.push(Ask::Join { from: self.from.slot, received, shown });
        }
        let mut joined = Joined::default();
        for request in requests {
            let is_state = matches!(request, Ask::Merge(_));
            joined = self.ask(request).await?;
            if is_state {
                self.from.guards.pass(&self.account, &self.from.name);
                // It may have lacked something that only this site has.
                self.from.checks.want(self.account.id);
            }
        }
        if may_lack_bytes && let Some(sites) = self.taking.sites.upgrade() {
            sites.may_lack_bytes(&self.from, &self.account);
        }
        if is_refused {
            return Err(Receipt::Unavailable(FULL.into()));
        }
        joined.whole = self.whole(waited).await?;
        if checks {
            joined.digest = self.digest(&joined.seen).await.map_err(Receipt::Unavailable)?;
        }
        Ok(joined)
    }
}

fn shown_there(shown: rpc::replication::Shown) -> Result<Shown, String> {
    let seen = wire::decode_version(&shown.seen).map_err(|error| error.to_string())?;
    Ok(Shown { modseq: ModSeq(shown.told), seen })
}

impl Open {
    fn is_whole(&self) -> bool {
        match self {
            Self::Message { left, .. } | Self::State { left, .. } => *left == 0,
        }
    }
}

impl Of {
    fn entry(&self) -> Option<EntryId> {
        match self {
            Self::Operation(record) => record.op.added().map(|append| append.entry),
            Self::Awaited(entry) => Some(*entry),
        }
    }
}
