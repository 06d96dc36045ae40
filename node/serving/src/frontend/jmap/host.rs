//! Gives the JMAP methods an open account, with the budgets, scripts and records that IMAP sessions have.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use account::api::AccountResponse;
use account::reader::query::Query;
use account::{MailboxView, Now, Reader, Refused, Request, Snapshot};
use async_trait::async_trait;
use auth::UserRecord;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use jmap::push::PushKeys;
use jmap::{Envelope, Files, Job, NotSent, States, Subscriptions, Visitor, Work};
use locking::LeaseState;
use model::MailboxName;
use session::submission::{Submitted, message_id};
use session::{RecipientRefused, SpoolFailed};
use store::paths::Home;
use store::spool::Spooled;
use store::volume_io::NotRun;
use tokio::sync::watch;

use super::JmapService;
use super::owner::{moved, unavailable};
use crate::accounts::Account;
use crate::accounts::observers::recorded_changes::PendingChange;
use crate::accounts::registry::usage::SessionGuard;
use crate::budgets::shares::{ReadCost, SessionShare};
use crate::cluster::router::lease_changed;
use crate::frontend::backend::{check_script, send_request};
use crate::relay::outgoing::Outgoing;
use crate::relay::{Letter, SendError, Submitter};
use crate::services::Purpose;
use crate::telemetry::deferrals::ClientOutcome;
use crate::time;
use crate::volume::io_pool::IoClass;

const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(240);
/// Messages are read one at a time, so this bounds the memory of most reads.
const READ_MEMORY_MAX: u64 = 8 << 20;

pub(super) struct OpenAccount {
    service: Arc<JmapService>,
    pub(super) account: Arc<Account>,
    share: Arc<SessionShare>,
    guest: Option<String>,
    remote: IpAddr,
    _session: SessionGuard,
}

impl OpenAccount {
    /// With `watches`, INBOX is scanned for the deliveries of other programs, like a selected mailbox.
    pub(super) async fn open(
        service: &Arc<JmapService>,
        record: &UserRecord,
        visitor: Option<&Visitor>,
        remote: IpAddr,
        watches: bool,
    ) -> jmap::Result<Self> {
        let services = &service.services;
        let id = model::user::account_id(&record.account);
        let failed =
            |why: String| if services.router.is_moving_or_remote(id) { moved() } else { unavailable(why) };
        let purpose = if visitor.is_some() { Purpose::Guest } else { Purpose::Client };
        let account = services.open(record, purpose).await.map_err(|error| failed(error.to_string()))?;
        if let Some(visitor) = visitor {
            account.refresh_users().await.map_err(|error| failed(error.to_string()))?;
            account.ensure_open().await.map_err(|error| failed(error.to_string()))?;
            services.adopt_private_seen(&account, &visitor.user).await;
        }

        let guest = visitor.map(|visitor| visitor.user.clone());
        let share = services.shares.join(guest.as_deref().unwrap_or(record.user.as_str()), account.id);
        let mut session = account.activity.join();
        session.select(watches.then(MailboxName::inbox));
        Ok(Self { service: Arc::clone(service), account, share, guest, remote, _session: session })
    }

    pub(super) fn may_serve(&self) -> bool {
        let account = &self.account;
        account.may_serve()
            && !account.is_retired()
            && !self.service.services.router.is_moving_or_remote(account.id)
    }

    /// The account's states now and after each commit, for as long as this node owns it.
    pub(super) fn states_of(
        self: Arc<Self>,
        account: jmap::Account,
    ) -> jmap::Result<BoxStream<'static, States>> {
        let router = &self.service.services.router;
        let mut snapshots = self.account.watch();
        snapshots.mark_changed();

        let watcher = Watcher {
            snapshots,
            owners: router.version(),
            lease: router.lease_changes(),
            subscriptions: if self.guest.is_none() { Some(account.shared_subscriptions()?) } else { None },
            account,
            host: self,
        };
        let next = async |mut watcher: Watcher| Some((watcher.next().await?, watcher));
        Ok(futures::stream::unfold(watcher, next).boxed())
    }
}

struct Watcher {
    host: Arc<OpenAccount>,
    account: jmap::Account,
    snapshots: watch::Receiver<Option<Arc<Snapshot>>>,
    owners: watch::Receiver<u64>,
    lease: Option<watch::Receiver<LeaseState>>,
    /// The user's watches of other accounts began with these, so a change ends the stream. `None` for a guest.
    subscriptions: Option<Subscriptions>,
}

impl Watcher {
    async fn next(&mut self) -> Option<States> {
        tokio::select! {
            changed = self.snapshots.changed() => changed.ok()?,
            Ok(()) = self.owners.changed() => {}
            () = lease_changed(self.lease.as_mut()) => {}
        }

        if let Some(known) = &self.subscriptions
            && *known != self.account.shared_subscriptions().ok()?
        {
            return None;
        }
        let states = self.account.states().ok()?;
        self.host.may_serve().then_some(states)
    }
}

