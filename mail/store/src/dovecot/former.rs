//! What a former server knew of an account, whatever it kept it in.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{Keyword, MailboxId, MailboxName, SystemFlags, Uid};
use nfs_compat::{Fs, Result};

use super::access::FormerAccess;
use super::place::Place;
use crate::format::maildir::layout::is_broken_path;

/// How a store keeps its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Many messages in a file; flags in indexes only.
    Mdbox,
    /// A file for each message; flags in indexes only.
    Sdbox,
    Maildir,
}

/// How directories lead to names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `.A.B` in the root. Of Maildir only.
    MaildirPlusPlus,
    /// `A/B`: mdbox and sdbox as a rule, and Maildir with `LAYOUT=fs`.
    Directories,
    /// Directories are called by GUIDs, and the list index has the names: `LAYOUT=index`.
    Guids,
}

/// Where a store is: what `mail_location` and `mail_attachment_dir` said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub kind: Kind,
    pub layout: Layout,
    pub root: PathBuf,
    /// `ALT=`. If messages are missing and this is not there, it counts as not mounted, and the store is not read.
    pub alternative: Option<PathBuf>,
    /// `mail_attachment_dir`, for messages whose parts lie there.
    pub attachments: Option<PathBuf>,
}

/// What Dovecot leaves in the root to remember `ALT=` by.
const ALTERNATIVE_LINK: &str = "dbox-alt-root";

impl Location {
    /// Recognises what lies at `root`. `None`: no store of these kinds.
    ///
    /// The alternative storage is the one that the store remembers; attachments are known to the configuration only. A Maildir is
    /// taken for Maildir++ if nothing in its root speaks for another layout.
    pub fn recognise(fs: &dyn Fs, root: &Path) -> Result<Option<Self>> {
        let inside = names(fs, root)?;
        let has = |name: &str| inside.iter().any(|there| there == name);
        let is_mdbox = |name: &String| name.starts_with("m.") || name.starts_with("dovecot.map.index");
        let (kind, layout) = if names(fs, &root.join("storage"))?.iter().any(is_mdbox) {
            (Kind::Mdbox, layout_of(fs, &root.join("mailboxes"), false)?)
        } else if has("mailboxes") {
            (Kind::Sdbox, layout_of(fs, &root.join("mailboxes"), false)?)
        } else {
            let layout = layout_of(fs, root, true)?;
            if layout == Layout::MaildirPlusPlus && !has("cur") {
                return Ok(None);
            }
            (Kind::Maildir, layout)
        };
        let alternative = has(ALTERNATIVE_LINK).then(|| root.join(ALTERNATIVE_LINK));
        Ok(Some(Self { kind, layout, root: root.to_owned(), alternative, attachments: None }))
    }
}

/// The layout that the names of mailbox directories speak for.
fn layout_of(fs: &dyn Fs, directory: &Path, is_maildir: bool) -> Result<Layout> {
    let mut mailboxes = Vec::new();
    for name in names(fs, directory)? {
        let own = if is_maildir { "cur" } else { "dovecot.index.log" };
        match fs.exists(&directory.join(&name).join(own)) {
            Ok(true) => mailboxes.push(name),
            Ok(false) => {}
            Err(error) if is_broken_path(&error) => {}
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

/// Names in a directory that are text; none if it is not there.
pub(crate) fn names(fs: &dyn Fs, directory: &Path) -> Result<Vec<String>> {
    match fs.read_dir(directory) {
        Ok(entries) => Ok(entries.into_iter().filter_map(|entry| entry.name.into_string().ok()).collect()),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Everything that a store has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerStore {
    /// Files are named from here on.
    pub root: PathBuf,
    /// By name.
    pub mailboxes: Vec<FormerMailbox>,
    /// Mailboxes that are gone can be among them.
    pub subscriptions: Vec<MailboxName>,
    /// What could not be read, which file had it, and what was done: a sentence each.
    pub damage: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerMailbox {
    pub name: MailboxName,
    /// `None`: it is lost, and the UIDs of the messages mean nothing to clients any more.
    pub uid_validity: Option<u32>,
    /// Above all UIDs that were ever given, as far as the store tells.
    pub uid_next: u32,
    /// Whether all that Dovecot knew of it is there. If not, greater UIDs may have been given, and flags may be older ones.
    pub is_whole: bool,
    /// Whether something beside its own index says that no greater UID was given: a Maildir's list of UIDs, or the list of mailboxes,
    /// which as a rule does not count those of INBOX.
    pub is_vouched_for: bool,
    /// Whether its index is, by all that the store tells, the one that clients were served from last: no other file knows of later changes.
    pub has_last_modseqs: bool,
    pub highest_modseq: u64,
    pub guid: Option<[u8; 16]>,
    /// Messages from this UID on were shown to nobody.
    pub first_recent: u32,
    /// Whether LIST said if it has such messages (RFC 3501 §7.2.2).
    pub was_marked: bool,
    pub access: FormerAccess,
    /// By UID.
    pub messages: Vec<FormerMessage>,
    /// Messages of a Maildir whose files are still there, although the index log asks to expunge them. By UID.
    pub expunged: Vec<FormerMessage>,
    /// Messages that it had, and whose text is not all there.
    pub spoilt: Vec<Spoilt>,
}

/// A message whose file is gone, or ends too early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spoilt {
    pub uid: Uid,
    /// From the store's root on.
    pub file: Arc<str>,
    /// Whether its beginning is there. Then that is among the mailbox's messages.
    pub is_cut: bool,
    /// Else what its mailbox's index says of it, if anything. Its place is one where nothing lies.
    pub indexed: Option<FormerMessage>,
}

impl FormerMailbox {
    /// Whether clients can know messages by UIDs from `uid_next` on.
    pub fn may_have_given_more(&self) -> bool {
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
            access: FormerAccess::default(),
            messages: Vec::new(),
            expunged: Vec::new(),
            spoilt: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerMessage {
    pub uid: Uid,
    pub flags: SystemFlags,
    /// In the order of their names.
    pub keywords: Vec<Keyword>,
    pub modseq: u64,
    /// As text, the way it is stored: what X-GUID and EMAILID said. `None`: it is lost, and the message needs another.
    pub guid: Option<Arc<str>>,
    /// IMAP's INTERNALDATE, in UNIX seconds.
    pub internal_date: i64,
    /// When it came into this mailbox. Only mdbox keeps it: elsewhere it is when the file changed last, as Dovecot has it.
    pub save_date: Option<i64>,
    /// A UIDL that was kept for POP3 clients; `None`: they saw what the site's `pop3_uidl_format` makes.
    pub pop3_uidl: Option<Arc<str>>,
    /// Messages with an order number come first in POP3.
    pub pop3_order: Option<u32>,
    /// Octets with the line ends that it is stored with.
    pub size: u64,
    /// Octets with CRLF line ends. `None`: nobody has counted them yet.
    pub wire_size: Option<u64>,
    pub place: Place,
}
