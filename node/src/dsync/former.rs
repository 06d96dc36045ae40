//! A source that is a mail store on this node's filesystem. Another server may still be using the store.
//!
//! It can be a Dovecot Maildir, mdbox, sdbox or mbox, or an account home of another Roost installation
//! (`ours`).
//!
//! Invariants:
//! - The store is never modified. If its server moves files during a run, the next run finds them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::uidl::UidlFormat;
use account::unowned::Unowned;
use dsync::Flags;
use dsync::source::{Facts, Listing, Mailbox, Message, Missing, Status, UNNUMBERED};
use message::wire::Counter;
use model::{ContentId, Flag, MailboxName, UidValidity};
use nfs_compat::{EntryKind, Fs};
use store::dovecot::{
    FormerMailbox, FormerMessage, FormerStore, Location, MboxMessage, Plain, read, read_mbox,
};
use store::spool::{Incoming, Spooled};

use super::pace::Pace;
use super::spooling::{Arrived, Dates, Spooling};
use super::survey::{LeftOut, Survey};
use super::{Trouble, ours};
use crate::asking::Services;
use crate::time;

const READ_BYTES: usize = 256 << 10;

pub(super) struct Former {
    services: Arc<Services>,
    fs: Arc<dyn Fs>,
    path: PathBuf,
    pace: Option<Pace>,
    found: Option<Arc<Found>>,
}

enum Found {
    Dovecots {
        location: Location,
        store: FormerStore,
    },
    /// All mbox files at this path.
    Mbox {
        path: PathBuf,
        store: FormerStore,
    },
    Ours(Unowned),
}

impl Found {
    fn look(fs: &Arc<dyn Fs>, path: &Path) -> Result<Self, Trouble> {
        let is_file = fs.metadata(path).is_ok_and(|found| found.kind == EntryKind::File);
        if !is_file && let Some(account) = ours::read(fs, path)? {
            return Ok(Self::Ours(account));
        }
        let location = if is_file { None } else { Location::recognise(&**fs, path)? };
        if location.is_none()
            && fs.exists(path)?
            && let Some(store) = read_mbox(&**fs, path, &time::of_local)?
        {
            return Ok(Self::Mbox { path: path.to_owned(), store });
        }
        let nothing = || {
            let path = path.display();
            format!(
                "{path} is not a Maildir, mdbox, sdbox, mbox or Roost account, or this node is \
                 not permitted to read it"
            )
        };
        let location = location.ok_or_else(|| Trouble::Refused(nothing()))?;
        let mut store = read(&**fs, &location)?;
        measure(&**fs, &location, &mut store);
        Ok(Self::Dovecots { location, store })
    }

    fn messages(&self, mailbox: &MailboxName) -> Vec<Message> {
        match self {
            Self::Dovecots { store, .. } | Self::Mbox { store, .. } => of(store, mailbox)
                .map_or_else(Vec::new, |former| former.messages.iter().map(message).collect()),
            Self::Ours(account) => ours::messages(account, mailbox),
        }
    }

    /// Copies a message into the spool. Returns `None` if the UID does not exist. Blocking.
    fn copy(
        &self,
        fs: &dyn Fs,
        mailbox: &MailboxName,
        uid: u32,
        (incoming, uidls): (Incoming, &UidlFormat),
    ) -> Option<nfs_compat::Result<Arrived>> {
        let store = match self {
            Self::Dovecots { store, .. } | Self::Mbox { store, .. } => store,
            Self::Ours(account) => return ours::copy(account, mailbox, uid, incoming),
        };
        let FormerMailbox { messages, uid_validity, .. } = of(store, mailbox)?;
        let at = messages.binary_search_by_key(&uid, |message| message.uid.get()).ok()?;
        let message = messages.get(at)?;
        let dates = Dates { internal: Some(message.internal_date), saved: message.save_date };
        let uidl = match uid_validity.and_then(UidValidity::new) {
            Some(validity) => uidls.of_former(validity, message),
            None => message.pop3_uidl.clone(),
        };
        let arrived = |body| Arrived { uid, dates, body: Arc::new(body), uidl };
        let body = match self {
            Self::Mbox { path, .. } => copy_letter(fs, path, message, incoming),
            Self::Dovecots { location, .. } => copy(fs, location, message, incoming),
            Self::Ours(_) => return None,
        };
        Some(body.map(arrived))
    }
}

impl Former {
    pub(super) fn new(
        services: Arc<Services>,
        fs: Arc<dyn Fs>,
        path: PathBuf,
        bytes_per_s: Option<u64>,
    ) -> Self {
        Self { services, fs, path, pace: bytes_per_s.map(Pace::new), found: None }
    }

    async fn found(&mut self) -> Result<Arc<Found>, Trouble> {
        if let Some(found) = &self.found {
            return Ok(Arc::clone(found));
        }
        let (fs, path) = (Arc::clone(&self.fs), self.path.clone());
        let found = Arc::new(self.services.threads.run_command(move || Found::look(&fs, &path)).await??);
        self.found = Some(Arc::clone(&found));
        Ok(found)
    }

    pub(super) async fn survey(&mut self) -> Result<Survey, Trouble> {
        self.found = None;
        Ok(match &*self.found().await? {
            Found::Dovecots { store, .. } | Found::Mbox { store, .. } => survey(store, &self.path),
            Found::Ours(account) => ours::survey(account, &self.path),
        })
    }

    pub(super) async fn listing(&mut self, mailbox: &Mailbox) -> Result<(Listing, Status), Trouble> {
        let messages = self.found().await?.messages(&mailbox.name);
        Ok((Listing { messages, missing: Missing::AreGone }, mailbox.status))
    }

