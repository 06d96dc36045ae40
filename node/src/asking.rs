//! Answers a session's questions: from the user databases, the accounts, the spool and the message files.
//!
//! What touches the mail volume runs on threads that are for that ([`crate::volume_threads`]). What a session has under way
//! in between (a SASL conversation, a message that comes in, the file it reads) lives here.

mod read;
mod spool;

use std::net::IpAddr;
use std::sync::Arc;

use account::door::{Done, Reply};
use account::reader::Reader;
use account::{Refused, Request, Snapshot};
use auth::{Authenticator, Checked, Exchange, Facts, Outcome, Progress, UserRecord};
use bytes::Bytes;
use codec::imap::Names;
use futures::future::BoxFuture;
use locking::Standing;
use model::rights::Who;
use model::{AccountId, EntryId, MailboxId, MailboxName};
use rpc::relay::{Login, Open, Pipe};
use session::{
    Answer, Elsewhere, Envelope, HandOver, LockRefused, LoggedIn, LoginFailed, PendingLogin, Question,
    ReadFailed, RecipientId, RecipientRefused, Ticket,
};
use store::body::Body;
use store::spool::{Incoming, Spool};

use crate::accounts::directory::Directory;
use crate::filter::Filter;
use crate::forward::{Delivery, Gathering};
use crate::handover::Departures;
use crate::live::Live;
use crate::metrics::{ByResult, Metrics};
use crate::quota::Quotas;
use crate::registry::maildrop::{MaildropGuard, Taker};
use crate::registry::{Account, Registry};
use crate::router::{Carried, NotCarried, OWNER_WAIT, Owner, Place, Router};
use crate::sites::standby::Standby;
use crate::time;
use crate::users::{Homes, account_id};
use crate::visits::{Acting, NearDoor, Visits};
use crate::volume_threads::VolumeThreads;
use crate::watched::SessionGuard;

/// What all sessions share.
pub struct Services {
    pub auth: Arc<Authenticator>,
    pub registry: Arc<Registry>,
    pub spool: Arc<Spool>,
    pub threads: Arc<VolumeThreads>,
    pub homes: Homes,
    pub directory: Arc<Directory>,
    pub live: Arc<Live>,
    pub sessions_per_user_max: usize,
    /// Between user and detail in a recipient's address; empty: addresses have no detail.
    pub recipient_delimiter: String,
    pub filter: Filter,
    pub quotas: Quotas,
    pub metrics: Arc<Metrics>,
    pub router: Router,
    /// Buckets that are on their way to other nodes.
    pub departures: Departures,
    pub standby: Arc<Standby>,
    /// Where sessions that users have in each other's accounts are served.
    pub near: NearDoor,
    /// Below which name users see each other's mailboxes, if they do.
    pub sharing: Option<MailboxName>,
    /// How the names of mailboxes travel in IMAP.
    pub names: Names,
}

/// The account of a session, once somebody logged in.
pub struct Joined {
    pub account: Arc<Account>,
    pub user: String,
    /// What was last known here of an account that may be open no longer: what a site without a majority shows.
    known: Known,
    counted: SessionGuard,
}

/// How an account looked, and what reads its messages. Both are of what counts (L-CM1).
struct Known {
    snapshot: Option<Arc<Snapshot>>,
    reader: Option<Reader>,
}

impl Joined {
    fn new(account: Arc<Account>, user: String) -> Self {
        let known = Known { snapshot: account.snapshot(), reader: account.reader() };
        Self { known, counted: account.watched.join(), account, user }
    }

    /// The session has selected this mailbox.
    pub fn selects(&mut self, mailbox: Option<&str>) {
        self.counted.select(mailbox.and_then(|name| MailboxName::new(name).ok()));
    }

    /// How the account looks, or looked when it was last open here.
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.account.snapshot().or_else(|| self.known.snapshot.clone())
    }

    /// The account looks like this now.
    pub fn knows(&mut self, snapshot: &Arc<Snapshot>) {
        self.known.snapshot = Some(Arc::clone(snapshot));
        if let Some(reader) = self.account.reader() {
            self.known.reader = Some(reader);
        }
    }
}

