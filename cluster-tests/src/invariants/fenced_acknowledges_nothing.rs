//! J4, L-CM2: an owner whose epoch has ended acknowledges no change.

use account::api::AccountResponse;
use account::{Refused, Reply};

/// `lsn` is the LSN of the fenced owner's last snapshot.
pub fn check(lsn: u64, answers: &[Result<AccountResponse, Refused>]) -> Result<(), String> {
    let changed = answers.iter().flatten().find(|response| response.snapshot.lsn > lsn);
    let Some(AccountResponse { reply, snapshot }) = changed else { return Ok(()) };
    let what = match reply {
        Reply::Appended { .. } => "an append",
        Reply::Copied { .. } => "a copy or move",
        Reply::FlagsEdited { .. } => "a change of flags",
        Reply::Expunged { .. } => "an expunge",
        Reply::Synced(_) => "a replication request",
        Reply::Imported(_) => "an import",
        Reply::Explained(_) => "an explain request",
        Reply::Restored(_) => "a restore",
        Reply::Purged(_) => "a purge",
        Reply::Converted(_) => "a conversion",
        Reply::Created { .. } | Reply::Translated { .. } | Reply::HomesMoved { .. } | Reply::Done => {
            "a change"
        }
    };
    Err(format!(
        "fenced_acknowledges_nothing (J4): {what} was committed as record {}, after record {lsn}",
        snapshot.lsn
    ))
}
