//! A format-independent description of a legacy store (one written by the previous mail server), and
//! detection of its format.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{Keyword, MailboxId, MailboxName, SystemFlags, Uid};
use nfs_compat::{Fs, Result};

use super::acl::LegacyAcl;
use super::extent::BodyExtent;
use crate::format::maildir::layout::is_broken_path;
use crate::heal::LegacyDamage;

/// The on-disk format of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// Many messages in a file; flags in indexes only.
    Mdbox,
    /// A file for each message; flags in indexes only.
    Sdbox,
    Maildir,
}

/// How directories map to mailbox names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `.A.B` in the root. Maildir only.
    MaildirPlusPlus,
    /// `A/B`: the default for mdbox and sdbox, and Maildir with `LAYOUT=fs`.
    Directories,
    /// `LAYOUT=index`: directories are named by GUID, and the mailbox list index holds the names.
    Guids,
}

/// The location of a store, equivalent to Dovecot's `mail_location` and `mail_attachment_dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub kind: StoreKind,
    pub layout: Layout,
    pub root: PathBuf,
    /// `ALT=`. If messages are missing and this directory is absent, it is assumed to be unmounted and
    /// reading the store fails.
    pub alternative: Option<PathBuf>,
    /// `mail_attachment_dir`, for messages with external attachments.
    pub attachments: Option<PathBuf>,
}

/// The symlink in the root in which Dovecot records `ALT=`.
const ALTERNATIVE_LINK: &str = "dbox-alt-root";

impl Location {
    /// Detects the store at `root`. Returns `None` if there is no Maildir, mdbox or sdbox.
    ///
    /// The alternative storage comes from the store's symlink. The attachment directory is left unset,
    /// because only the configuration records it. A Maildir is assumed to be Maildir++ unless its root
    /// suggests another layout.
    pub fn recognise(fs: &dyn Fs, root: &Path) -> Result<Option<Self>> {
        let inside = names(fs, root)?;
        let has = |name: &str| inside.iter().any(|there| there == name);
        let is_mdbox = |name: &String| name.starts_with("m.") || name.starts_with("dovecot.map.index");
        let (kind, layout) = if names(fs, &root.join("storage"))?.iter().any(is_mdbox) {
            (StoreKind::Mdbox, layout_of(fs, &root.join("mailboxes"), false)?)
        } else if has("mailboxes") {
            (StoreKind::Sdbox, layout_of(fs, &root.join("mailboxes"), false)?)
        } else {
            let layout = layout_of(fs, root, true)?;
            if layout == Layout::MaildirPlusPlus && !has("cur") && !has(".INBOX") {
                return Ok(None);
            }
            (StoreKind::Maildir, layout)
        };

        let alternative = has(ALTERNATIVE_LINK).then(|| root.join(ALTERNATIVE_LINK));
        Ok(Some(Self { kind, layout, root: root.to_owned(), alternative, attachments: None }))
    }
}

/// Infers the layout from the names of the mailbox directories.
fn layout_of(fs: &dyn Fs, directory: &Path, is_maildir: bool) -> Result<Layout> {
    let mut mailboxes = Vec::new();
    for name in names(fs, directory)? {
        let own = if is_maildir { "cur" } else { "dovecot.index.log" };
        match fs.exists(&directory.join(&name).join(own)) {
            Ok(true) => mailboxes.push(name),
            Ok(false) => {}
            // A home that is a filesystem of its own has this directory, which only root can read.
            Err(error) if is_broken_path(&error) || name == "lost+found" => {}
            Err(error) => return Err(error),
        }
    }
    let is_guid = |name: &String| MailboxId::parse_hex(name).is_some();
    Ok(if !mailboxes.is_empty() && mailboxes.iter().all(is_guid) {
        Layout::Guids
    } else if is_maildir && mailboxes.iter().all(|name| name.starts_with('.')) {
        Layout::MaildirPlusPlus
    } else {
        Layout::Directories
    })
}

