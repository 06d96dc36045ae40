//! The shared test fixture: one account on a simulated volume, with an in-memory witness.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::{AccountId, DeliveryKey, Epoch, Flag, MailboxId, MailboxName, SiteId, Uid};
use nfs_compat::{Fs, SimFs, Space};
use parking_lot::Mutex;
use store::body::Body;
use store::paths::Home;
use store::spool::{Spool, Spooled};

use crate::api::fencing::{Fencing, Volume, WatchedVolume, Witness, WitnessError, Witnessed};
use crate::api::{AccountResponse, Append, Change, NewMessage, Refused, Reply, Request};
use crate::owner::open::OpenError;
use crate::owner::ops::auto_create::ConfiguredMailbox;
use crate::owner::replica::rollback::RollbackState;
use crate::owner::setup::{AdoptionTiming, NoPeerSites, PeerTopology};
use crate::owner::state::paging::PagingOptions;
use crate::owner::{Limits, Now, Owner, Setup};
use crate::snapshot::quota::QuotaLimits;
use crate::snapshot::{MessageView, Snapshot};

pub(super) use store::dovecot::StoreKind;

pub(super) const START_US: u64 = 1_767_225_600_000_000;

/// Stores one account's witness. Tests can make it drop requests or replies.
#[derive(Default)]
pub(super) struct FakeWitness(Mutex<FakeWitnessState>);

#[derive(Default)]
struct FakeWitnessState {
    last: Option<Witnessed>,
    holder: Option<Epoch>,
    lose_requests: u32,
    lose_replies: u32,
}

impl FakeWitness {
    pub(super) fn grant(&self, epoch: Epoch) {
        self.0.lock().holder = Some(epoch);
    }

    pub(super) fn lose_replies(&self, count: u32) {
        self.0.lock().lose_replies = count;
    }

    pub(super) fn lose_requests(&self, count: u32) {
        self.0.lock().lose_requests = count;
    }

    /// Rolls the witness back to an earlier value.
    pub(super) fn restore(&self, last: Option<Witnessed>) {
        self.0.lock().last = last;
    }

    pub(super) fn last(&self) -> Option<Witnessed> {
        self.0.lock().last
    }
}

impl Witness for FakeWitness {
    fn read(&self, _: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        Ok(self.last())
    }

    fn accept(&self, _: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError> {
        let mut kept = self.0.lock();
        if kept.lose_requests > 0 {
            kept.lose_requests -= 1;
            return Err(WitnessError::Unknown);
        }
        if kept.holder != Some(epoch) {
            return Err(WitnessError::StaleEpoch);
        }
        let place = |w: &Witnessed| (w.epoch, w.segment, w.length);
        let backwards =
            kept.last.is_some_and(|last| last.lsn > witnessed.lsn || place(&last) > place(&witnessed));
        assert!(!backwards, "a witness goes backwards: {:?} then {witnessed:?}", kept.last);
        kept.last = Some(witnessed);
        if kept.lose_replies > 0 {
            kept.lose_replies -= 1;
            return Err(WitnessError::Unknown);
        }
        Ok(())
    }

    fn note(&self, _: AccountId, _: Epoch, witnessed: Witnessed) {
        self.0.lock().last = Some(witnessed);
    }
}

/// A volume monitor that queries the simulator on every call.
pub(super) struct FakeMonitor {
    sim: SimFs,
    stalls: AtomicU64,
}

impl WatchedVolume for FakeMonitor {
    fn stalls(&self) -> u64 {
        self.stalls.load(Ordering::Relaxed)
    }

    fn space(&self) -> Option<Space> {
        self.sim.space(Path::new("/mail")).ok()
    }
}

pub(super) struct World {
    pub(super) sim: SimFs,
    /// The filesystem given to the owner: the simulator or a wrapper around it.
    pub(super) fs: Arc<dyn Fs>,
    pub(super) witness: Arc<FakeWitness>,
    pub(super) monitor: Arc<FakeMonitor>,
    pub(super) volume: Volume,
    pub(super) epoch: u32,
    pub(super) now: Now,
    pub(super) limits: Limits,
    pub(super) adoption: AdoptionTiming,
    pub(super) quota: Arc<QuotaLimits>,
    pub(super) configured: Vec<ConfiguredMailbox>,
    pub(super) site: SiteId,
    pub(super) sites: Arc<dyn PeerTopology>,
    pub(super) rollback: Arc<RollbackState>,
    /// The account's store format.
    pub(super) kind: StoreKind,
    pub(super) runs: u64,
    pub(super) storage: store::paths::StorageOptions,
    /// Paging settings. The page file is on a separate simulated disk.
    pub(super) paging: PagingOptions,
}

/// Turns an append into a request that replaces UID `number` in mailbox `from`.
pub(super) fn replace(append: Request, from: MailboxId, number: u32) -> Request {
    let Request::Change(Change::Append(append)) = append else { panic!("{append:?} brings no message") };
    Request::Change(Change::Replace { from: from.into(), uid: uid(number), append })
}

impl World {
    pub(super) fn new(volume: Volume) -> Self {
        let sim = SimFs::new(7);
        let fs: Arc<dyn Fs> = Arc::new(sim.clone());
        let monitor = Arc::new(FakeMonitor { sim: sim.clone(), stalls: AtomicU64::new(0) });
        Self {
            sim,
            fs,
            witness: Arc::default(),
            monitor,
            volume,
            epoch: 0,
            now: Now { unix_us: START_US },
            limits: Limits::default(),
            adoption: AdoptionTiming::AtOpen,
            quota: Arc::default(),
            configured: Vec::new(),
            site: SiteId::new(0).unwrap(),
            sites: Arc::new(NoPeerSites),
            rollback: Arc::new(RollbackState::confirmed()),
            kind: StoreKind::Maildir,
            runs: 0,
            storage: Default::default(),
            paging: PagingOptions::page_everything(Arc::new(SimFs::new(8)), "/pages".into()),
        }
    }