/// Whether what a session says may be shown (L-LE1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Showing {
    Yes,
    /// Only to a client that was told that it may be out of date.
    Marked,
    /// That is not known yet.
    Later,
    No,
}

/// One session's side of its questions.
pub struct Asking {
    pub(crate) services: Arc<Services>,
    facts: Facts,
    pub joined: Option<Joined>,
    exchange: Option<Exchange>,
    incoming: Option<Incoming>,
    recipients: Vec<UserRecord>,
    maildrop: Option<MaildropGuard>,
    open_body: Option<OpenBody>,
    /// Recipients at other nodes of the message that is being delivered.
    gathering: Option<Arc<Gathering>>,
    /// The session's id.
    session: String,
    /// A lease ended since the session came to its account: what it knows of that is not shown under another one.
    pub cut: bool,
    pub(crate) visits: Visits,
    /// Who is in the account, if it is not his.
    pub guest: Option<Who>,
}

/// A session that goes on at another node.
pub struct HandedOver {
    pub account: AccountId,
    pub user: String,
    pub node: u8,
    pub pipe: Pipe,
}

/// What has come of a question.
pub enum Told {
    Answer(Answer),
    /// Nobody asks any more: the session goes on elsewhere.
    Carried(Box<HandedOver>),
}

/// A user who has proven to be one, and where the account is.
pub enum Found {
    Here(Arc<Account>, String),
    Elsewhere(String),
}

/// What comes back from an answer that was worked out elsewhere.
pub enum Settled {
    /// The POP3 session that had the maildrop has ended.
    MaildropReleased,
    Answer(Answer),
    /// A SASL exchange goes on, or ended.
    Sasl(Option<Box<(Exchange, Progress)>>),
    Login(Checked),
    Opened(Result<Found, LoginFailed>),
    Carried(Box<HandedOver>),
    Octets(Result<Bytes, ReadFailed>, Option<OpenBody>),
    Recipient(Result<UserRecord, RecipientRefused>),
}

/// The message that a session reads, where it is, and how far it was read.
pub type OpenBody = (MailboxId, EntryId, Body);

pub type Working = BoxFuture<'static, (Ticket, Settled)>;

impl Asking {
    /// For a session whose user another node has authenticated.
    pub fn admitted(
        services: Arc<Services>,
        service: &'static str,
        remote: IpAddr,
        tls: bool,
        account: Arc<Account>,
        user: String,
        session: String,
    ) -> Self {
        let mut asking = Self::new(services, service, remote, tls, session);
        asking.joined = Some(Joined::new(account, user));
        asking
    }

    pub fn new(
        services: Arc<Services>,
        service: &'static str,
        remote: IpAddr,
        tls: bool,
        session: String,
    ) -> Self {
        Self {
            services,
            facts: Facts { service, remote, tls },
            joined: None,
            exchange: None,
            incoming: None,
            recipients: Vec::new(),
            maildrop: None,
            open_body: None,
            gathering: None,
            session,
            cut: false,
            visits: Visits::default(),
            guest: None,
        }
    }

    /// The account is used here no more: the session follows it.
    pub fn leave(&mut self) {
        self.maildrop.take().into_iter().for_each(MaildropGuard::take_along);
        (self.joined, self.open_body) = (None, None);
        self.visits = Visits::default();
    }

    /// Takes the maildrop of a session whose user is known; false: another session has it, or had.
    pub fn take_maildrop(&mut self, taker: Taker) -> bool {
        self.maildrop = self.joined.as_ref().and_then(|joined| joined.account.maildrop.take(taker));
        self.maildrop.is_some()
    }

    /// A session as another node is to take it.
    pub fn open(&self, user: String, login: Login, unread: Bytes) -> Open {
        let Facts { remote, tls, .. } = self.facts;
        Open { user, remote, tls, session: self.session.clone(), login, unread, moves: true, known: 0 }
    }

