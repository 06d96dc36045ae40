//! J4, L-CM2: an owner whose epoch is over acknowledges no change.

use account::api::AccountResponse;
use account::{Refused, Reply};

/// `lsn` is what the deposed owner last showed.
pub fn check(lsn: u64, answers: &[Result<AccountResponse, Refused>]) -> Result<(), String> {
    let changed = answers.iter().flatten().find(|done| done.snapshot.lsn > lsn);
    let Some(AccountResponse { reply, snapshot }) = changed else { return Ok(()) };
    let what = match reply {
        Reply::Appended { .. } => "an append",
        Reply::Copied { .. } => "a copy or move",
        Reply::FlagsEdited { .. } => "a change of flags",
        Reply::Expunged { .. } => "an expunge",
        Reply::Exchanged(_) => "what another site sent",
        Reply::Imported(_) => "what another server had",
        Reply::Explained(_) => "what is known of a message",
        Reply::Restored(_) => "what was lost",
        Reply::Purged(_) => "a purge",
        Reply::Created { .. } | Reply::Translated { .. } | Reply::HomesMoved { .. } | Reply::Done => {
            "a change"
        }
    };
    Err(format!(
        "deposed_acknowledges_nothing (J4): {what} counts as record {}, after record {lsn}",
        snapshot.lsn
    ))
}
