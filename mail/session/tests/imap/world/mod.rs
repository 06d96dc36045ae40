//! Test driver with IMAP clients and an in-memory account that replies immediately. As on a real node, other
//! sessions see a change before the requesting session gets its reply.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use account::Fields;
use account::api::{self, Change, FlagEdit, MailboxRef, Refused, Reply, Request};
use account::reader::query::Query;
use account::snapshot::metadata::MetadataKey;
use account::snapshot::quota::QuotaLimits;
use account::snapshot::{MailboxEntry, MessageView, Snapshot};
use bytes::Bytes;
use codec::imap::MailboxNaming;
use message::collation::Accents;
use message::search::Needle;
use model::{
    AccountId, ContentId, EntryId, Flag, Keyword, MailboxId, MailboxName, MessageId, ModSeq, SiteId,
    SystemFlags, Uid, UidValidity,
};
use nfs_compat::DiskFs;
use session::imap::{Imap, Options};
use session::{
    BackendReply, BackendRequest, CloseReason, Connection, Description, HandOver, Input, LoggedIn, Output,
    Read, ReadFailed, Session, SharedRequest, SharedRole, SpoolRequest, Ticket, Timeouts,
};
use store::spool::{Incoming, Spool, Spooled};

mod access;
mod auth;
mod mailbox;
mod read;
mod shared;
pub(crate) use mailbox::Mailbox;

pub(crate) struct World {
    pub(crate) now: Instant,
    /// The instant that corresponds to [`NOW_UNIX_S`].
    started: Instant,
    pub(crate) boxes: BTreeMap<MailboxName, Mailbox>,
    pub(crate) subscriptions: BTreeSet<MailboxName>,
    metadata: BTreeMap<(Option<MailboxId>, MetadataKey), Arc<[u8]>>,
    pub(crate) access: access::Lists,
    /// Whether the shared namespace is enabled.
    pub(crate) shares: bool,
    pub(crate) others: shared::OtherAccounts,
    pub(crate) quota: Arc<QuotaLimits>,
    pub(crate) clients: Vec<Client>,
    /// The next account request fails with this error.
    pub(crate) refuse: Option<Refused>,
    /// Messages whose files are missing (`gone`) or truncated (`short`).
    pub(crate) gone: BTreeSet<Uid>,
    pub(crate) short: BTreeSet<Uid>,
    pub(crate) headers_uncached: bool,
    /// How many messages one reply describes.
    pub(crate) descriptions_max: usize,
    pub(crate) read_duration: Duration,
    /// External deliveries that the next scan finds.
    pub(crate) unobserved: Vec<(MailboxName, Vec<u8>)>,
    pub(crate) spool_full: bool,
    spooled: Vec<Weak<Spooled>>,
    /// Peak bytes of spooled messages in memory.
    pub(crate) in_memory_max: usize,
    /// Whether to move sessions at every opportunity. `moved` counts the moves.
    pub(crate) moves: bool,
    pub(crate) moved: usize,
    /// If true, clients read their output only when the test drains it.
    pub(crate) slow: bool,
    pub(crate) requests: Vec<&'static str>,
    /// Pending handovers, for the test to reply to.
    pub(crate) handed_over: Vec<(Ticket, HandOver)>,
    bodies: HashMap<EntryId, Vec<u8>>,
    clock: u64,
    pub(crate) site: Option<SiteId>,
    pub(crate) names: MailboxNaming,
    /// Maps another site's mod-sequences to local ones.
    pub(crate) translations: BTreeMap<u64, u64>,
    spool: Spool,
    directory: tempfile::TempDir,
    next_id: u64,
}

pub(crate) struct Client {
    pub(crate) session: Imap,
    pub(crate) received: Vec<u8>,
    pub(crate) closed: Option<CloseReason>,
    /// Bytes sent since the last `Drained`.
    pub(crate) in_flight: usize,
    incoming: HashMap<Ticket, Incoming>,
    failed: BTreeSet<Ticket>,
}

