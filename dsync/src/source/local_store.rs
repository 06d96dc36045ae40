//! A source that is a mail store on this node's filesystem. Another server may still be using the store.
//!
//! It can be a Dovecot Maildir, mdbox, sdbox or mbox, or an account home of another Roost installation
//! (`roost_tree`).
//!
//! Invariants:
//! - The store is never modified. If its server moves files during a run, the next run finds them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use account::inspect::offline::OfflineAccount;
use account::snapshot::uidl::UidlFormat;
use account::{MailboxView, MessageView};
use message::wire::WireSizeCounter;
use model::{ContentId, Flag, MailboxId, ModSeq, Uid, UidValidity};
use nfs_compat::{EntryKind, Fs};
use store::body::Body;
use store::dovecot::{
    DecodedMessage, LegacyMailbox, LegacyMessage, LegacyStore, Location, MboxMessage, read, read_mbox,
};
use store::read_only::ReadOnlyFile;
use store::spool::Incoming;
use store::transform::Encoding;
use store::volume_io::IoClass;

use super::spool::{FetchedMessage, ImportSpool, SourceDates};
use super::survey::{SkippedMailbox, SourceSurvey};
use super::throttle::ReadThrottle;
use super::{dovecot_home, roost_tree};
use crate::Flags;
use crate::listing::{
    DateAndSize, SYNTHETIC_UID_VALIDITY, SourceListing, SourceMailbox, SourceMessage, SourceStatus,
    UnlistedMessages,
};
use crate::run::{SyncEnvironment, SyncError};

pub(crate) const READ_BYTES: usize = 256 << 10;
/// Handing a job to another thread costs more than reading a short message.
const MESSAGES_PER_JOB: usize = 25;

pub(crate) struct StoreSource {
    environment: SyncEnvironment,
    path: PathBuf,
    throttle: Option<ReadThrottle>,
    found: Option<Arc<ScannedStore>>,
}

pub(crate) enum ScannedStore {
    Dovecots {
        location: Location,
        encoding: Encoding,
        store: LegacyStore,
    },
    /// All mbox files at this path.
    Mbox {
        path: PathBuf,
        store: LegacyStore,
    },
    Ours(OfflineAccount),
}

impl ScannedStore {
    fn scan(environment: &SyncEnvironment, path: &Path) -> Result<Self, SyncError> {
        let fs = &environment.fs;
        let encoding = environment.volume.encoding().clone();
        let local_to_unix = environment.local_to_unix;

        let is_file = fs.metadata(path).is_ok_and(|found| found.kind == EntryKind::File);
        if !is_file && let Some(account) = roost_tree::read(environment, path)? {
            return Ok(Self::Ours(account));
        }
        let location = if is_file { None } else { dovecot_home::find_store(&**fs, path)? };
        if location.is_none()
            && fs.exists(path)?
            && let Some(mut store) = read_mbox(&**fs, path, &local_to_unix)?
        {
            dovecot_home::name_mboxes(&**fs, &mut store);
            return Ok(Self::Mbox { path: path.to_owned(), store });
        }
        let nothing = || {
            let path = path.display();
            format!(
                "{path} is not a Maildir, mdbox, sdbox, mbox or Roost account, or this node is \
                 not permitted to read it (check the owner, and node.sandbox_paths)"
            )
        };
        let location = location.ok_or_else(|| SyncError::Refused(nothing()))?;
        let mut store = read(&**fs, &location)?;
        fill_wire_sizes(&**fs, &location, &encoding, &mut store);
        Ok(Self::Dovecots { location, encoding, store })
    }

    pub(crate) fn messages(&self, mailbox: &str) -> Vec<SourceMessage> {
        match self {
            Self::Dovecots { store, .. } | Self::Mbox { store, .. } => find_mailbox(store, mailbox)
                .map_or_else(Vec::new, |legacy| legacy.messages.iter().map(message).collect()),
            Self::Ours(account) => roost_tree::messages(account, mailbox),
        }
    }

    /// Describes a mailbox for a search.
    pub(crate) fn view(&self, mailbox: &str) -> Option<Arc<MailboxView>> {
        match self {
            Self::Dovecots { store, .. } | Self::Mbox { store, .. } => {
                view(find_mailbox(store, mailbox)?).map(Arc::new)
            }
            Self::Ours(account) => roost_tree::view(account, mailbox).cloned(),
        }
    }

    /// Opens a message. Returns `None` if the UID does not exist. Blocking.
    pub(crate) fn open(&self, fs: &dyn Fs, mailbox: &str, uid: u32) -> Option<nfs_compat::Result<Body>> {
        Some(match self {
            Self::Dovecots { location, encoding, store } => {
                let message = find_message(find_mailbox(store, mailbox)?, uid)?;
                let decoded = DecodedMessage::open(fs, location, &message.extent, encoding);
                decoded.map(|decoded| decoded.into_body(false, SystemTime::UNIX_EPOCH))
            }
            Self::Mbox { path, store } => {
                open_in_mbox(fs, path, find_message(find_mailbox(store, mailbox)?, uid)?)
            }
            Self::Ours(account) => {
                let view = roost_tree::view(account, mailbox)?;
                account.open(view.id, &view.by_uid(Uid::new(uid)?)?)
            }
        })
    }

