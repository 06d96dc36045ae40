//! Exports an account, with all client-visible state, as a store that Dovecot 2.3 and 2.4 can open. This lets
//! an operator migrate back.
//!
//! A [`Release`] takes one mailbox at a time, with its messages in UID order. The result round-trips through
//! `dovecot::read`.
//!
//! Invariants:
//! - The target directory must be empty or absent at the start. It contains the marker [`UNFINISHED`] until
//!   everything in it is durable.
//! - Messages are encoded like new mail, except in mbox. A file is hard-linked only if it contains exactly the message.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::rights::AccessList;
use model::utf7::encode_utf7;
use model::{Keyword, MailboxId, MailboxName, MessageId, SystemFlags, Uid, UidValidity};
use nfs_compat::{Fs, Result};

use super::legacy::{Layout, names};
use super::maildirsize::{self, MaildirQuota};
use crate::body::Body;
use crate::format::maildir::NameEscape;
use crate::format::maildir::layout::directory_name;
use crate::format::maildir::lists::write_subscriptions;
use crate::transform::Encoding;
use maildir::MaildirMailbox;
use mbox::MboxMailbox;
use mdbox::{MdboxMailbox, Storage};
use sdbox::SdboxMailbox;

mod cache;
mod index;
mod mailbox_index;
mod maildir;
mod mbox;
mod mdbox;
mod sdbox;

/// Marker file in the root of a store that is incomplete or not yet durable.
pub const UNFINISHED: &str = "roost-release-unfinished";
/// Directory in the root that receives the Sieve scripts. Dovecot expects them in the home directory.
pub const SCRIPTS: &str = "roost-sieve";
/// Script names are shortened to this length so that they fit in a file name.
const SCRIPT_NAME_BYTES_MAX: usize = 180;
const UNFINISHED_TEXT: &[u8] =
    b"This store is not whole. Remove the directory, and release the account again.\n";
/// The name of each mbox file if mailboxes must be directories, as in Dovecot's `DIRNAME=`.
pub const MBOX_FILE: &str = "mbox-Mails";

/// The format of the exported store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseFormat {
    Maildir,
    Mdbox,
    Sdbox,
    Mbox,
}

/// The reason that a release could not start.
#[derive(Debug, thiserror::Error)]
pub enum ReleaseError {
    #[error("{} is not empty: choose an empty or new directory", .0.display())]
    NotEmpty(PathBuf),
    #[error("a release to {} has not finished: if none is running, remove that directory and try again", .0.display())]
    Unfinished(PathBuf),
    #[error("{name} cannot be a mailbox there: {why}; rename it first")]
    Name { name: MailboxName, why: String },
    #[error(transparent)]
    Failed(#[from] nfs_compat::Error),
}

/// A mailbox without its messages.
#[derive(Clone, Debug)]
pub struct Mailbox {
    pub name: MailboxName,
    pub guid: MailboxId,
    pub uid_validity: UidValidity,
    pub uid_next: Uid,
    pub highest_modseq: u64,
    /// The first UID that no client has seen.
    pub first_recent: u32,
    /// All keywords used by the mailbox's messages.
    pub keywords: Vec<Keyword>,
    /// True if any message has a [`Message::pop3_uidl`].
    pub has_pop3_uidls: bool,
    /// True if any message has a [`Message::pop3_order`].
    pub has_pop3_orders: bool,
    pub access: AccessList,
}

#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    pub uid: Uid,
    pub flags: SystemFlags,
    pub keywords: &'a [Keyword],
    pub modseq: u64,
    pub id: MessageId,
    pub guid: &'a str,
    /// UNIX seconds.
    pub internal_date: i64,
    pub save_date: i64,
    /// Size in bytes with CRLF line endings.
    pub wire_size: u64,
    pub pop3_uidl: Option<&'a str>,
    pub pop3_order: Option<u32>,
    /// The message's base in the account's current store.
    pub base: &'a str,
}

/// A store that is being written.
pub struct Release {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    now_unix_s: u32,
    last_uid_validity: u32,
    messages: Messages,
    encoding: Encoding,
    escape: NameEscape,
}

/// Format-specific state for storing messages.
enum Messages {
    Maildirs(Layout),
    /// mdbox: all mailboxes share one storage.
    Together(Storage),
    Sdboxes,
    /// `in_directories` is needed if a mailbox has both messages and children.
    Mboxes {
        in_directories: bool,
    },
}

/// Writes one mailbox of a release.
pub struct MailboxWriter<'a>(FormatWriter<'a>, &'a Encoding);

enum FormatWriter<'a> {
    Maildir(MaildirMailbox),
    Mdbox(MdboxMailbox<'a>),
    Sdbox(SdboxMailbox),
    Mbox(MboxMailbox),
}

