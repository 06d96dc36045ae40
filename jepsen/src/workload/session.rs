//! One round of typical mail client commands, which is the mixed load in all comparisons.

use testkit::client::imap::Imap;
use testkit::client::{Failure, Result};

/// The number of commands per round.
pub const COMMANDS: usize = 9;

/// Selects INBOX and fetches all flags. Then appends a message, fetches it, sets two flags, reads them back,
/// and deletes and expunges it. Returns the number of commands.
pub fn round(imap: &mut Imap, message: &[u8]) -> Result<usize> {
    imap.select("INBOX")?;
    imap.command("FETCH 1:* (FLAGS)")?;
    let placed = imap.append("INBOX", "", message)?;
    let (_, uid) = placed.ok_or_else(|| Failure::Broken("APPEND without APPENDUID".to_owned()))?;
    imap.command(&format!("UID FETCH {uid} (BODY.PEEK[])"))?;
    imap.command(&format!("UID STORE {uid} +FLAGS (\\Seen)"))?;
    imap.command(&format!("UID STORE {uid} +FLAGS (\\Answered)"))?;
    imap.command(&format!("UID FETCH {uid} (FLAGS)"))?;
    imap.command(&format!("UID STORE {uid} +FLAGS.SILENT (\\Deleted)"))?;
    imap.command(&format!("UID EXPUNGE {uid}"))?;
    Ok(COMMANDS)
}