    /// Copies a message into the spool. Returns `None` if the UID does not exist. Blocking.
    fn copy(
        &self,
        fs: &dyn Fs,
        mailbox: &str,
        uid: u32,
        (incoming, uidls): (Incoming, &UidlFormat),
    ) -> Option<nfs_compat::Result<FetchedMessage>> {
        let (dates, uidl) = match self {
            Self::Dovecots { store, .. } | Self::Mbox { store, .. } => {
                let legacy = find_mailbox(store, mailbox)?;
                let message = find_message(legacy, uid)?;
                let uidl = match legacy.uid_validity.and_then(UidValidity::new) {
                    Some(validity) => uidls.legacy_uidl(validity, message),
                    None => message.pop3_uidl.clone(),
                };
                (SourceDates { internal: Some(message.internal_date), saved: message.save_date }, uidl)
            }
            Self::Ours(account) => {
                let message = roost_tree::view(account, mailbox)?.by_uid(Uid::new(uid)?)?;
                (
                    SourceDates { internal: Some(message.internal_date), saved: Some(message.save_date) },
                    message.uidl,
                )
            }
        };

        let body = self.open(fs, mailbox, uid)?.and_then(|body| incoming.finish_with(&body));
        Some(body.map(|body| FetchedMessage { uid, dates, body: Arc::new(body), uidl }))
    }
}

impl StoreSource {
    pub(crate) fn new(environment: SyncEnvironment, path: PathBuf, bytes_per_s: Option<u64>) -> Self {
        Self { environment, path, throttle: bytes_per_s.map(ReadThrottle::new), found: None }
    }

    pub(crate) async fn scanned(&mut self) -> Result<Arc<ScannedStore>, SyncError> {
        if let Some(found) = &self.found {
            return Ok(Arc::clone(found));
        }
        let environment = self.environment.clone();
        let path = self.path.clone();
        let found = Arc::new(
            self.environment
                .volume
                .run(IoClass::Command, move || ScannedStore::scan(&environment, &path))
                .await??,
        );
        self.found = Some(Arc::clone(&found));
        Ok(found)
    }

    pub(crate) async fn survey(&mut self) -> Result<SourceSurvey, SyncError> {
        self.found = None;
        let mut survey = match &*self.scanned().await? {
            ScannedStore::Dovecots { store, .. } | ScannedStore::Mbox { store, .. } => {
                survey(store, &self.path)
            }
            ScannedStore::Ours(account) => roost_tree::survey(account, &self.path),
        };
        crate::names::make_valid(&mut survey.mailboxes);
        Ok(survey)
    }

    pub(crate) async fn listing(
        &mut self,
        mailbox: &SourceMailbox,
    ) -> Result<(SourceListing, SourceStatus), SyncError> {
        let messages = self.scanned().await?.messages(&mailbox.path);
        Ok((SourceListing { messages, missing: UnlistedMessages::AreGone }, mailbox.status))
    }

    /// Copies messages into the spool. Also returns the last error if some could not be read.
    pub(crate) async fn fetch(
        &mut self,
        mailbox: &SourceMailbox,
        uids: &[u32],
        spooling: &ImportSpool,
    ) -> Result<(Vec<FetchedMessage>, Option<String>), SyncError> {
        let found = self.scanned().await?;
        let mut arrived = Vec::with_capacity(uids.len());
        let mut refused = None;
        // A throttled source pauses after each message.
        for some in uids.chunks(if self.throttle.is_some() { 1 } else { MESSAGES_PER_JOB }) {
            let fs = Arc::clone(&self.environment.fs);
            let found = Arc::clone(&found);
            let wanted: Vec<_> = some.iter().map(|uid| (*uid, spooling.begin())).collect();
            let name = mailbox.path.clone();
            let uidl_format = Arc::clone(&self.environment.uidl_format);
            let copy = move |(uid, incoming)| found.copy(&*fs, &name, uid, (incoming, &uidl_format));
            let copy_all = move || wanted.into_iter().filter_map(copy).collect::<Vec<_>>();

            for copied in self.environment.volume.run(IoClass::Command, copy_all).await? {
                match copied {
                    Ok(message) => {
                        if let Some(pace) = &mut self.throttle {
                            pace.consume(message.body.size).await;
                        }
                        arrived.push(message);
                    }
                    // A full local volume is not a fault of the source, so it ends the run.
                    Err(error) if error.is_full() => return Err(error.into()),
                    Err(error) => refused = Some(error.to_string()),
                }
            }
        }
        Ok((arrived, refused))
    }
}

