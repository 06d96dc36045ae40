//! Reads mdbox, sdbox and Maildir stores written by Dovecot 2.0 to 2.4, including state that only Dovecot's
//! indexes hold. [`release`] writes such stores.
//!
//! [`read`] returns mailboxes and messages with all client-visible metadata, and [`DecodedMessage`] reads a message
//! body in place. [`read_mbox`] and [`MboxMessage`] do the same for mbox.
//! `index` parses index files and `dbox` parses message files. `mdbox`, `sdbox` and `maildir` combine these
//! sources for each format.
//!
//! Invariants:
//! - An existing store is never written or locked. Dovecot may be using it concurrently.
//! - Reading any file terminates and uses memory in proportion to the file's length.
//! - Damage affects only the damaged data, and is reported.

use nfs_compat::{Fs, Result};

pub(crate) mod acl;
pub mod attributes;
pub(crate) mod cache;
mod damage;
pub(crate) mod dbox;
mod decode;
mod extent;
mod fields;
mod guids;
mod home;
mod index;
mod index_flags;
mod legacy;
mod list_index;
pub(crate) mod lists;
pub mod mailbox_log;
mod maildir;
mod maildirsize;
mod mbox;
mod mdbox;
mod private_index;
pub mod release;
pub mod retaken;
mod scripts;
mod sdbox;
mod tree;

pub use acl::LegacyAcl;
pub use decode::DecodedMessage;
pub use extent::{Attachment, Base64Lines, BodyExtent};
pub use guids::Guids;
pub use home::{HOME_STORES, store_in, stores_in};
pub(crate) use legacy::names;
pub use legacy::{DamagedMessage, Layout, LegacyMailbox, LegacyMessage, LegacyStore, Location, StoreKind};
pub use maildirsize::MaildirQuota;
pub(crate) use mbox::may_be_mail;
pub use mbox::{MboxCursor, MboxFile, MboxFingerprint, MboxMessage, MboxScan, MboxStore, Zone, read_mbox};
pub use private_index::read_private_seen;
pub use scripts::{LegacyScripts, ScriptPaths, legacy_scripts};

use crate::format::maildir::lists::read_subscriptions;
use damage::DamageLog;

/// Reads the metadata of a whole store. Messages are not opened for values that the indexes hold.
pub fn read(fs: &dyn Fs, at: &Location) -> Result<LegacyStore> {
    let mut damage = DamageLog::default();
    let mailboxes = match at.kind {
        StoreKind::Mdbox => mdbox::read(fs, at, &mut damage)?,
        StoreKind::Sdbox => sdbox::read(fs, at, &mut damage)?,
        StoreKind::Maildir => maildir::read(fs, at, &mut damage)?,
    };

    let is_dotted = at.kind == StoreKind::Maildir && at.layout == Layout::MaildirPlusPlus;
    let separator = if is_dotted { '.' } else { '/' };
    let exists = |name: &_| mailboxes.iter().any(|mailbox| mailbox.name == *name);
    let subscriptions = read_subscriptions(fs, &at.root, separator, &exists)?;
    let subscriptions = match at.layout {
        Layout::Guids => subscriptions.iter().map(tree::without_escapes).collect(),
        Layout::MaildirPlusPlus | Layout::Directories => subscriptions,
    };
    Ok(LegacyStore { root: at.root.clone(), mailboxes, subscriptions, damage: damage.into_reports() })
}

#[cfg(test)]
mod tests;