/// 2026-01-02 03:04:05 UTC.
pub(crate) const NOW_UNIX_S: i64 = 1_767_323_045;

pub(crate) fn connection() -> Connection {
    Connection {
        remote: std::net::IpAddr::from([192, 0, 2, 1]),
        tls: true,
        tls_available: true,
        plaintext_without_tls: false,
        may_forward: false,
        may_compress: false,
        may_unauthenticate: false,
        hidden_capabilities: Default::default(),
        mechanisms_plain: Arc::new([]),
        mechanisms_tls: Arc::new(["PLAIN".to_owned(), "SCRAM-SHA-256".to_owned()]),
        host: "mx.example.org".into(),
        greeting: None,
    }
}

pub(crate) fn options() -> Options {
    let timeouts = Timeouts { before_login: Duration::from_secs(60), idle: Duration::from_secs(1800) };
    Options {
        timeouts,
        append_bytes_max: 1 << 20,
        line_bytes_max: 64 << 10,
        literal_bytes_max: 64 << 10,
        login_failures_max: 10,
        anyone: session::imap::AnyoneReach::OwnDomain,
        site: None,
        names: MailboxNaming::default(),
        sharing: None,
        reads_only: false,
        sieve_url: None,
        thread_rule: Default::default(),
        workarounds: Default::default(),
        run_long: |work| work(),
    }
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    /// An account with an empty INBOX.
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::open(Arc::new(DiskFs::new()), directory.path(), 1, 1);
        #[expect(clippy::disallowed_methods, reason = "the world's clock has to begin somewhere")]
        let now = Instant::now();
        let mut world = Self {
            now,
            started: now,
            boxes: BTreeMap::new(),
            subscriptions: BTreeSet::new(),
            metadata: BTreeMap::new(),
            access: BTreeMap::new(),
            shares: false,
            others: shared::OtherAccounts::default(),
            quota: Arc::default(),
            clients: Vec::new(),
            refuse: None,
            gone: BTreeSet::new(),
            short: BTreeSet::new(),
            headers_uncached: false,
            descriptions_max: usize::MAX,
            read_duration: Duration::ZERO,
            unobserved: Vec::new(),
            spool_full: false,
            spooled: Vec::new(),
            in_memory_max: 0,
            moves: crate::sessions_move(),
            moved: 0,
            slow: false,
            requests: Vec::new(),
            handed_over: Vec::new(),
            bodies: HashMap::new(),
            clock: 1000,
            site: None,
            names: MailboxNaming::default(),
            translations: BTreeMap::new(),
            spool,
            directory,
            next_id: 0,
        };
        world.create("INBOX");
        world
    }

    fn options(&self) -> Options {
        let sharing = if self.shares { shared::sharing() } else { None };
        Options { site: self.site, names: self.names, sharing, ..options() }
    }

    pub(crate) fn connect(&mut self, connection: Connection) -> usize {
        let session = Imap::new(connection, self.options(), self.now, NOW_UNIX_S);
        self.add_client(session)
    }

    fn add_client(&mut self, session: Imap) -> usize {
        self.clients.push(Client {
            session,
            received: Vec::new(),
            closed: None,
            in_flight: 0,
            incoming: HashMap::new(),
            failed: BTreeSet::new(),
        });
        let client = self.clients.len() - 1;
        self.run(client);
        client
    }

    /// Adds a client that authenticated on another node.
    pub(crate) fn admit(&mut self, tag: &str) -> usize {
        let snapshot = self.snapshot();
        let logged_in = LoggedIn { user: "ada@example.org".to_owned(), snapshot, final_data: None };
        let tag = codec::imap::Tag::new(tag.as_bytes()).unwrap();
        let session = Imap::handed_over(connection(), self.options(), self.now, NOW_UNIX_S, logged_in, &tag);
        self.add_client(session)
    }

    pub(crate) fn login(&mut self) -> usize {
        let client = self.connect(connection());
        self.send(client, b"login LOGIN ada secret\r\n");
        self.clients[client].received.clear();
        client
    }

    pub(crate) fn send(&mut self, client: usize, bytes: &[u8]) {
        // On alternate moves, leave this input for the new owner to process.
        if self.moves && self.moved.is_multiple_of(2) {
            self.clients[client].session.handle(self.now, Input::HandoverStarted);
        }
        self.input(client, Input::Received(bytes));
    }

    pub(crate) fn input(&mut self, client: usize, input: Input<'_>) {
        self.clients[client].session.handle(self.now, input);
        self.run(client);
        if self.moves && !self.relocate(client) && self.clients[client].closed.is_none() {
            self.clients[client].session.handle(self.now, Input::HandoverCancelled);
            self.run(client);
        }
    }

    /// Exports and resumes the session, if it is at a command boundary.
    pub(crate) fn relocate(&mut self, client: usize) -> bool {
        let snapshot = self.snapshot();
        let session = &mut self.clients[client].session;
        session.handle(self.now, Input::HandoverStarted);
        session.handle(self.now, Input::Changed(Arc::clone(&snapshot)));
        self.run(client);
        let options = self.options();
        let moving = &mut self.clients[client];
        if moving.closed.is_some() || moving.in_flight > 0 {
            return false;
        }
        let Some(export) = moving.session.export(self.now) else { return false };
        let export = session::export::SessionExport::read(export.bytes().clone()).unwrap();
        let user = moving.session.activity().user.unwrap();
        let logged_in = LoggedIn { user, snapshot, final_data: None };
        let unix_s = NOW_UNIX_S + (self.now - self.started).as_secs() as i64;
        let resumed = Imap::resumed(connection(), options, self.now, unix_s, logged_in, &export);
        let before = std::mem::replace(&mut moving.session, resumed.unwrap());
        assert_eq!(moving.session.activity(), before.activity());
        self.moved += 1;
        self.run(client);
        true
    }

    pub(crate) fn drain(&mut self, client: usize) {
        self.clients[client].in_flight = 0;
        self.input(client, Input::Drained);
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = |client: &Client| client.closed.is_none().then(|| client.session.deadline()).flatten();
            let next = self
                .clients
                .iter()
                .enumerate()
                .filter_map(|(index, client)| Some((due(client)?, index)))
                .min();
            match next {
                Some((at, client)) if at <= end => {
                    self.now = self.now.max(at);
                    self.input(client, Input::Expired);
                }
                _ => break,
            }
        }
        self.now = end;
    }

    fn run(&mut self, client: usize) {
        while self.clients[client].closed.is_none() {
            let Some(output) = self.clients[client].session.poll() else {
                let waits = self.clients[client].in_flight > 0 && !self.slow;
                if !waits && self.relay(client) {
                    continue;
                }
                if !waits {
                    return;
                }
                self.clients[client].in_flight = 0;
                self.clients[client].session.handle(self.now, Input::Drained);
                continue;
            };
            match output {
                Output::Switch(..) => panic!("this connection offers no switch"),
                Output::Send(bytes) => {
                    self.clients[client].received.extend_from_slice(&bytes);
                    self.clients[client].in_flight += bytes.len();
                    assert!(
                        self.clients[client].in_flight <= session::OUTPUT_HIGH,
                        "more than a client may leave unread"
                    );
                }
                Output::StartTls => self.clients[client].session.handle(self.now, Input::TlsStarted),
                Output::Close(why) => self.clients[client].closed = Some(why),
                Output::Request(ticket, request) => {
                    if let Some(answer) = self.answer(client, ticket, request) {
                        self.clients[client].session.handle(self.now, Input::Answered(ticket, answer));
                    }
                }
            }
        }
    }

    fn answer(
        &mut self,
        client: usize,
        ticket: Ticket,
        backend_request: BackendRequest,
    ) -> Option<BackendReply> {
        self.requests.push(name_of(&backend_request));
        let answer = match backend_request {
            BackendRequest::Shared(SharedRequest::Session(SharedRole::Watch, _)) => {
                panic!("watchers are tested on real nodes")
            }
            BackendRequest::Auth(request) => BackendReply::Auth(self.authenticate(ticket, request)?),
            BackendRequest::Account(request) => {
                let result = self.request(request);
                let snapshot = self.snapshot();
                self.notify_others(client, &snapshot);
                BackendReply::Account(result.map(|reply| api::AccountResponse { reply, snapshot }))
            }
            BackendRequest::Read(read) => {
                if !matches!(read, Read::Narrow { .. }) {
                    self.now += self.read_duration;
                }
                BackendReply::Read(self.read(read))
            }
            BackendRequest::Shared(SharedRequest::Session(role, visit)) => {
                return self.shared_request(client, ticket, role, visit);
            }
            BackendRequest::Shared(SharedRequest::Announce { mailbox, to, on }) => {
                self.others.announced.push((mailbox.to_string(), to, on));
                return None;
            }
            BackendRequest::Spool(SpoolRequest::Begin) => {
                let incoming = self.spool.begin();
                self.clients[client].incoming.insert(ticket, incoming);
                return None;
            }
            BackendRequest::Spool(SpoolRequest::Write(bytes)) => {
                if self.spool_full && self.clients[client].failed.insert(ticket) {
                    self.clients[client].incoming.remove(&ticket);
                    return Some(BackendReply::Spooled(Err(session::SpoolFailed::NoSpace)));
                }
                if let Some(incoming) = self.clients[client].incoming.get_mut(&ticket) {
                    incoming.write(&bytes).unwrap();
                }
                return None;
            }
            BackendRequest::Spool(SpoolRequest::Finish { earlier }) => {
                let spooled = Arc::new(self.clients[client].incoming.remove(&ticket)?.complete().unwrap());
                self.spooled.push(Arc::downgrade(&spooled));
                let octets = self.spooled.iter().filter_map(|body| body.upgrade()?.octets());
                self.in_memory_max = self.in_memory_max.max(octets.map(|octets| octets.len()).sum());
                earlier.iter().for_each(|body| _ = body.durable_path().unwrap());
                BackendReply::Spooled(Ok(spooled))
            }
            BackendRequest::Spool(SpoolRequest::Abandon) => {
                self.clients[client].incoming.remove(&ticket);
                return None;
            }
            BackendRequest::LockMaildrop
            | BackendRequest::CheckScript(_)
            | BackendRequest::Delivery(_)
            | BackendRequest::Spool(SpoolRequest::Prefix(_)) => {
                panic!("IMAP never asks this")
            }
        };
        Some(answer)
    }

    fn notify_others(&mut self, asker: usize, snapshot: &Arc<Snapshot>) {
        for other in (0..self.clients.len()).filter(|other| *other != asker) {
            if self.clients[other].closed.is_none() {
                self.input(other, Input::Changed(Arc::clone(snapshot)));
            }
        }
    }

    /// Sends the current snapshot to every session.
    pub(crate) fn publish(&mut self) {
        let snapshot = self.snapshot();
        self.notify_others(usize::MAX, &snapshot);
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        let mut mailboxes = BTreeMap::new();
        for (name, mailbox) in &self.boxes {
            for parent in std::iter::successors(name.parent(), MailboxName::parent) {
                mailboxes.entry(parent).or_insert(MailboxEntry { view: None, special_use: None });
            }
            let entry =
                MailboxEntry { view: Some(Arc::new(mailbox.view())), special_use: mailbox.special_use };
            mailboxes.insert(name.clone(), entry);
        }
        let views = mailboxes.values().filter_map(|entry: &MailboxEntry| entry.view.as_ref());
        let used_bytes = views.map(|view| view.size_bytes).sum();
        let metadata = self.metadata.iter().map(|((of, key), value)| (*of, key.clone(), Arc::clone(value)));
        Arc::new(Snapshot {
            account: AccountId::from_bytes([1; 16]),
            epoch: model::Epoch::new(1, 1),
            lsn: self.clock,
            mailboxes: mailboxes.into_iter().collect(),
            subscriptions: Arc::new(self.subscriptions.clone()),
            access: Arc::new(access::lists(&self.access)),
            metadata: Arc::new(metadata.collect()),
            scripts: Arc::default(),
            pending_uids: 0,
            pending_uid_usage: Default::default(),
            unadopted: Default::default(),
            private_seen: Default::default(),
            sharers: Vec::new(),
            missing_usage: Default::default(),
            shown: None,
            changes: None,
            last_own: None,
            used_bytes,
            quota: Arc::clone(&self.quota),
            messages: self.boxes.values().map(|mailbox| mailbox.messages.len() as u64).sum(),
        })
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn fresh_id(&mut self) -> [u8; 16] {
        self.next_id += 1;
        let mut bytes = [0; 16];
        bytes[8..].copy_from_slice(&self.next_id.to_be_bytes());
        bytes
    }

    pub(crate) fn create(&mut self, name: &str) -> MailboxId {
        let id = MailboxId::from_bytes(self.fresh_id());
        let tick = self.tick();
        let mailbox = Mailbox {
            id,
            uid_validity: UidValidity::new(42).unwrap(),
            uid_next: 1,
            highest_modseq: tick,
            messages: Vec::new(),
            vanished: Vec::new(),
            forgotten_to: 0,
            special_use: None,
            recent: Arc::default(),
        };
        self.boxes.insert(MailboxName::new(name).unwrap(), mailbox);
        id
    }

    pub(crate) fn mailbox(&mut self, name: &str) -> &mut Mailbox {
        self.boxes.get_mut(&MailboxName::new(name).unwrap()).unwrap()
    }

    pub(crate) fn deliver(&mut self, mailbox: &str, body: &[u8]) -> Uid {
        self.put(&MailboxName::new(mailbox).unwrap(), body, SystemFlags::NONE, &[], NOW_UNIX_S)
    }

    fn put(
        &mut self,
        name: &MailboxName,
        body: &[u8],
        system: SystemFlags,
        keywords: &[Keyword],
        date: i64,
    ) -> Uid {
        let (tick, entry, message) = (self.tick(), EntryId::from_bytes(self.fresh_id()), self.fresh_id());
        self.bodies.insert(entry, body.to_vec());
        let mailbox = self.boxes.get_mut(name).unwrap();
        let uid = Uid::new(mailbox.uid_next).unwrap();
        mailbox.uid_next += 1;
        mailbox.highest_modseq = tick;
        mailbox.messages.push(MessageView {
            uid,
            flags: system,
            keywords: (!keywords.is_empty()).then(|| keywords.into()),
            modseq: ModSeq(tick),
            internal_date: date,
            save_date: date,
            wire_size: body.len() as u64,
            size: body.len() as u64,
            entry,
            message: MessageId::from_bytes(message),
            content: ContentId::of(body).into(),
            base: "base".into(),
            uidl: None,
        });
        uid
    }

    pub(crate) fn expunge(&mut self, mailbox: &str, uid: u32) {
        let tick = self.tick();
        self.mailbox(mailbox).expunge(tick, &[Uid::new(uid).unwrap()]);
    }

    pub(crate) fn edit_flags(&mut self, mailbox: &str, uid: u32, edit: FlagEdit, flags: &[&str]) {
        let flags: Vec<Flag> = flags.iter().map(|flag| Flag::parse(flag).unwrap()).collect();
        let tick = self.tick();
        self.mailbox(mailbox).edit(tick, &[Uid::new(uid).unwrap()], edit, &flags, None);
    }

    fn by_id(&mut self, id: MailboxId) -> Result<&mut Mailbox, Refused> {
        self.boxes.values_mut().find(|mailbox| mailbox.id == id).ok_or(Refused::MailboxGone)
    }

    /// Looks up a mailbox, treating it as gone if its UIDVALIDITY has changed.
    fn numbered(&mut self, numbered: MailboxRef) -> Result<&mut Mailbox, Refused> {
        let mailbox = self.by_id(numbered.mailbox)?;
        let counts = numbered.uid_validity.is_none_or(|known| known == mailbox.uid_validity);
        if counts { Ok(mailbox) } else { Err(Refused::MailboxGone) }
    }

    fn request(&mut self, request: Request) -> Result<Reply, Refused> {
        if let Some(refused) = self.refuse.take() {
            return Err(refused);
        }
        match request {
            Request::Scan(_) => {
                for (name, body) in std::mem::take(&mut self.unobserved) {
                    if !self.boxes.contains_key(&name) {
                        self.create(name.as_str());
                    }
                    self.deliver(name.as_str(), &body);
                }
                Ok(Reply::Done)
            }
            Request::Change(change) => self.change(change),
            Request::Translate { mailbox, reported, opens } => {
                let known_to = self.translations.get(&reported.0).copied().map(ModSeq);
                let highest = self.by_id(mailbox)?.highest_modseq;
                if opens && reported.0 >= highest {
                    // The site is in the low bits.
                    self.clock = (reported.0 | 0xf) + 1;
                    self.by_id(mailbox)?.highest_modseq = self.clock;
                }
                Ok(Reply::Translated { known_to })
            }
            Request::Sync(_)
            | Request::Import(_)
            | Request::Explain(_)
            | Request::Numbering(_)
            | Request::Maintenance(_) => Ok(Reply::Done),
        }
    }

    fn change(&mut self, change: Change) -> Result<Reply, Refused> {
        match change {
            Change::Append(append) => self.append(append),
            Change::Replace { from, uid, append } => {
                let reply = self.append(append)?;
                let tick = self.tick();
                self.numbered(from)?.expunge(tick, &[uid]);
                Ok(reply)
            }
            Change::Copy { from, uids, to } => self.copy(from, &uids, &to),
            Change::Move { from, uids, to } => {
                let reply = self.copy(from, &uids, &to)?;
                let tick = self.tick();
                self.numbered(from)?.expunge(tick, &uids);
                Ok(reply)
            }
            Change::EditFlags(edit) => {
                let tick = self.tick();
                let mailbox = self.numbered(edit.mailbox)?;
                let modified = mailbox.edit(tick, &edit.uids, edit.edit, &edit.flags, edit.unchanged_since);
                Ok(Reply::FlagsEdited { modified })
            }
            Change::Expunge { mailbox, which } => self.expunge_which(mailbox, which),
            Change::Create { name, special_use } => {
                if self.boxes.contains_key(&name) {
                    return Err(Refused::MailboxExists(name));
                }
                let mailbox = self.create(name.as_str());
                self.mailbox(name.as_str()).special_use = special_use;
                Ok(Reply::Created { mailbox })
            }
            Change::Delete { name } if name.is_inbox() => Err(Refused::CannotDo { name, why: "INBOX stays" }),
            Change::Delete { name } => {
                self.tick();
                self.boxes.remove(&name).map(|_| Reply::Done).ok_or(Refused::NoMailbox(name))
            }
            Change::Rename { from, to } => {
                self.tick();
                let mailbox = self.boxes.remove(&from).ok_or(Refused::NoMailbox(from))?;
                self.boxes.insert(to, mailbox);
                Ok(Reply::Done)
            }
            Change::Subscribe { name, on } => {
                self.tick();
                if on {
                    self.subscriptions.insert(name);
                } else {
                    self.subscriptions.remove(&name);
                }
                Ok(Reply::Done)
            }
            Change::Annotate { mailbox, changes } => self.annotate(mailbox, changes),
            Change::Grant { mailbox, grants } => self.grant(mailbox, grants),
            Change::PrivateSeen { .. } => panic!("the guests of this world share \\Seen"),
            Change::EditScript(_) | Change::Discard(_) | Change::RecordSieveHistory(_) => Ok(Reply::Done),
        }
    }

    fn append(&mut self, append: api::Append) -> Result<Reply, Refused> {
        if !self.boxes.contains_key(&append.mailbox) {
            return Err(Refused::NoMailbox(append.mailbox));
        }
        let mut uids = Vec::new();
        for message in append.messages {
            let body = read_file(self.directory.path(), message.body.durable_path().unwrap());
            let system = message.flags.iter().filter_map(|flag| match flag {
                Flag::System(flag) => Some(*flag),
                Flag::Keyword(_) => None,
            });
            let keywords: Vec<Keyword> = message
                .flags
                .iter()
                .filter_map(|flag| match flag {
                    Flag::Keyword(keyword) => Some(keyword.clone()),
                    Flag::System(_) => None,
                })
                .collect();
            let date = message.internal_date.unwrap_or(NOW_UNIX_S);
            uids.push(self.put(&append.mailbox, &body, system.collect(), &keywords, date));
        }
        let mailbox = self.mailbox(append.mailbox.as_str());
        Ok(Reply::Appended {
            mailbox: mailbox.id,
            uid_validity: mailbox.uid_validity,
            uids,
            entries: Vec::new(),
        })
    }

    fn copy(&mut self, from: MailboxRef, uids: &[Uid], to: &MailboxName) -> Result<Reply, Refused> {
        let sources: Vec<MessageView> = self
            .numbered(from)?
            .messages
            .iter()
            .filter(|message| uids.contains(&message.uid))
            .cloned()
            .collect();
        if !self.boxes.contains_key(to) {
            return Err(Refused::NoMailbox(to.clone()));
        }
        let mut pairs = Vec::new();
        for source in sources {
            let body = self.bodies[&source.entry].clone();
            let keywords = source.keywords.as_deref().unwrap_or_default();
            pairs.push((source.uid, self.put(to, &body, source.flags, keywords, source.internal_date)));
        }
        Ok(Reply::Copied {
            mailbox: self.boxes[to].id,
            uid_validity: self.boxes[to].uid_validity,
            uids: pairs,
            awaited: Vec::new(),
            entries: Vec::new(),
        })
    }

    fn body(&self, message: &MessageView) -> Result<&[u8], ReadFailed> {
        if self.gone.contains(&message.uid) {
            return Err(ReadFailed::Gone);
        }
        let body = self.bodies.get(&message.entry).ok_or(ReadFailed::Gone)?;
        let end = if self.short.contains(&message.uid) { body.len() / 2 } else { body.len() };
        Ok(&body[..end])
    }
}