    /// L-LE1, before anything is shown to a client.
    pub fn showing(&self) -> Showing {
        let Some(joined) = &self.joined else { return Showing::Yes };
        if !self.cut && joined.account.may_be_shown() {
            return Showing::Yes;
        }
        match self.services.router.standing() {
            Standing::Frozen => Showing::Marked,
            Standing::Asking | Standing::Returning => Showing::Later,
            Standing::Held | Standing::Over => Showing::No,
        }
    }

    /// For whom this session does what it does.
    pub(crate) fn acting(&self) -> Acting {
        let owner =
            || Acting::Owner(self.joined.as_ref().map(|joined| joined.user.clone()).unwrap_or_default());
        self.guest.clone().map_or_else(owner, Acting::Guest)
    }

    pub fn is_tls(&self) -> bool {
        self.facts.tls
    }

    pub fn tls_started(&mut self) {
        self.facts.tls = true;
    }

    /// Takes a question. What can be answered at once is; the rest is a future whose result comes to
    /// [`settle`](Self::settle).
    pub async fn ask(&mut self, ticket: Ticket, question: Question) -> Option<Working> {
        match question {
            Question::SaslStart { mechanism, initial } => Some(self.sasl_start(ticket, mechanism, initial)),
            Question::SaslResponse(response) => self.sasl_response(ticket, response),
            Question::SaslCancel => {
                self.exchange = None;
                Some(ready(ticket, Answer::LoginFailed(LoginFailed::Credentials)))
            }
            Question::Login { user, password } => Some(self.login(ticket, user, password.0)),
            Question::HandOver(hand_over) => Some(self.hand_over(ticket, hand_over)),
            Question::Account(request) => Some(self.request(ticket, request)),
            Question::Read(read) => Some(self.read(ticket, read)),
            Question::CheckScript(text) => Some(Box::pin(async move {
                // It computes, and touches no volume.
                let checked = tokio::task::spawn_blocking(move || session::managesieve::check(&text)).await;
                let checked = checked.unwrap_or_else(|error| Err(error.to_string()));
                (ticket, Settled::Answer(Answer::Checked(checked)))
            })),
            Question::Visit(visit) => self.visit(ticket, visit).await,
            Question::Announce { mailbox, to, on } => {
                // Others than the owner administer mailboxes, and cannot speak for him.
                if let (Some(joined), None) = (&self.joined, &self.guest) {
                    self.services.announce(joined.user.clone(), mailbox, to, on);
                }
                None
            }
            Question::LockMaildrop => Some(self.lock_maildrop(ticket)),
            Question::BeginTransaction => {
                self.recipients.clear();
                None
            }
            Question::FindRecipient { address } => Some(self.find_recipient(ticket, address)),
            Question::Deliver { recipient, append, envelope } => {
                Some(self.deliver(ticket, recipient, append, envelope))
            }
            Question::SpoolBegin => {
                self.incoming = Some(self.services.spool.begin());
                None
            }
            Question::SpoolPrefix(fields) => self.spool_prefix(&fields),
            Question::SpoolWrite(octets) => self.spool_write(ticket, octets).await,
            Question::SpoolFinish { earlier } => Some(self.spool_finish(ticket, earlier)),
            Question::SpoolAbandon => {
                self.incoming = None;
                None
            }
        }
    }

    /// Takes what was worked out. The answer for the session, or more work.
    pub fn settle(&mut self, ticket: Ticket, settled: Settled) -> Result<Told, Working> {
        if let Settled::Carried(handed_over) = settled {
            return Ok(Told::Carried(handed_over));
        }
        self.answer(ticket, settled).map(Told::Answer)
    }