#[async_trait]
impl jmap::Host for OpenAccount {
    fn now(&self) -> Now {
        time::wall()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, Refused> {
        self.account.snapshot().ok_or(Refused::NotOwner)
    }

    fn generation(&self) -> u64 {
        self.account.generation()
    }

    fn reader(&self) -> Result<Reader, Refused> {
        self.account.reader().ok_or(Refused::NotOwner)
    }

    fn files(&self) -> Files {
        Files {
            fs: Arc::clone(&self.account.fs),
            directory: Home::jmap_in(self.account.home()),
            encoding: self.service.services.spool.encoding().clone(),
        }
    }

    async fn request(&self, request: Request) -> Result<AccountResponse, Refused> {
        let services = &self.service.services;
        services.shares.note_activity(self.account.id);
        let pending = PendingChange::of(&self.account, &request);
        let pending =
            pending.map(|pending| pending.by("jmap", Some(self.remote.to_string()), self.guest.clone()));

        // As in IMAP, only the account's own user triggers scripts.
        let scripts = self.guest.is_none().then(|| Arc::clone(services));
        let response = send_request(Arc::clone(&self.account), scripts, request).await;
        if let Some(pending) = pending {
            pending.record(&response);
        }
        response
    }

    async fn run(&self, work: Work, job: Job) -> Result<(), Refused> {
        let (is_search, volume_bytes) = match work {
            Work::Lookup => (false, 0),
            Work::Read(bytes) => (false, bytes),
            Work::Search(bytes) => (true, bytes),
        };
        let cost = ReadCost { is_search, memory_bytes: volume_bytes.min(READ_MEMORY_MAX), volume_bytes };

        let class = if is_search { IoClass::Search } else { IoClass::Session };
        let ran = self.share.run(cost, self.account.run_io(class, job)).await;
        self.share.release();
        ran.map_err(|why| {
            if why == NotRun::Moved { Refused::NotOwner } else { Refused::Unavailable(why.to_string()) }
        })
    }

    async fn spool(&self, message: Vec<u8>) -> Result<Arc<Spooled>, Refused> {
        let services = &self.service.services;
        let mut incoming = services.spool.begin();
        let spooled =
            services.write_spool(move || incoming.write(&message).and_then(|()| incoming.complete())).await;
        spooled.map(Arc::new).map_err(|failed| match failed {
            SpoolFailed::NoSpace => Refused::NoSpace("the spool is full".to_owned()),
            SpoolFailed::Failed(why) => Refused::NotStored(why),
        })
    }

    fn narrow(&self, view: &Arc<MailboxView>, query: &Query) -> Option<Query> {
        self.account.narrow(view, query)
    }

    async fn is_allowed_sender(&self, address: &str) -> Result<bool, Refused> {
        if self.service.senders == config::Senders::Relay {
            return Ok(true);
        }
        match self.service.services.find_recipient(address, "lmtp").await {
            Ok(record) => Ok(record.account == self.account.key),
            Err(RecipientRefused::UnknownUser | RecipientRefused::BadAddress) => Ok(false),
            Err(RecipientRefused::Unavailable(why)) => Err(Refused::Unavailable(why)),
        }
    }

    async fn submit(&self, envelope: Envelope, message: Vec<u8>) -> Result<(), NotSent> {
        let services = &self.service.services;
        let relay = services.relay.as_ref();
        let relay =
            relay.ok_or_else(|| NotSent::Never("neither relay.to nor jmap.submission is set".to_owned()))?;

        let client = Submitter {
            protocol: "jmap",
            user: self.account.user.clone(),
            remote: self.remote,
            host_name: None,
        };
        let recipients: Vec<&str> = envelope.recipients.iter().map(String::as_str).collect();
        let submitted = Submitted {
            sender: Some(envelope.sender.clone()),
            recipients: recipients.len(),
            message_id: message_id(&message),
            ..Submitted::default()
        };
        let message = Outgoing::generated(&services.threads, message);
        let letter =
            Letter { sender: &envelope.sender, recipients: &recipients, message, client: Some(&client) };

        let sent = relay.send(letter, time::now() + SUBMISSION_TIMEOUT).await;
        if let Err(SendError::Unavailable(why) | SendError::Later(why) | SendError::Unknown(why)) = &sent {
            client.note(&services.metrics, ClientOutcome::of_relay(why));
        }

        let reply = sent.map_err(|failure| match failure {
            SendError::Unavailable(why) | SendError::Later(why) => NotSent::Later(why),
            SendError::Never(why) => NotSent::Never(why),
            SendError::NoRecipients { addresses, reply } => NotSent::NoRecipients { addresses, reply },
            SendError::TooLarge { bytes_max } => NotSent::TooLarge { bytes_max },
            SendError::TooManyRecipients { count_max } => NotSent::TooManyRecipients { count_max },
            SendError::Unknown(why) => NotSent::Unknown(why),
        })?;
        client.note(&services.metrics, ClientOutcome::Served);
        client.log_sent(submitted, &reply);
        Ok(())
    }

    async fn check_script(&self, text: Arc<[u8]>) -> Result<(), String> {
        check_script(Some(&self.share), text, self.service.services.filter.upload_rules()).await
    }

    fn check_push(&self, url: &str, keys: Option<&PushKeys>) -> jmap::Result<()> {
        let pusher =
            self.service.pusher.as_ref().ok_or_else(|| unavailable("this node has no jmap.push.key"))?;
        pusher.check(url, keys)
    }
}
