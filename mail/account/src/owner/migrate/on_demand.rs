//! Adopts the messages of a Maildir's folders when they are needed, and otherwise in the background.
//!
//! Opening the account adopts INBOX. Each other folder gets its name, UIDVALIDITY and ACL, and then waits. Until its
//! messages are read, their usage is taken from the file names.
//!
//! Invariants:
//! - A request adopts the folders that it can see or change before it runs, so no client sees a waiting folder empty.
//! - The background work only reads files. Each folder is then adopted in one step, as if a request had needed it.
//! - Nothing waits in a replicated account, because a peer site would complete the adoption without the messages.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::{MailboxId, MailboxName};
use store::format::maildir::named_wire_size;
use store::format::{Examined, FoundMailbox};

use crate::api::replication::SyncRequest;
use crate::api::{Change, Maintenance, Request, Scan, SeenChange};
use crate::owner::setup::AdoptionTiming;
use crate::owner::{Now, Owner};
use crate::snapshot::quota::QuotaAmount;

/// The background work leaves this much time to the client that has opened the account.
const HEAD_START_US: u64 = 5_000_000;
/// Files read in one tick. Requests wait meanwhile.
const FILES_PER_TICK: usize = 256;

/// The folders that wait, and the progress of the background work.
#[derive(Default)]
pub(crate) struct WaitingFolders {
    folders: BTreeMap<MailboxId, WaitingFolder>,
    /// True while the account is being opened, if folders may wait.
    is_accepting: bool,
}

struct WaitingFolder {
    unread: Vec<Arc<str>>,
    read: HashMap<Arc<str>, Examined>,
    /// False if a file's name does not state its size.
    has_known_size: bool,
    /// True if a file's key is missing. Only a request then tries again.
    lacks_key: bool,
}

impl WaitingFolders {
    pub(crate) fn contains(&self, id: MailboxId) -> bool {
        self.folders.contains_key(&id)
    }

    /// Whether the folder waits, or may be about to wait again after a restart.
    pub(crate) fn is_unseen(&self, id: MailboxId) -> bool {
        self.is_accepting || self.contains(id)
    }

    /// What the background work has learned about a file.
    pub(crate) fn examined(&self, id: MailboxId, base: &str) -> Option<Examined> {
        self.folders.get(&id)?.read.get(base).cloned()
    }
}

/// The mailboxes whose messages a request depends on.
enum NeededMail<'a> {
    Nothing,
    In(MailboxId),
    /// The named mailbox, if any, and those that the quota needs. The source of a copy is selected, so it is adopted.
    Named(Option<&'a MailboxName>),
    All,
}

impl<'a> NeededMail<'a> {
    fn of(request: &'a Request) -> Self {
        match request {
            Request::Scan(Scan::NewMailboxes)
            | Request::Maintenance(Maintenance::Flush)
            | Request::Sync(SyncRequest::FirstUse { .. }) => Self::Nothing,
            Request::Scan(Scan::Messages { mailbox: Some(mailbox) }) | Request::Translate { mailbox, .. } => {
                Self::In(*mailbox)
            }
            Request::Change(change) => Self::of_change(change),
            Request::Scan(Scan::Messages { mailbox: None })
            | Request::Maintenance(_)
            | Request::Numbering(_)
            | Request::Sync(_)
            | Request::Import(_)
            | Request::Explain(_) => Self::All,
        }
    }

    fn of_change(change: &'a Change) -> Self {
        match change {
            Change::Append(append) | Change::Discard(append) | Change::Replace { append, .. } => {
                Self::Named(Some(&append.mailbox))
            }
            Change::Copy { to, .. } | Change::Move { to, .. } => Self::Named(Some(to)),
            Change::Grant { mailbox, .. } => Self::Named(Some(mailbox)),
            Change::Annotate { mailbox, .. } => Self::Named(mailbox.as_ref()),
            Change::EditFlags(edit) | Change::PrivateSeen { change: SeenChange::Edit(edit), .. } => {
                Self::In(edit.mailbox.mailbox)
            }
            Change::Expunge { mailbox, .. } => Self::In(mailbox.mailbox),
            Change::Create { .. }
            | Change::PrivateSeen { change: SeenChange::Adopt { .. }, .. }
            | Change::Subscribe { .. }
            | Change::EditScript(_)
            | Change::RecordSieveHistory(_) => Self::Nothing,
            Change::Delete { .. } | Change::Rename { .. } => Self::All,
        }
    }
}

impl Owner {
    /// Runs the search for mailboxes with which an account is opened. The folders that it finds may wait.
    pub(crate) fn with_waiting_folders<T>(&mut self, discover: impl FnOnce(&mut Self) -> T) -> T {
        self.adoption.waiting.is_accepting = self.setup.adoption == AdoptionTiming::OnDemand
            && self.setup.format.maildir().is_some()
            && self.setup.sites.count() == 0
            && !self.recovery.lost_state;
        let discovered = discover(self);
        self.adoption.waiting.is_accepting = false;
        discovered
    }