    fn answer(&mut self, ticket: Ticket, settled: Settled) -> Result<Answer, Working> {
        match settled {
            Settled::Answer(answer) => Ok(answer),
            Settled::MaildropReleased => {
                Ok(Answer::Locked(self.take_maildrop(Taker::New).then_some(()).ok_or(LockRefused::InUse)))
            }
            Settled::Sasl(None) => Ok(Answer::LoginFailed(LoginFailed::MechanismUnavailable)),
            Settled::Sasl(Some(state)) => {
                let (exchange, progress) = *state;
                match progress {
                    Progress::Challenge(challenge) => {
                        self.exchange = Some(exchange);
                        Ok(Answer::Sasl(challenge))
                    }
                    Progress::Finished(checked) => self.checked(ticket, checked),
                }
            }
            Settled::Login(checked) => self.checked(ticket, checked),
            Settled::Opened(opened) => Ok(self.logged_in(opened)),
            Settled::Carried(_) => Ok(Answer::LoginFailed(LoginFailed::Unavailable("carried".into()))),
            Settled::Octets(octets, body) => {
                self.open_body = body;
                Ok(Answer::Octets(octets))
            }
            Settled::Recipient(found) => Ok(Answer::Recipient(found.map(|record| {
                self.recipients.push(record);
                RecipientId(u32::try_from(self.recipients.len() - 1).unwrap_or(u32::MAX))
            }))),
        }
    }

    fn sasl_start(&self, ticket: Ticket, mechanism: String, initial: Option<Vec<u8>>) -> Working {
        let (auth, facts) = (Arc::clone(&self.services.auth), self.facts);
        Box::pin(async move {
            let begun = auth.begin(&mechanism, initial.as_deref(), facts, time::now()).await;
            (ticket, Settled::Sasl(begun.map(Box::new)))
        })
    }

    fn sasl_response(&mut self, ticket: Ticket, response: Vec<u8>) -> Option<Working> {
        let Some(mut exchange) = self.exchange.take() else {
            return Some(ready(ticket, Answer::LoginFailed(LoginFailed::Credentials)));
        };
        let auth = Arc::clone(&self.services.auth);
        Some(Box::pin(async move {
            let progress = auth.step(&mut exchange, &response, time::now()).await;
            (ticket, Settled::Sasl(Some(Box::new((exchange, progress)))))
        }))
    }

    fn login(&self, ticket: Ticket, user: Vec<u8>, password: Vec<u8>) -> Working {
        let (auth, facts) = (Arc::clone(&self.services.auth), self.facts);
        Box::pin(async move {
            let user = String::from_utf8_lossy(&user).into_owned();
            let password = auth::Password::new(String::from_utf8_lossy(&password).into_owned());
            (ticket, Settled::Login(auth.login(&user, &password, &facts, time::now()).await))
        })
    }

    /// Waits as long as the address deserves, then opens the account of a user who may log in.
    fn checked(&self, ticket: Ticket, checked: Checked) -> Result<Answer, Working> {
        let (services, service) = (Arc::clone(&self.services), self.facts.service);
        let result = match checked.outcome {
            Outcome::Ok(_) => "ok",
            Outcome::BadCredentials => "credentials",
            Outcome::Disabled => "disabled",
            Outcome::TemporaryFailure(_) => "unavailable",
            Outcome::PlaintextForbidden => "plaintext",
        };
        services.metrics.logins.get_or_create(&ByResult { protocol: self.facts.service, result }).inc();
        Err(Box::pin(async move {
            tokio::time::sleep(checked.delay).await;
            let opened = match checked.outcome {
                Outcome::Ok(record) => match services.standby.refusal(service) {
                    Some(why) => Err(LoginFailed::Unavailable(why.into())),
                    None => services.open_for_session(&record).await,
                },
                Outcome::BadCredentials | Outcome::Disabled => Err(LoginFailed::Credentials),
                Outcome::TemporaryFailure(reason) => Err(LoginFailed::Unavailable(reason)),
                Outcome::PlaintextForbidden => Err(LoginFailed::PlaintextForbidden),
            };
            (ticket, Settled::Opened(opened))
        }))
    }