#[expect(clippy::disallowed_methods, reason = "the fake account reads spooled files")]
fn read_file(_root: &Path, path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap()
}

fn name_of(request: &BackendRequest) -> &'static str {
    match request {
        BackendRequest::Account(Request::Change(Change::EditFlags(_))) => "edit flags",
        BackendRequest::Account(_) => "account",
        BackendRequest::Read(Read::Describe { .. }) => "describe",
        BackendRequest::Read(Read::Octets { .. }) => "octets",
        BackendRequest::Read(Read::Search { .. }) => "search",
        _ => "other",
    }
}

fn evaluate(query: &Query, view: &MessageView, wire: &[u8]) -> bool {
    if let Some(answer) = query.decide(view) {
        return answer;
    }
    let message = message::parse(wire, &message::Limits::default());
    match query {
        Query::And(all) => all.iter().all(|query| evaluate(query, view, wire)),
        Query::Or(any) => any.iter().any(|query| evaluate(query, view, wire)),
        Query::Not(query) => !evaluate(query, view, wire),
        Query::Header { name, contains } => {
            Needle::new(contains, Accents::Matter).is_in_field(message.root.header.of(wire), name.as_bytes())
        }
        Query::Body(text) => Needle::new(text, Accents::Matter).is_in_body(&message.root, &mut &*wire),
        Query::Text(text) => Needle::new(text, Accents::Matter).is_in_message(&message.root, &mut &*wire),
        Query::SentFrom(day) => sent(&message).is_some_and(|sent| sent >= *day),
        Query::SentBefore(day) => sent(&message).is_some_and(|sent| sent < *day),
        other => panic!("{other:?} is decided without the bytes"),
    }
}

fn sent(message: &message::Message) -> Option<i64> {
    message::date::parse(message.envelope.date.as_deref()?).map(message::date::Date::day)
}