    /// Copies messages into the spool. Also returns the last error if some could not be read.
    pub(super) async fn fetch(
        &mut self,
        mailbox: &Mailbox,
        uids: &[u32],
        spooling: &Spooling,
    ) -> Result<(Vec<Arrived>, Option<String>), Trouble> {
        let found = self.found().await?;
        let (mut arrived, mut refused) = (Vec::with_capacity(uids.len()), None);
        for uid in uids.iter().copied() {
            let (fs, found, incoming) = (Arc::clone(&self.fs), Arc::clone(&found), spooling.begin());
            let (name, registry) = (mailbox.name.clone(), Arc::clone(&self.services.registry));
            let copy = move || found.copy(&*fs, &name, uid, (incoming, &registry.limits().uidl_format));
            match self.services.threads.run_command(copy).await? {
                None => {}
                Some(Ok(message)) => {
                    if let Some(pace) = &mut self.pace {
                        pace.keep(message.body.size).await;
                    }
                    arrived.push(message);
                }
                // A full local volume is not a fault of the source, so it ends the run.
                Some(Err(error)) if error.is_full() => return Err(error.into()),
                Some(Err(error)) => refused = Some(error.to_string()),
            }
        }
        Ok((arrived, refused))
    }
}

fn survey(store: &FormerStore, path: &Path) -> Survey {
    let mailbox = |former: &FormerMailbox| Mailbox {
        wire: Vec::new(),
        path: former.name.as_str().to_owned(),
        name: former.name.clone(),
        special_use: None,
        status: status(former),
    };
    let damage = store.damage.iter().map(|damage| LeftOut {
        path: path.display().to_string(),
        why: damage.clone(),
        is_trouble: true,
    });
    Survey {
        mailboxes: store.mailboxes.iter().map(mailbox).collect(),
        subscriptions: Some(store.subscriptions.iter().map(|name| name.as_str().to_owned()).collect()),
        damage: damage.collect(),
        ..Survey::default()
    }
}

fn of<'a>(store: &'a FormerStore, mailbox: &MailboxName) -> Option<&'a FormerMailbox> {
    store.mailboxes.iter().find(|former| former.name == *mailbox)
}

fn copy(
    fs: &dyn Fs,
    location: &Location,
    message: &FormerMessage,
    incoming: Incoming,
) -> nfs_compat::Result<Spooled> {
    let mut plain = Plain::open(fs, location, &message.place)?;
    let mut buffer = vec![0; READ_BYTES];
    write_all(incoming, |offset| {
        let count = plain.read_at(&mut buffer, offset)?;
        Ok(buffer.get(..count).unwrap_or_default().to_vec())
    })
}

/// Copies a message from an mbox into the spool.
fn copy_letter(
    fs: &dyn Fs,
    path: &Path,
    message: &FormerMessage,
    incoming: Incoming,
) -> nfs_compat::Result<Spooled> {
    let letter = MboxMessage::open(fs, path, &message.place)?;
    let mut buffer = vec![0; READ_BYTES];
    write_all(incoming, |offset| {
        let count = letter.read_at(&mut buffer, offset)?;
        Ok(buffer.get(..count).unwrap_or_default().to_vec())
    })
}

/// Spools the bytes that `read` returns for successive offsets, until it returns none.
pub(super) fn write_all(
    mut incoming: Incoming,
    mut read: impl FnMut(u64) -> nfs_compat::Result<Vec<u8>>,
) -> nfs_compat::Result<Spooled> {
    let mut offset = 0;
    loop {
        let octets = read(offset)?;
        if octets.is_empty() {
            return incoming.finish();
        }
        incoming.write(&octets)?;
        offset += octets.len() as u64;
    }
}

/// The status has no mod-sequence, so every run compares all messages.
fn status(former: &FormerMailbox) -> Status {
    Status {
        uid_validity: former.uid_validity.unwrap_or_else(|| unnumbered(former)),
        uid_next: former.uid_next,
        messages: u32::try_from(former.messages.len()).unwrap_or(u32::MAX),
        modseq: None,
    }
}

/// Derives a UIDVALIDITY from the contents of a mailbox that has none. Its UIDs are assigned by position, so
/// removing a message must invalidate them.
fn unnumbered(former: &FormerMailbox) -> u32 {
    let facts = former
        .messages
        .iter()
        .flat_map(|message| [message.internal_date.to_le_bytes(), message.size.to_le_bytes()].concat());
    let hash = ContentId::of(&facts.collect::<Vec<u8>>());
    let [a, b, c, d, ..] = *hash.as_bytes();
    UNNUMBERED | u32::from_le_bytes([a, b, c, d])
}

/// Computes the CRLF sizes of messages without stored UIDs, because they are matched by date and size.
fn measure(fs: &dyn Fs, location: &Location, store: &mut FormerStore) {
    let unnumbered = store.mailboxes.iter_mut().filter(|mailbox| mailbox.uid_validity.is_none());
    for message in unnumbered.flat_map(|mailbox| &mut mailbox.messages) {
        if message.wire_size.is_some() {
            continue;
        }
        // An unreadable message is reported later, when it is copied.
        let Ok(mut plain) = Plain::open(fs, location, &message.place) else { continue };
        let (mut counter, mut buffer) = (Counter::default(), vec![0; READ_BYTES]);
        while let Ok(count @ 1..) = plain.read_at(&mut buffer, counter.stored()) {
            counter.push(buffer.get(..count).unwrap_or_default());
        }
        message.wire_size = Some(counter.size());
    }
}

fn message(former: &FormerMessage) -> Message {
    let keywords = former.keywords.iter().cloned().map(Flag::Keyword);
    let flags: Flags = former.flags.iter().map(Flag::System).chain(keywords).collect();
    let facts = former.wire_size.map(|size| Facts { internal_date: former.internal_date, size });
    Message { uid: former.uid.get(), flags, facts }
}
