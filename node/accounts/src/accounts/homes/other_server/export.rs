//! Writes a snapshot of an account as a store that Dovecot can open. All functions block.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::{MailboxView, MessageView, Snapshot};
use model::{MailboxId, MailboxName};
use nfs_compat::Fs;
use store::body::Body;
use store::dovecot::release::{Mailbox, Message, Release, ReleaseError, ReleaseFormat};
use store::dovecot::{Guids, Layout, MaildirQuota};
use store::format::maildir::NameEscape;

use crate::time;

/// Messages between progress updates.
const PROGRESS_EVERY: u64 = 100;

/// Where an export is written.
pub struct Destination {
    pub root: PathBuf,
    pub to: ReleaseFormat,
    /// The layout that Dovecot is configured with. Without one, the names decide.
    pub layout: Option<Layout>,
}

impl Destination {
    /// Fails if Dovecot could not open one of the mailboxes. `escape` is `mail.name_escape`.
    pub fn begin(
        &self,
        fs: Arc<dyn Fs>,
        snapshot: &Snapshot,
        escape: NameEscape,
    ) -> Result<Release, ReleaseError> {
        let escape =
            if self.layout == Some(Layout::MaildirPlusPlus) { escape } else { NameEscape::default() };
        let now = u32::try_from(time::unix_s()).unwrap_or(u32::MAX);
        let names: Vec<_> = snapshot.mailboxes.views().map(|(name, _)| escape.stored(name)).collect();

        let begun = match self.layout {
            Some(layout) => {
                Release::begin_with_layout(fs, &self.root, self.to, layout, &Vec::from_iter(&names), now)?
            }
            None => Release::begin(fs, &self.root, self.to, &names, now)?,
        };
        Ok(begun.with_escape(escape))
    }
}

/// What an export has left out, and what the operator needs to configure Dovecot.
#[derive(Default)]
pub struct Written {
    /// Number of messages expunged during the export.
    expunged: u64,
    /// Messages that were not expunged but whose bodies are missing.
    pub lost: Vec<String>,
    pub needs_fs_layout: bool,
    /// The name of the active script in the export.
    pub active_script: Option<String>,
}

impl Written {
    pub fn messages_of(&self, snapshot: &Snapshot) -> u64 {
        snapshot.messages.saturating_sub(self.expunged + self.lost.len() as u64)
    }
}

pub enum ReleasedBody {
    Found(Box<Body>),
    Expunged,
    Lost,
}

/// Where an export gets its bodies, and shows its progress. Blocking.
pub trait ReleaseBodies {
    type Error: From<nfs_compat::Error> + From<ReleaseError>;

    fn open(
        &mut self,
        name: &MailboxName,
        mailbox: MailboxId,
        message: &MessageView,
    ) -> Result<ReleasedBody, Self::Error>;

    fn progress(&mut self, done: u64, total: u64) -> Result<(), Self::Error>;
}

/// Writes the whole account. Blocking.
pub fn write_contents<B: ReleaseBodies>(
    mut release: Release,
    snapshot: &Snapshot,
    guids: &Guids,
    bodies: &mut B,
) -> Result<Written, B::Error> {
    let mut written = Written { needs_fs_layout: release.needs_fs_layout(), ..Written::default() };
    let mut done = 0;
    let mut used = (0, 0);

    for (name, view) in snapshot.mailboxes.views() {
        let orders = snapshot.metadata.legacy.pop3_orders(view);
        let mut mailbox = release.mailbox(&export_mailbox(snapshot, name, view, !orders.is_empty()))?;
        for message in view.iter() {
            match bodies.open(name, view.id, &message)? {
                ReleasedBody::Found(body) => {
                    let guid = guids.of(message.message);
                    let order = orders.get(&message.uid).copied();
                    mailbox.push(&export_message(&message, &guid, order), &body)?;
                    used = (used.0 + message.size, used.1 + 1);
                }
                ReleasedBody::Expunged => written.expunged += 1,
                ReleasedBody::Lost => written.lost.push(format!("{name}, UID {}", message.uid)),
            }

            done += 1;
            if done % PROGRESS_EVERY == 0 {
                bodies.progress(done, snapshot.messages)?;
            }
        }
        mailbox.finish()?;
    }

    let quota = snapshot.quota.current();
    if quota.bytes.or(quota.messages).is_some() {
        release.quota(
            MaildirQuota { bytes: quota.bytes.unwrap_or(0), messages: quota.messages.unwrap_or(0) },
            used,
        )?;
    }

    for script in &snapshot.scripts.all {
        let called = release.script(&script.name, &script.text)?;
        if script.active {
            written.active_script = Some(called);
        }
    }

    let subscriptions: Vec<MailboxName> = snapshot.subscriptions.iter().cloned().collect();
    release.finish(&subscriptions)?;
    Ok(written)
}

fn export_mailbox(
    snapshot: &Snapshot,
    name: &MailboxName,
    view: &MailboxView,
    has_pop3_orders: bool,
) -> Mailbox {
    let keywords: BTreeSet<_> = view.flags_from(0).flat_map(|marks| marks.keywords().to_vec()).collect();
    Mailbox {
        name: name.clone(),
        guid: snapshot.metadata.legacy.guid(view),
        uid_validity: view.uid_validity,
        uid_next: view.uid_next,
        highest_modseq: view.highest_modseq.0,
        first_recent: view.recent.load(Ordering::Acquire).saturating_add(1),
        keywords: keywords.into_iter().collect(),
        has_pop3_uidls: view.iter().any(|message| message.uidl.is_some()),
        has_pop3_orders,
        access: snapshot.access.get(view.id).cloned().unwrap_or_default(),
    }
}

fn export_message<'a>(message: &'a MessageView, guid: &'a str, pop3_order: Option<u32>) -> Message<'a> {
    Message {
        uid: message.uid,
        flags: message.flags,
        keywords: message.keywords.as_deref().unwrap_or_default(),
        modseq: message.modseq.0,
        id: message.message,
        guid,
        pop3_order,
        internal_date: message.internal_date,
        save_date: message.save_date,
        wire_size: message.wire_size,
        pop3_uidl: message.uidl.as_deref(),
        base: &message.base,
    }
}