    /// Leaves a claimed folder's messages for later. Returns false if they are to be adopted now.
    pub(crate) fn let_wait(&mut self, id: MailboxId) -> bool {
        if !self.adoption.waiting.is_accepting || id == self.image.state.inbox() || !self.is_adopting(id) {
            return false;
        }
        // Messages that an interrupted adoption has journaled would count twice.
        let has_begun = self.image.state.has_entries(id);
        let unread = self.setup.format.list(id).unwrap_or_default();
        if has_begun || unread.is_empty() {
            return false;
        }

        let sizes: Vec<_> = unread.iter().filter_map(|base| named_wire_size(base)).collect();
        let bytes = sizes.iter().fold(0, |sum: u64, size| sum.saturating_add(*size));
        self.image.view_builder.unadopted.insert(id, QuotaAmount { bytes, messages: unread.len() as u64 });

        let has_known_size = sizes.len() == unread.len();
        let folder = WaitingFolder { unread, read: HashMap::new(), has_known_size, lacks_key: false };
        self.adoption.waiting.folders.insert(id, folder);
        true
    }

    pub(crate) fn end_waiting(&mut self, id: MailboxId) {
        self.adoption.waiting.folders.remove(&id);
        self.image.view_builder.unadopted.remove(&id);
    }

    /// Adopts the folders that these requests need. [`Self::commit`] does that too.
    pub fn adopt_for(&mut self, now: Now, requests: &[Request]) {
        for request in requests {
            if self.adoption.waiting.folders.is_empty() {
                return;
            }

            match NeededMail::of(request) {
                NeededMail::Nothing => {}
                NeededMail::In(id) => self.adopt_waiting(now, id),
                NeededMail::Named(name) => self.adopt_named(now, name),
                NeededMail::All => self.adopt_all_waiting(now),
            }
        }
    }

    /// A quota also needs the folders whose size is unknown.
    fn adopt_named(&mut self, now: Now, name: Option<&MailboxName>) {
        let named = name.and_then(|name| Some(self.image.view_builder.named(&self.image.state, name)?.id));
        let has_quota = self.setup.quota.current().limits_bytes();
        let needed = self.adoption.waiting.folders.iter().filter_map(|(id, folder)| {
            (Some(*id) == named || has_quota && !folder.has_known_size).then_some(*id)
        });

        for id in needed.collect::<Vec<_>>() {
            self.adopt_waiting(now, id);
        }
    }

    pub(crate) fn adopt_all_waiting(&mut self, now: Now) {
        for id in self.adoption.waiting.folders.keys().copied().collect::<Vec<_>>() {
            self.adopt_waiting(now, id);
        }
    }

    fn adopt_waiting(&mut self, now: Now, id: MailboxId) {
        if !self.adoption.waiting.contains(id) {
            return;
        }
        let name = self.image.view_builder.name_of(&self.image.state, id).filter(|_| self.is_healthy());
        let Some(name) = name else { return self.end_waiting(id) };
        let Err(refused) = self.adopt_mailbox(now, &FoundMailbox { name, id: Some(id) }) else { return };

        self.log_failure("a mailbox directory cannot be adopted", &refused);
        self.scan.has_all_mailboxes = false;
        // After any other failure, the folder is like one that could not be adopted when the account was opened.
        match self.scan.missing_key.take().and(self.adoption.waiting.folders.get_mut(&id)) {
            Some(folder) => folder.lacks_key = true,
            None => self.end_waiting(id),
        }
        if self.is_healthy() && self.commit_now(now).is_ok() {
            self.publish();
        }
    }

    /// When the background work is next due, in UNIX microseconds.
    pub fn next_adoption_step(&self) -> Option<u64> {
        let is_waiting = self.adoption.waiting.folders.values().any(|folder| !folder.lacks_key);
        is_waiting.then(|| self.began.unix_us.saturating_add(HEAD_START_US))
    }

    /// Reads some files of a waiting folder, and adopts it once all are read.
    pub(crate) fn adopt_in_background(&mut self, now: Now) {
        if self.next_adoption_step().is_none_or(|due| now.unix_us < due) {
            return;
        }
        let next = self.adoption.waiting.folders.iter_mut().find(|(_, folder)| !folder.lacks_key);
        let Some((&id, folder)) = next else { return };

        let bases = folder.unread.split_off(folder.unread.len().saturating_sub(FILES_PER_TICK));
        let examined = self.examine_files(id, &bases, |_| None);
        let Some(folder) = self.adoption.waiting.folders.get_mut(&id) else { return };
        // A file that fails is read again by the adoption, which decides what the error means.
        let read =
            bases.into_iter().zip(examined).filter_map(|(base, examined)| Some((base, examined.ok()?)));
        folder.read.extend(read);

        if folder.unread.is_empty() {
            self.adopt_waiting(now, id);
        }
    }
}
