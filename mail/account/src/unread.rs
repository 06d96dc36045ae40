//! Messages that somebody could not read: the owner looks at each again, and finds it elsewhere in its file, or notes it as lost
//! ([`crate::lost`]), so that other sites are asked for it.
//!
//! Invariants
//! - A message that is shorter than it should be is not opened: no client is promised octets that do not come.
//! - A reader's word decides nothing. A message is lost if the owner, who knows that it still is one, finds it gone or cut off, and not
//!   if the volume does not answer. On a shared volume that is when this host's view cannot be an old one any more.
//! - A file that has left a Maildir is [`crate::observe`]'s to judge: another program may have removed the message.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::{EntryId, MailboxId};
use nfs_compat::Error;
use store::body::Body;
use store::format::Format;
use store::healed::{Harm, Healed};

use crate::astray::STALE_VIEW_US;
use crate::inherit::is_damage;
use crate::owner::Owner;
use crate::reader::ReadError;
use crate::setup::Now;
use crate::snapshot::MessageView;

/// Messages that are looked at in one share of lazy work.
const AT_A_TIME: usize = 100;

/// What readers leave for the owner, without waiting for it.
#[derive(Default)]
pub(crate) struct Unread(Mutex<BTreeSet<EntryId>>);

/// What the owner has yet to look at.
#[derive(Default)]
pub(crate) struct Suspects {
    pub(crate) unread: Arc<Unread>,
    /// With the time from which on, in UNIX microseconds.
    due: BTreeMap<EntryId, u64>,
}

impl Unread {
    /// Takes note of a message that could not be opened, and says what that is to its reader.
    pub(crate) fn note(&self, entry: EntryId, error: Error) -> ReadError {
        // A volume that does not answer is not asked again by the owner, for whom deliveries wait.
        if !is_damage(&error) {
            return error.into();
        }
        self.entries().insert(entry);
        ReadError::Gone
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    fn entries(&self) -> MutexGuard<'_, BTreeSet<EntryId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Suspects {
    /// When the next one is to be looked at.
    pub(crate) fn next_unix_us(&self) -> Option<u64> {
        if self.unread.is_empty() { self.due.values().min().copied() } else { Some(0) }
    }

    /// Those whose time has come. Of new ones that is `wait_us` from now.
    fn take_due(&mut self, now: Now, wait_us: u64) -> Vec<EntryId> {
        for entry in std::mem::take(&mut *self.unread.entries()) {
            self.due.entry(entry).or_insert(now.unix_us.saturating_add(wait_us));
        }
        let due = self.due.iter().filter(|(_, from_us)| **from_us <= now.unix_us);
        let due: Vec<_> = due.map(|(entry, _)| *entry).take(AT_A_TIME).collect();
        for entry in &due {
            self.due.remove(entry);
        }
        due
    }
}

/// Opens a message that is as long as it should be.
pub(crate) fn open_whole(format: &dyn Format, id: MailboxId, message: &MessageView) -> Result<Body, Error> {
    let mut body = format.open_sized(id, &message.base, (message.size, message.wire_size))?;
    let size = body.size()?;
    // With other line ends it is shorter, and the same to every client.
    if size < message.size && body.read_wire(message.wire_size.saturating_sub(1), 1)?.is_empty() {
        let what = format!("the file is cut off after {size} of {} octets", message.size);
        let source = std::io::Error::new(ErrorKind::UnexpectedEof, what);
        return Err(Error::new("read message in", body.file().path(), source));
    }
    Ok(body)
}

impl Owner {
    /// Looks at what readers could not open. What it notes counts with the turn.
    pub(crate) fn look_at_unread(&mut self, now: Now) {
        self.heal_cache();
        let wait_us = if self.is_shared() { STALE_VIEW_US } else { 0 };
        let due = self.suspects.take_due(now, wait_us);
        // What the files have in common is told once.
        let mut found: BTreeMap<(Harm, PathBuf, MailboxId, String), Vec<MessageView>> = BTreeMap::new();
        for entry in due {
            let Some((id, message, error)) = self.damage_of(entry) else { continue };
            let kind = if self.salvage(id, &message) {
                Harm::BodyFound
            } else if error.source.kind() == ErrorKind::NotFound {
                Harm::BodyGone
            } else {
                Harm::BodyDamaged
            };
            found.entry((kind, error.path, id, error.source.to_string())).or_default().push(message);
        }
        // Then it is the volume that is gone, and not the mail.
        if found.is_empty() || !self.has_journal() || self.check_volume().is_err() {
            return;
        }
        for ((kind, file, id, why), mut messages) in found {
            messages.sort_by_key(|message| message.uid);
            let which = self.which(id, messages.iter().map(|message| message.uid));
            let wrong = format!("messages cannot be read: {which}: {why}");
            if kind == Harm::BodyFound {
                self.heal(Healed::new(kind, file.display(), wrong, SALVAGED));
            } else {
                self.note_lost(
                    now,
                    messages.into_iter().map(|message| (message.entry, message.base.shared())).collect(),
                );
                self.heal_hollow(kind, &file, wrong);
            }
        }
    }

    /// What is wrong with the bytes of a message that is shown, if that is news.
    fn damage_of(&self, entry: EntryId) -> Option<(MailboxId, MessageView, Error)> {
        let (id, message) = self.image.shown(entry)?;
        if !self.image.building.awaited.has_bytes(entry) || self.image.dues.place.contains_key(&entry) {
            return None;
        }
        let error = open_whole(&*self.setup.format, id, &message).err()?;
        let has_left = error.is_not_found() && self.setup.format.is_listed(&message.base);
        (is_damage(&error) && !has_left).then(|| (id, message.clone(), error))
    }

    /// Whether a message that could not be read was found in its file, and can be read now.
    pub(crate) fn salvage(&self, id: MailboxId, message: &MessageView) -> bool {
        self.setup.format.salvage(&message.base, message.content.id()).unwrap_or_else(|error| {
            let what = format!("mailbox {id}, UID {}: {error}", message.uid);
            self.report("a message cannot be looked for in its damaged file", &what);
            false
        })
    }
}

/// What was done about [`Harm::BodyFound`].
pub(crate) const SALVAGED: &str = "they were found whole in the file, and have files of their own now";