/// Lists the UTF-8 names in a directory. A missing directory is treated as empty.
pub(crate) fn names(fs: &dyn Fs, directory: &Path) -> Result<Vec<String>> {
    match fs.read_dir(directory) {
        Ok(entries) => Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect()),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// All metadata read from a legacy store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyStore {
    /// File paths are relative to this directory.
    pub root: PathBuf,
    /// Sorted by name.
    pub mailboxes: Vec<LegacyMailbox>,
    /// May include mailboxes that no longer exist.
    pub subscriptions: Vec<MailboxName>,
    /// One report per problem, naming the file, the problem and the action taken.
    pub damage: Vec<LegacyDamage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyMailbox {
    pub name: MailboxName,
    /// `None` if the UIDVALIDITY is lost, which invalidates the UIDs that clients have cached.
    pub uid_validity: Option<u32>,
    /// Greater than every UID that the store shows was ever assigned.
    pub uid_next: u32,
    /// True if none of Dovecot's state for the mailbox is lost. Otherwise higher UIDs may have been assigned,
    /// and flags may be stale.
    pub is_whole: bool,
    /// True if a source besides the mailbox's index confirms that no higher UID was assigned. The source is a
    /// Maildir's UID list or the mailbox list index, which usually does not track INBOX.
    pub is_vouched_for: bool,
    /// True if the index appears to be the last state served to clients: no other file shows later changes.
    pub has_last_modseqs: bool,
    pub highest_modseq: u64,
    pub guid: Option<[u8; 16]>,
    /// The first UID that no client has seen.
    pub first_recent: u32,
    /// True if LIST reported whether the mailbox has recent messages (RFC 3501 §7.2.2).
    pub was_marked: bool,
    pub access: LegacyAcl,
    /// Sorted by UID.
    pub messages: Vec<LegacyMessage>,
    /// Maildir messages with a pending expunge in the index log, whose files still exist. Sorted by UID.
    pub expunged: Vec<LegacyMessage>,
    /// Messages whose bodies are missing or truncated.
    pub damaged: Vec<DamagedMessage>,
}

/// A message whose file was missing or truncated before adoption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedMessage {
    pub uid: Uid,
    /// Relative to the store's root.
    pub file: Arc<str>,
    /// True if the body is truncated. The remaining part is then listed among the mailbox's messages.
    pub is_cut: bool,
    /// For a missing body, the message's index entry, if any. Its `extent` is a placeholder that cannot be
    /// read.
    pub indexed: Option<LegacyMessage>,
}

impl LegacyMailbox {
    /// True if clients may have seen UIDs at or above `uid_next`.
    pub fn may_have_higher_uids(&self) -> bool {
        self.uid_validity.is_some() && !self.is_whole && !self.is_vouched_for
    }

    pub(super) fn empty(name: MailboxName) -> Self {
        Self {
            name,
            uid_validity: None,
            uid_next: 1,
            is_whole: false,
            is_vouched_for: false,
            has_last_modseqs: false,
            highest_modseq: 1,
            guid: None,
            first_recent: 1,
            was_marked: false,
            access: LegacyAcl::default(),
            messages: Vec::new(),
            expunged: Vec::new(),
            damaged: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyMessage {
    pub uid: Uid,
    pub flags: SystemFlags,
    /// Sorted by name.
    pub keywords: Vec<Keyword>,
    pub modseq: u64,
    /// The GUID text as stored, which X-GUID and EMAILID returned. `None` if it is lost, so the message needs
    /// a new one.
    pub guid: Option<Arc<str>>,
    /// IMAP's INTERNALDATE, in UNIX seconds.
    pub internal_date: i64,
    /// When the message was saved to this mailbox. Only mdbox stores it in the index. Other formats use the
    /// cached date or the file's ctime, as Dovecot does.
    pub save_date: Option<i64>,
    /// The stored POP3 UIDL. `None` if clients saw one generated from `pop3_uidl_format`.
    pub pop3_uidl: Option<Arc<str>>,
    /// Messages with an order number come first in POP3.
    pub pop3_order: Option<u32>,
    /// Size in bytes with the stored line endings.
    pub size: u64,
    /// Size in bytes with CRLF line endings, or `None` if it was never computed.
    pub wire_size: Option<u64>,
    pub extent: BodyExtent,
}
