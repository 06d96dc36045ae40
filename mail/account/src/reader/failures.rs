//! Messages that readers failed to read. Readers cannot change the account, so the owner collects these
//! reports and checks the bodies.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use model::{EntryId, MailboxId};
use nfs_compat::Error;
use parking_lot::{Mutex, MutexGuard};
use store::body::Body;
use store::format::Format;

use crate::reader::ReadError;
use crate::snapshot::MessageView;

/// The entries that readers failed to open. Readers add to the set without waiting for the owner.
#[derive(Default)]
pub(crate) struct ReadFailures(Mutex<BTreeSet<EntryId>>);

impl ReadFailures {
    /// Records a failure to open a body, and converts it to the reader's error.
    pub(crate) fn record(&self, entry: EntryId, error: Error) -> ReadError {
        // Do not make the owner retry an unresponsive volume, because deliveries would wait behind it.
        if !is_damage(&error) {
            return error.into();
        }
        self.entries().insert(entry);
        ReadError::Gone
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries().is_empty()
    }

    pub(crate) fn entries(&self) -> MutexGuard<'_, BTreeSet<EntryId>> {
        self.0.lock()
    }
}

/// Opens a body, and fails if it is truncated.
pub(crate) fn open_checked(format: &dyn Format, id: MailboxId, message: &MessageView) -> Result<Body, Error> {
    let mut body = format.open_sized(id, &message.base, (message.size, message.wire_size))?;
    let size = body.size()?;
    // A file with converted line endings is shorter, but has the same wire form.
    if size < message.size && body.read_wire(message.wire_size.saturating_sub(1), 1)?.is_empty() {
        let what = format!("the file is truncated after {size} of {} octets", message.size);
        let source = std::io::Error::new(ErrorKind::UnexpectedEof, what);
        return Err(Error::new("read message in", body.file().path(), source));
    }
    Ok(body)
}

/// Whether the error means that the file is corrupt or missing, rather than temporarily unreachable.
pub(crate) fn is_damage(error: &nfs_compat::Error) -> bool {
    error.is_not_found() || matches!(error.source.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}