    /// Opens the session where its account is; the account may have come here meanwhile.
    fn hand_over(&self, ticket: Ticket, hand_over: HandOver) -> Working {
        let services = Arc::clone(&self.services);
        let HandOver { user, login, unread } = hand_over;
        let login = match login {
            PendingLogin::Imap { tag } => Login::Imap { tag: tag.as_str().to_owned() },
            PendingLogin::Pop3 => Login::Pop3,
            PendingLogin::ManageSieve { final_data } => {
                Login::ManageSieve { final_data: final_data.map(Bytes::from) }
            }
            // Whoever visits comes with a session that has logged in.
            PendingLogin::Visitor(_) => return ready(ticket, not_logged_in()),
        };
        let open = self.open(user, login, unread);
        Box::pin(async move { (ticket, services.carry(open).await) })
    }

    fn logged_in(&mut self, opened: Result<Found, LoginFailed>) -> Answer {
        let (account, user) = match opened {
            Ok(Found::Here(account, user)) => (account, user),
            Ok(Found::Elsewhere(user)) => return Answer::Elsewhere(Elsewhere { user, final_data: None }),
            Err(failed) => return Answer::LoginFailed(failed),
        };
        let Some(snapshot) = account.snapshot() else {
            return Answer::LoginFailed(LoginFailed::Unavailable("the account was closed".into()));
        };
        self.joined = Some(Joined::new(account, user.clone()));
        Answer::LoggedIn(LoggedIn { user, snapshot, final_data: None })
    }

    fn request(&mut self, ticket: Ticket, request: Request) -> Working {
        let Some(joined) = &self.joined else { return ready(ticket, not_logged_in()) };
        if self.services.router.standing().keeps_sessions() {
            self.cut = true;
            return ready(ticket, Answer::Account(frozen(joined, &request)));
        }
        let account = Arc::clone(&joined.account);
        Box::pin(async move { (ticket, Settled::Answer(Answer::Account(account.ask(request).await))) })
    }

    fn lock_maildrop(&mut self, ticket: Ticket) -> Working {
        if self.take_maildrop(Taker::New) {
            return ready(ticket, Answer::Locked(Ok(())));
        }
        let maildrop = self.joined.as_ref().map(|joined| Arc::clone(&joined.account.maildrop));
        Box::pin(async move {
            match maildrop {
                Some(maildrop) if maildrop.released().await => (ticket, Settled::MaildropReleased),
                Some(_) | None => (ticket, Settled::Answer(Answer::Locked(Err(LockRefused::InUse)))),
            }
        })
    }

    fn find_recipient(&self, ticket: Ticket, address: String) -> Working {
        let services = Arc::clone(&self.services);
        Box::pin(async move { (ticket, Settled::Recipient(services.find_recipient(&address).await)) })
    }

    fn deliver(
        &mut self,
        ticket: Ticket,
        recipient: RecipientId,
        append: account::door::Append,
        envelope: Envelope,
    ) -> Working {
        let services = Arc::clone(&self.services);
        let Some(record) = self.recipients.get(recipient.0 as usize).cloned() else {
            let why = account::Refused::Unavailable("no such recipient in this session".into());
            return ready(ticket, Answer::Delivered(Err(session::refused::lmtp(&why))));
        };
        let account = account_id(&record.account);
        if services.router.owner(account) == Owner::Here && !services.departures.is_leaving(account.bucket())
        {
            let session = self.session.clone();
            return Box::pin(async move {
                let delivered = services.deliver(&session, record, append, envelope).await;
                (ticket, Settled::Answer(Answer::Delivered(delivered)))
            });
        }
        self.deliver_elsewhere(ticket, record, append, envelope)
    }