impl Release {
    /// Begins a store at `root` for these mailboxes. A Maildir is Maildir++, unless that cannot have one of the names.
    pub fn begin<'a>(
        fs: Arc<dyn Fs>,
        root: &Path,
        to: ReleaseFormat,
        mailboxes: impl IntoIterator<Item = &'a MailboxName>,
        now_unix_s: u32,
    ) -> Result<Self, ReleaseError> {
        let mailboxes: Vec<_> = mailboxes.into_iter().collect();
        let begin =
            |layout| Self::begin_with_layout(Arc::clone(&fs), root, to, layout, &mailboxes, now_unix_s);
        match begin(Layout::MaildirPlusPlus) {
            Err(ReleaseError::Name { .. }) if to == ReleaseFormat::Maildir => begin(Layout::Directories),
            begun => begun,
        }
    }

    /// Like [`Self::begin`], but a Maildir gets this layout.
    pub fn begin_with_layout(
        fs: Arc<dyn Fs>,
        root: &Path,
        to: ReleaseFormat,
        layout: Layout,
        mailboxes: &[&MailboxName],
        now_unix_s: u32,
    ) -> Result<Self, ReleaseError> {
        let in_directories = mbox::needs_directories(mailboxes);
        for &name in mailboxes {
            let checked = match to {
                ReleaseFormat::Maildir => maildir::check(name, layout),
                ReleaseFormat::Mdbox | ReleaseFormat::Sdbox | ReleaseFormat::Mbox => mdbox::check(name),
            };
            checked
                .and_then(|()| check_path(name))
                .map_err(|why| ReleaseError::Name { name: name.clone(), why })?;
        }

        let there = names(&*fs, root)?;
        if there.iter().any(|name| name == UNFINISHED) {
            return Err(ReleaseError::Unfinished(root.to_owned()));
        }
        if !there.is_empty() {
            return Err(ReleaseError::NotEmpty(root.to_owned()));
        }

        fs.create_dir_all(root)?;
        for name in mailboxes {
            check_unreserved(&*fs, root, to, layout, name)?;
        }

        put(&*fs, root, UNFINISHED, UNFINISHED_TEXT)?;
        fs.sync_dir(root)?;

        let messages = match to {
            ReleaseFormat::Maildir => Messages::Maildirs(layout),
            ReleaseFormat::Mdbox => Messages::Together(Storage::begin(Arc::clone(&fs), root, now_unix_s)?),
            ReleaseFormat::Sdbox => Messages::Sdboxes,
            ReleaseFormat::Mbox => Messages::Mboxes { in_directories },
        };
        Ok(Self {
            fs,
            root: root.to_owned(),
            now_unix_s,
            last_uid_validity: 0,
            messages,
            encoding: Encoding::default(),
            escape: NameEscape::default(),
        })
    }

    pub fn with_encoding(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// The names given to [`Self::begin_with_layout`] must be escaped already.
    pub fn with_escape(self, escape: NameEscape) -> Self {
        Self { escape, ..self }
    }

    /// True if Dovecot must be configured with `LAYOUT=fs`, or for mbox with [`MBOX_FILE`].
    pub fn needs_fs_layout(&self) -> bool {
        matches!(
            self.messages,
            Messages::Maildirs(Layout::Directories) | Messages::Mboxes { in_directories: true }
        )
    }

    pub fn mailbox(&mut self, mailbox: &Mailbox) -> Result<MailboxWriter<'_>> {
        self.last_uid_validity = self.last_uid_validity.max(mailbox.uid_validity.get());
        let mailbox = &Mailbox { name: self.escape.stored(&mailbox.name), ..mailbox.clone() };
        let fs = Arc::clone(&self.fs);
        let root = &self.root;
        let now_unix_s = self.now_unix_s;
        Ok(MailboxWriter(
            match &mut self.messages {
                Messages::Maildirs(layout) => {
                    FormatWriter::Maildir(MaildirMailbox::begin(fs, (root, *layout), mailbox, now_unix_s)?)
                }
                Messages::Together(storage) => FormatWriter::Mdbox(MdboxMailbox::begin(storage, mailbox)),
                Messages::Sdboxes => FormatWriter::Sdbox(SdboxMailbox::begin(fs, root, mailbox, now_unix_s)?),
                Messages::Mboxes { in_directories } => {
                    FormatWriter::Mbox(MboxMailbox::begin(fs, root, mailbox, *in_directories)?)
                }
            },
            &self.encoding,
        ))
    }

    /// Writes the account's quota limits and usage. Does nothing unless the format is Maildir.
    pub fn quota(&self, limits: MaildirQuota, (bytes, messages): (u64, u64)) -> Result<()> {
        match self.messages {
            Messages::Maildirs(_) => put(
                &*self.fs,
                &self.root,
                maildirsize::FILE,
                format!("{limits}\n{bytes} {messages}\n").as_bytes(),
            ),
            Messages::Together(_) | Messages::Sdboxes | Messages::Mboxes { .. } => Ok(()),
        }
    }

    /// Adds a Sieve script. Returns its new name, which may have been changed to make a valid, unique file
    /// name.
    pub fn script(&self, name: &str, text: &[u8]) -> Result<String> {
        let directory = self.root.join(SCRIPTS);
        self.fs.create_dir_all(&directory)?;
        let fitting = name.char_indices().take_while(|(at, _)| *at < SCRIPT_NAME_BYTES_MAX);
        let mut called: String = fitting
            .map(|(at, letter)| if letter == '/' || (at, letter) == (0, '.') { '_' } else { letter })
            .collect();
        while self.fs.exists(&directory.join(format!("{called}.sieve")))? {
            called.push('_');
        }
        put(&*self.fs, &directory, &format!("{called}.sieve"), text)?;
        self.fs.sync_dir(&directory)?;
        Ok(called)
    }

    /// Completes the store and makes it durable.
    pub fn finish(self, subscriptions: &[MailboxName]) -> Result<()> {
        let Self { fs, root, last_uid_validity, messages, escape, .. } = self;
        let is_mbox = matches!(messages, Messages::Mboxes { .. });
        if let Messages::Together(storage) = messages {
            storage.finish()?;
        }

        let subscriptions: Vec<_> = subscriptions.iter().map(|name| escape.stored(name)).collect();
        write_subscriptions(&*fs, &root, "/", &subscriptions)?;
        if is_mbox {
            // Every file without a leading dot would be a mailbox.
            fs.rename(&root.join("subscriptions"), &root.join(".subscriptions"))?;
        } else {
            // Dovecot gives the next new mailbox a higher UIDVALIDITY than this.
            let last = format!("{last_uid_validity:08x}");
            put(&*fs, &root, "dovecot-uidvalidity", last.as_bytes())?;
            put(&*fs, &root, &format!("dovecot-uidvalidity.{last}"), b"")?;
        }

        fs.sync_dir(&root)?;
        fs.unlink_auxiliary(&root.join(UNFINISHED))?;
        fs.sync_dir(&root)
    }
}

