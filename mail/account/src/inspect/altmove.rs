//! Selects the messages that `roost altmove` moves to or from alternative storage.
//!
//! Invariants:
//! - No base name changes, so neither the journal nor the owner is involved.

use store::format::dbox::altmove::{AltMove, AltMoveDirection, Message};

use crate::api::now::Now;
use crate::reader::Reader;
use crate::snapshot::Snapshot;

/// Whether the account's new mail goes into an mdbox or sdbox.
pub fn applies(reader: &Reader) -> bool {
    reader.format().store_type().dbox().is_some_and(|kind| kind != store::format::dbox::DboxKind::Objects)
}

/// Plans the move. Blocks on disk I/O. `reader` must not come from an earlier owner than `snapshot`.
///
/// Returns `None` for a Maildir, whose files must stay where other programs expect them.
pub fn plan(
    snapshot: &Snapshot,
    reader: &Reader,
    direction: &AltMoveDirection,
    now: Now,
) -> nfs_compat::Result<Option<AltMove>> {
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let messages = views.flat_map(|view| view.iter()).map(|message| Message {
        base: message.base.shared(),
        content: message.content.id(),
        save_date: message.save_date,
    });
    reader.format().into_dbox().map(|dbox| AltMove::plan(dbox, direction, messages, now.unix_us)).transpose()
}