    /// Recipients that are named before the first of them is waited for travel together.
    fn deliver_elsewhere(
        &mut self,
        ticket: Ticket,
        record: UserRecord,
        append: account::door::Append,
        envelope: Envelope,
    ) -> Working {
        let Some(body) = append.messages.first().map(|message| Arc::clone(&message.body)) else {
            return ready(ticket, Answer::Delivered(Ok(())));
        };
        let (delivery, answered) = Delivery::new(record, append, envelope);
        let joined = match &self.gathering {
            Some(gathering) => gathering.join(&body, delivery),
            None => Some(delivery),
        };
        let first = joined.map(|delivery| Arc::new(Gathering::new(body, delivery)));
        if first.is_some() {
            self.gathering.clone_from(&first);
        }
        let (services, session) = (Arc::clone(&self.services), self.session.clone());
        Box::pin(async move {
            if let Some(gathering) = first {
                gathering.leave(&services, &session).await;
            }
            // The answer is lost only with the transfer: what it did is not known.
            let lost = || Err(session::refused::lmtp(&account::Refused::Unknown));
            (ticket, Settled::Answer(Answer::Delivered(answered.await.unwrap_or_else(|_| lost()))))
        })
    }
}

impl Services {
    /// The user of an address: as it stands, or without the detail behind the delimiter.
    async fn find_recipient(&self, address: &str) -> Result<UserRecord, RecipientRefused> {
        if let Some(why) = self.standby.reason() {
            return Err(RecipientRefused::Unavailable(why.into()));
        }
        let unavailable = |error: auth::Unavailable| RecipientRefused::Unavailable(error.to_string());
        if let Some(record) = self.auth.lookup(address).await.map_err(unavailable)? {
            return Ok(record);
        }
        let bare = without_detail(address, &self.recipient_delimiter).ok_or(RecipientRefused::UnknownUser)?;
        self.auth.lookup(&bare).await.map_err(unavailable)?.ok_or(RecipientRefused::UnknownUser)
    }

    /// Opens a user's account for replication. Unlike [`Self::open`], this gives a new account no mailboxes.
    pub async fn open_replica(&self, record: &UserRecord) -> Result<Arc<Account>, String> {
        let account = self.unopened(record).await?;
        account.opened().await?;
        self.quotas.apply(&account, record.user.as_str(), &record.extra);
        Ok(account)
    }

    /// Finds the account of a user who has logged in. Waits for its owner, if it has none now.
    async fn open_for_session(&self, record: &UserRecord) -> Result<Found, LoginFailed> {
        let (until, id) = (time::now() + OWNER_WAIT, account_id(&record.account));
        loop {
            self.departures.settled(id.bucket()).await;
            match self.router.place(id, until).await.map_err(not_carried)? {
                Place::Node(_) => return Ok(Found::Elsewhere(record.user.as_str().to_owned())),
                Place::Here => match self.open_here(record).await {
                    Ok((account, user)) => return Ok(Found::Here(account, user)),
                    // It began to leave at that moment.
                    Err(_) if self.is_on_its_way(id) && time::now() < until => {}
                    Err(failed) => return Err(failed),
                },
            }
        }
    }

    /// Whether the account is another node's, or about to be.
    pub fn is_on_its_way(&self, account: AccountId) -> bool {
        self.departures.is_leaving(account.bucket()) || self.router.owner(account) != Owner::Here
    }

    /// Opens a session where its account is by then.
    pub async fn carry(&self, open: Open) -> Settled {
        let unavailable = |why: String| Settled::Opened(Err(LoginFailed::Unavailable(why)));
        let record = match self.auth.lookup(&open.user).await {
            Ok(Some(record)) => record,
            Ok(None) => return unavailable("the user is gone".into()),
            Err(error) => return unavailable(error.to_string()),
        };
        let (account, until) = (account_id(&record.account), time::now() + OWNER_WAIT);
        loop {
            self.departures.settled(account.bucket()).await;
            match self.router.carry(account, &open).await {
                Ok(Carried::To(node, pipe)) => {
                    let user = open.user.clone();
                    return Settled::Carried(Box::new(HandedOver { account, user, node, pipe }));
                }
                Ok(Carried::Here) => match self.open_for(&record, &open.login).await {
                    // It began to leave at that moment.
                    Err(_) if self.is_on_its_way(account) && time::now() < until => {}
                    opened => {
                        return Settled::Opened(opened.map(|(account, user)| Found::Here(account, user)));
                    }
                },
                Err(failed) => return Settled::Opened(Err(not_carried(failed))),
            }
        }
    }

