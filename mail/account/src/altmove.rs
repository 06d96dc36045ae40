//! Which of an account's mail goes to the alternative storage. For `roost altmove`.
//!
//! Invariants
//! - No base changes, so the journal hears nothing of it, and neither does the owner.

use store::format::dbox::altmove::{Message, Move, Way};

use crate::reader::Reader;
use crate::setup::Now;
use crate::snapshot::Snapshot;

/// `reader` is not of an earlier owner than `snapshot`. `None`: the account is kept in a Maildir, whose files stay where other programs
/// look for them. Waits for the disk.
pub fn plan(snapshot: &Snapshot, reader: &Reader, way: &Way, now: Now) -> nfs_compat::Result<Option<Move>> {
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let messages = views.flat_map(|view| view.iter()).map(|message| Message {
        base: message.base.shared(),
        content: message.content.id(),
        save_date: message.save_date,
    });
    reader.format().into_dbox().map(|dbox| Move::plan(dbox, way, messages, now.unix_us)).transpose()
}
