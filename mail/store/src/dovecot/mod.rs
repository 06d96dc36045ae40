//! Reading what Dovecot 2.0 to 2.4 leaves: mdbox and sdbox stores completely, and of a Maildir also what only Dovecot's
//! indexes know. [`release`] writes such stores.
//!
//! [`read`] gives mailboxes and messages with all that clients have seen of them; [`Plain`] gives a message's bytes from where
//! they lie. [`read_mbox`] and [`MboxMessage`] do the same for mbox, which is not served in place. `index` reads Dovecot's index files,
//! `dbox` its files of messages; `mdbox`, `sdbox` and `maildir` put together what each kind of store has in different places.
//!
//! Invariants
//! - Nothing here writes into a store that was found, nor is that locked: Dovecot may be at work in it.
//! - Whatever a file holds, reading it ends, and takes memory in proportion to its length.
//! - Damage costs what it hit, and no more. Each is told in a sentence.

use nfs_compat::{Fs, Result};

mod access;
pub(crate) mod cache;
mod damage;
pub(crate) mod dbox;
mod fields;
mod former;
mod guids;
mod index;
mod listed;
pub(crate) mod lists;
mod maildir;
mod maildirsize;
mod marks;
mod mbox;
mod mdbox;
mod place;
mod plain;
pub mod release;
mod scripts;
mod sdbox;
mod tree;

pub use access::FormerAccess;
pub(crate) use former::names;
pub use former::{FormerMailbox, FormerMessage, FormerStore, Kind, Layout, Location, Spoilt};
pub use guids::Guids;
pub use maildirsize::MaildirQuota;
pub use mbox::{MboxMessage, Zone, read_mbox};
pub use place::{Attachment, Base64Lines, Place};
pub use plain::{Plain, PlainFile};
pub use scripts::{FormerScripts, former_scripts};

use crate::format::maildir::lists::read_subscriptions;
use damage::Damage;

/// Reads a whole store, without opening messages for what its indexes know.
pub fn read(fs: &dyn Fs, at: &Location) -> Result<FormerStore> {
    let mut damage = Damage::default();
    let mailboxes = match at.kind {
        Kind::Mdbox => mdbox::read(fs, at, &mut damage)?,
        Kind::Sdbox => sdbox::read(fs, at, &mut damage)?,
        Kind::Maildir => maildir::read(fs, at, &mut damage)?,
    };
    let is_dotted = at.kind == Kind::Maildir && at.layout == Layout::MaildirPlusPlus;
    let separator = if is_dotted { '.' } else { '/' };
    let exists = |name: &_| mailboxes.iter().any(|mailbox| mailbox.name == *name);
    let subscriptions = read_subscriptions(fs, &at.root, separator, &exists)?;
    let subscriptions = match at.layout {
        Layout::Guids => subscriptions.iter().map(tree::without_escapes).collect(),
        Layout::MaildirPlusPlus | Layout::Directories => subscriptions,
    };
    Ok(FormerStore { root: at.root.clone(), mailboxes, subscriptions, damage: damage.into_sentences() })
}

#[cfg(test)]
mod tests;