    /// As [`Self::open_here`]. A visitor's sessions are limited by his own: the owner's leave him room.
    pub async fn open_for(
        &self,
        record: &UserRecord,
        login: &Login,
    ) -> Result<(Arc<Account>, String), LoginFailed> {
        if !matches!(login, Login::Visitor(_)) {
            return self.open_here(record).await;
        }
        let account = self.open(record).await.map_err(LoginFailed::Unavailable)?;
        Ok((account, record.user.as_str().to_owned()))
    }

    /// Opens the account, which is this node's, for one more session.
    pub async fn open_here(&self, record: &UserRecord) -> Result<(Arc<Account>, String), LoginFailed> {
        let user = record.user.as_str();
        if self.live.count_of(user) >= self.sessions_per_user_max {
            return Err(LoginFailed::TooManySessions);
        }
        let account = self.open(record).await.map_err(LoginFailed::Unavailable)?;
        Ok((account, user.to_owned()))
    }
}

fn not_carried(failed: NotCarried) -> LoginFailed {
    match failed {
        NotCarried::TooManySessions => LoginFailed::TooManySessions,
        NotCarried::Unavailable(why) => LoginFailed::Unavailable(why),
    }
}

/// `user+detail@domain` as `user@domain`; `None` without a detail.
fn without_detail(address: &str, delimiter: &str) -> Option<String> {
    let (local, domain) =
        address.rsplit_once('@').map_or((address, None), |(local, domain)| (local, Some(domain)));
    let (user, _) =
        local.split_once(delimiter).filter(|(user, _)| !delimiter.is_empty() && !user.is_empty())?;
    Some(domain.map_or_else(|| user.to_owned(), |domain| format!("{user}@{domain}")))
}

/// What comes of a request while nothing can count: a look shows what is known, and nothing is changed.
fn frozen(joined: &Joined, request: &Request) -> Result<Done, Refused> {
    match request {
        Request::Discover | Request::Observe { .. } => {
            let snapshot = joined.snapshot().ok_or(Refused::NoMajority)?;
            Ok(Done { reply: Reply::Done, snapshot })
        }
        Request::Append(_)
        | Request::Replace { .. }
        | Request::Copy { .. }
        | Request::Move { .. }
        | Request::EditFlags(_)
        | Request::Expunge { .. }
        | Request::Create { .. }
        | Request::Delete { .. }
        | Request::Rename { .. }
        | Request::Subscribe { .. }
        | Request::Annotate { .. }
        | Request::Grant { .. }
        | Request::Script(_)
        | Request::Remember(_)
        | Request::Exchange(_)
        | Request::Import(_)
        | Request::Explain(_)
        | Request::Translate { .. }
        | Request::Number
        | Request::MoveHomes { .. }
        | Request::Settle
        | Request::RebuildIndex
        | Request::Purge
        | Request::Restore(_) => Err(Refused::NoMajority),
    }
}

fn ready(ticket: Ticket, answer: Answer) -> Working {
    Box::pin(std::future::ready((ticket, Settled::Answer(answer))))
}

fn not_logged_in() -> Answer {
    Answer::Account(Err(account::Refused::Unavailable("nobody is logged in".into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_is_left_off_and_nothing_else() {
        assert_eq!(without_detail("ada+lists@example.org", "+").as_deref(), Some("ada@example.org"));
        assert_eq!(without_detail("ada+a+b", "+").as_deref(), Some("ada"));
        assert_eq!(without_detail("ada@example.org", "+"), None);
        assert_eq!(without_detail("+x@example.org", "+"), None);
        assert_eq!(without_detail("ada+x@example.org", ""), None);
    }
}