    /// Simulates a volume stall.
    pub(super) fn stall(&self) {
        self.monitor.stalls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn setup(&mut self) -> nfs_compat::Result<Setup> {
        self.epoch += 1;
        let epoch = Epoch::new(1, self.epoch);
        self.witness.grant(epoch);
        let fs = Arc::clone(&self.fs);
        let home = Home::recognise(&*fs, Path::new("/mail/ada"))?.with_storage(self.storage.clone());
        Ok(Setup {
            account: account(),
            user: "ada".to_owned(),
            site: self.site,
            sites: Arc::clone(&self.sites),
            rollback: Arc::clone(&self.rollback),
            messages: Arc::default(),
            node: 1,
            format: store::format::of_account(&fs, &home, self.kind, epoch)?,
            home,
            fs,
            fencing: Fencing {
                epoch,
                volume: self.volume,
                watched: Arc::clone(&self.monitor) as Arc<dyn WatchedVolume>,
                witness: Arc::clone(&self.witness) as Arc<dyn Witness>,
            },
            limits: self.limits.clone(),
            adoption: self.adoption,
            quota: Arc::clone(&self.quota),
            configured: self.configured.clone(),
            cache: None,
            users: Arc::new(crate::snapshot::user_history::UnchangedUsers),
            trusted_time: std::convert::identity,
            paging: Some(self.paging.clone()),
        })
    }

    pub(super) fn try_open(&mut self) -> Result<Owner, OpenError> {
        let setup = self.setup()?;
        Owner::open(setup, self.now)
    }

    pub(super) fn open(&mut self) -> Owner {
        self.try_open().unwrap()
    }

    /// Spools a message.
    pub(super) fn try_spool(&mut self, text: &str) -> nfs_compat::Result<Arc<Spooled>> {
        self.spool_octets(text.as_bytes())
    }

    pub(super) fn spool_octets(&mut self, octets: &[u8]) -> nfs_compat::Result<Arc<Spooled>> {
        self.runs += 1;
        // Use a different node number for each message, so that opening the next spool does not sweep it
        // away.
        let node = (self.runs % 250) as u8;
        let spool = Spool::open(Arc::clone(&self.fs), Path::new("/mail"), node, self.runs)
            .with_encoding(self.storage.encoding.clone());
        let mut incoming = spool.begin();
        incoming.write(octets)?;
        // A real node keeps a single message in memory. Alternate between that and a spool file.
        if self.runs.is_multiple_of(2) { incoming.complete() } else { incoming.finish() }.map(Arc::new)
    }

    pub(super) fn message(&mut self, text: &str, flags: &[&str]) -> NewMessage {
        self.try_message(text, flags).unwrap()
    }

    fn try_message(&mut self, text: &str, flags: &[&str]) -> nfs_compat::Result<NewMessage> {
        let body = self.try_spool(&wire(text))?;
        let flags = flags.iter().map(|flag| Flag::parse(flag).unwrap()).collect();
        Ok(NewMessage { body, flags, internal_date: Some(1_700_000_000) })
    }

    pub(super) fn append(&mut self, mailbox: &str, texts: &[&str]) -> Request {
        self.try_append(mailbox, texts, None).unwrap()
    }

    pub(super) fn deliver(&mut self, text: &str, key: u64) -> Request {
        self.try_append("INBOX", &[text], Some(key)).unwrap()
    }

    /// Builds an append. With a `key` it is a delivery, which creates the mailbox if needed.
    pub(super) fn try_append(
        &mut self,
        mailbox: &str,
        texts: &[&str],
        key: Option<u64>,
    ) -> nfs_compat::Result<Request> {
        let messages = texts.iter().map(|text| self.try_message(text, &[])).collect::<Result<_, _>>()?;
        let (create, delivery) = (key.is_some(), key.map(DeliveryKey));
        Ok(Request::Change(Change::Append(Append {
            mailbox: name(mailbox),
            create,
            messages,
            delivery,
            ignores_quota: false,
        })))
    }

    pub(super) fn try_run(
        &mut self,
        owner: &mut Owner,
        request: impl Into<Request>,
    ) -> Result<AccountResponse, Refused> {
        self.now.unix_us += 1_000;
        let mut answers = owner.commit(self.now, vec![request.into()]);
        assert_eq!(answers.len(), 1);
        // Evict every evictable page, so that all tests exercise paging.
        (0..2).for_each(|_| owner.image.pageable().for_each(|pages| pages.sweep(&mut Default::default())));
        answers.remove(0)
    }

    pub(super) fn run(&mut self, owner: &mut Owner, request: impl Into<Request>) -> Reply {
        self.try_run(owner, request).unwrap().reply
    }

    pub(super) fn later(&mut self, seconds: u64) {
        self.now.unix_us += seconds * 1_000_000;
    }
}

pub(super) fn account() -> AccountId {
    AccountId::derive("test", "ada", 0)
}

pub(super) fn name(text: &str) -> MailboxName {
    MailboxName::new(text).unwrap()
}

/// Returns the configuration of an automatically created mailbox.
pub(super) fn created(text: &str, special_use: Option<model::SpecialUse>) -> ConfiguredMailbox {
    ConfiguredMailbox { name: name(text), special_use, create: true, subscribe: true }
}

pub(super) fn uid(number: u32) -> Uid {
    Uid::new(number).unwrap()
}

pub(super) fn uids(numbers: &[u32]) -> Vec<Uid> {
    numbers.iter().map(|number| uid(*number)).collect()
}

pub(super) fn wire(text: &str) -> String {
    format!("Subject: {text}\n\nThis is {text}.\n")
}

pub(super) fn id_of(owner: &Owner, mailbox: &str) -> MailboxId {
    owner.snapshot().by_name(&name(mailbox)).unwrap().view.as_ref().unwrap().id
}

/// What a client sees of one message: its text and flags.
pub(super) type TextAndFlags = (String, Vec<String>);

/// The client-visible state of the account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Picture {
    pub(super) mailboxes: BTreeMap<String, Mailbox>,
    pub(super) subscriptions: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mailbox {
    pub(super) uid_validity: u32,
    pub(super) uid_next: u32,
    pub(super) messages: BTreeMap<u32, TextAndFlags>,
}

/// Reads the client-visible state of the account, and checks every message body.
pub(super) fn picture(owner: &Owner) -> Picture {
    try_picture(owner).unwrap()
}

pub(super) fn try_picture(owner: &Owner) -> Result<Picture, String> {
    let reader = owner.reader();
    picture_of(&owner.snapshot(), &|id, message| reader.open(id, message).map_err(|error| error.to_string()))
}

/// Opens a message's bytes.
type Open<'a> = &'a dyn Fn(MailboxId, &MessageView) -> Result<Body, String>;

pub(super) fn picture_of(snapshot: &Snapshot, open: Open<'_>) -> Result<Picture, String> {
    let mut picture = Picture::default();
    for (name, entry) in &snapshot.mailboxes {
        let Some(view) = &entry.view else { continue };
        let mut messages = BTreeMap::new();
        for message in view.iter() {
            let body = open(view.id, &message);
            let octets =
                body.map_err(|error| format!("{}: {error}", message.base))?.read_all(10_000).unwrap();
            let text = String::from_utf8(octets).map_err(|error| error.to_string())?;
            let subject =
                text.lines().next().and_then(|line| line.strip_prefix("Subject: ")).unwrap_or_default();
            let subject = subject.to_owned();
            if text != wire(&subject).replace('\n', "\r\n") || text.len() as u64 != message.wire_size {
                return Err(format!("{}: {text:?}", message.base));
            }
            let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter());
            let mut flags: Vec<_> = message.flags.iter().map(|flag| flag.as_str().to_owned()).collect();
            flags.extend(keywords.map(|keyword| keyword.as_str().to_owned()));
            messages.insert(message.uid.get(), (subject, flags));
        }
        assert_eq!(view.len() as usize, messages.len());
        assert_eq!(view.size_bytes, view.iter().map(|message| message.wire_size).sum::<u64>());
        let unseen =
            messages.values().filter(|(_, flags)| !flags.iter().any(|flag| flag == "\\Seen")).count();
        assert_eq!(view.unseen as usize, unseen);
        let mailbox =
            Mailbox { uid_validity: view.uid_validity.get(), uid_next: view.uid_next.get(), messages };
        picture.mailboxes.insert(name.as_str().to_owned(), mailbox);
    }
    picture.subscriptions = snapshot.subscriptions.iter().map(|name| name.as_str().to_owned()).collect();
    Ok(picture)
}

impl Picture {
    /// Texts in a mailbox, by UID.
    pub(super) fn texts(&self, mailbox: &str) -> Vec<(u32, &str)> {
        let mailbox = &self.mailboxes[mailbox];
        mailbox.messages.iter().map(|(uid, (text, _))| (*uid, text.as_str())).collect()
    }

    pub(super) fn flags(&self, mailbox: &str, uid: u32) -> Vec<&str> {
        self.mailboxes[mailbox].messages[&uid].1.iter().map(String::as_str).collect()
    }
}

/// Runs a full verification and returns its result.
pub(super) fn verified(owner: &mut Owner, now: Now) -> crate::owner::admin::verify::Verified {
    let mut check = owner.verify(now);
    while check.read(10) {}
    check.finish(&owner.snapshot())
}