impl MailboxWriter<'_> {
    /// Adds a message. UIDs must ascend.
    pub fn push(&mut self, message: &Message<'_>, body: &Body) -> Result<()> {
        match &mut self.0 {
            FormatWriter::Mbox(mailbox) => mailbox.push(message, body),
            FormatWriter::Maildir(mailbox) => mailbox.push(message, body, self.1),
            FormatWriter::Mdbox(mailbox) => mailbox.push(message, body, self.1),
            FormatWriter::Sdbox(mailbox) => mailbox.push(message, body, self.1),
        }
    }

    pub fn finish(self) -> Result<()> {
        match self.0 {
            FormatWriter::Maildir(mailbox) => mailbox.finish(),
            FormatWriter::Mdbox(mailbox) => mailbox.finish(),
            FormatWriter::Sdbox(mailbox) => mailbox.finish(),
            FormatWriter::Mbox(mailbox) => mailbox.finish(),
        }
    }
}

/// Fails if a directory of this mailbox would have a name that the filesystem keeps for itself. Such a name exists even in
/// the empty `root`.
fn check_unreserved(
    fs: &dyn Fs,
    root: &Path,
    to: ReleaseFormat,
    layout: Layout,
    name: &MailboxName,
) -> Result<(), ReleaseError> {
    let entries: Vec<String> = if to == ReleaseFormat::Maildir && layout != Layout::Directories {
        directory_name(name).into_iter().flatten().collect()
    } else {
        name.levels().map(encode_utf7).collect()
    };

    for entry in entries {
        if fs.exists(&root.join(&entry))? {
            let why = format!("the filesystem reserves the name {entry}");
            return Err(ReleaseError::Name { name: name.clone(), why });
        }
    }
    Ok(())
}

/// In any format, Dovecot refuses a name that could lead out of the store.
fn check_path(name: &MailboxName) -> Result<(), String> {
    if name.as_str().starts_with('~') {
        return Err("Dovecot opens no name that begins with ~".to_owned());
    }
    Ok(())
}

/// Creates and syncs a new file. The caller must sync the directory.
fn put(fs: &dyn Fs, directory: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let file = fs.create(&directory.join(name))?;
    file.write_at(bytes, 0)?;
    file.sync()
}

#[cfg(test)]
mod tests;