fn survey(store: &LegacyStore, path: &Path) -> SourceSurvey {
    let mailbox = |legacy: &LegacyMailbox| SourceMailbox {
        wire: Vec::new(),
        path: legacy.name.as_str().to_owned(),
        name: legacy.name.clone(),
        special_use: None,
        status: status(legacy),
    };
    let damage = store.damage.iter().map(|damage| SkippedMailbox {
        path: path.display().to_string(),
        why: damage.to_string(),
        is_error: true,
    });
    SourceSurvey {
        mailboxes: store.mailboxes.iter().map(mailbox).collect(),
        subscriptions: Some(store.subscriptions.iter().map(|name| name.as_str().to_owned()).collect()),
        damage: damage.collect(),
        ..SourceSurvey::default()
    }
}

fn find_mailbox<'a>(store: &'a LegacyStore, mailbox: &str) -> Option<&'a LegacyMailbox> {
    store.mailboxes.iter().find(|legacy| legacy.name.as_str() == mailbox)
}

fn find_message(mailbox: &LegacyMailbox, uid: u32) -> Option<&LegacyMessage> {
    let at = mailbox.messages.binary_search_by_key(&uid, |message| message.uid.get()).ok()?;
    mailbox.messages.get(at)
}

fn open_in_mbox(fs: &dyn Fs, path: &Path, message: &LegacyMessage) -> nfs_compat::Result<Body> {
    let letter = MboxMessage::open(fs, path, &message.extent)?;
    let file = ReadOnlyFile::new(path, message.size, move |buffer, offset| letter.read_at(buffer, offset));
    Ok(Body::new(Box::new(file), false))
}

fn view(legacy: &LegacyMailbox) -> Option<MailboxView> {
    let describe = |message: &LegacyMessage| MessageView {
        flags: message.flags,
        keywords: (!message.keywords.is_empty()).then(|| message.keywords.as_slice().into()),
        internal_date: message.internal_date,
        save_date: message.save_date.unwrap_or(message.internal_date),
        wire_size: message.wire_size.unwrap_or(message.size),
        size: message.size,
        ..MessageView::blank(message.uid, ModSeq(message.modseq))
    };
    let id = MailboxId::from_bytes(legacy.guid.unwrap_or_default());
    let uid_validity = UidValidity::new(status(legacy).uid_validity)?;
    Some(MailboxView::from_messages(id, uid_validity, legacy.messages.iter().map(describe).collect()))
}

/// The status has no mod-sequence, so every run compares all messages.
fn status(legacy: &LegacyMailbox) -> SourceStatus {
    SourceStatus {
        uid_validity: legacy.uid_validity.unwrap_or_else(|| synthetic_uid_validity(legacy)),
        uid_next: legacy.uid_next,
        messages: u32::try_from(legacy.messages.len()).unwrap_or(u32::MAX),
        modseq: None,
    }
}

/// Derives a UIDVALIDITY from the contents of a mailbox that has none. Its UIDs are assigned by position, so
/// removing a message must invalidate them.
fn synthetic_uid_validity(legacy: &LegacyMailbox) -> u32 {
    let facts = legacy
        .messages
        .iter()
        .flat_map(|message| [message.internal_date.to_le_bytes(), message.size.to_le_bytes()].concat());
    let hash = ContentId::of(&facts.collect::<Vec<u8>>());
    let [a, b, c, d, ..] = *hash.as_bytes();
    SYNTHETIC_UID_VALIDITY | u32::from_le_bytes([a, b, c, d])
}

/// Computes the CRLF sizes of messages without stored UIDs, because they are matched by date and size.
fn fill_wire_sizes(fs: &dyn Fs, location: &Location, encoding: &Encoding, store: &mut LegacyStore) {
    let without_uid = store.mailboxes.iter_mut().filter(|mailbox| mailbox.uid_validity.is_none());
    for message in without_uid.flat_map(|mailbox| &mut mailbox.messages) {
        if message.wire_size.is_some() {
            continue;
        }

        // An unreadable message is reported later, when it is copied.
        let Ok(mut plain) = DecodedMessage::open(fs, location, &message.extent, encoding) else { continue };
        let mut counter = WireSizeCounter::default();
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(count @ 1..) = plain.read_at(&mut buffer, counter.stored()) {
            counter.push(buffer.get(..count).unwrap_or_default());
        }
        message.wire_size = Some(counter.size());
    }
}

fn message(former: &LegacyMessage) -> SourceMessage {
    let keywords = former.keywords.iter().cloned().map(Flag::Keyword);
    let flags: Flags = former.flags.iter().map(Flag::System).chain(keywords).collect();
    let facts = former.wire_size.map(|size| DateAndSize { internal_date: former.internal_date, size });
    SourceMessage { uid: former.uid.get(), flags, facts }
}
