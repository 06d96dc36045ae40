//! Reads the flags that Dovecot keeps for each user of a shared or public mailbox, below `INDEXPVT`.

use std::path::Path;

use model::utf7::encode_utf7;
use model::{MailboxName, SystemFlag, Uid, UidValidity};
use nfs_compat::{Fs, Result};

use super::damage::DamageLog;
use super::{index, index_flags};

const NAME: &str = "dovecot.index.pvt";

/// The UIDs that the user has seen, ascending. `None` if there is no index of the mailbox with this UIDVALIDITY.
pub fn read_private_seen(
    fs: &dyn Fs,
    root: &Path,
    mailbox: &MailboxName,
    uid_validity: UidValidity,
) -> Result<Option<Vec<Uid>>> {
    for directory in directories(mailbox).map(|directory| root.join(directory)) {
        if !fs.exists(&directory)? {
            continue;
        }
        let loaded = index::read(fs, &directory, NAME, "", &mut DamageLog::default())?;
        let Some(loaded) = loaded.filter(|loaded| loaded.index.uid_validity() == uid_validity.get()) else {
            continue;
        };

        let seen = loaded.index.messages().filter(|message| {
            let mut flags = index_flags::flags(message.flags());
            for change in &loaded.pending {
                index_flags::apply_pending(change, message.uid(), &mut flags, &mut Vec::new());
            }
            flags.contains(SystemFlag::Seen)
        });
        return Ok(Some(seen.filter_map(|message| Uid::new(message.uid())).collect()));
    }
    Ok(None)
}

/// Where the index is in each layout: Maildir++, directories, and the two of dbox.
fn directories(mailbox: &MailboxName) -> impl Iterator<Item = String> {
    let mut spellings = vec![encode_utf7(mailbox.as_str()), mailbox.to_string()];
    spellings.dedup();
    spellings.into_iter().flat_map(|name| {
        let dotted = format!(".{}", name.replace('/', "."));
        let dbox = format!("mailboxes/{name}");
        [dotted, name, format!("{dbox}/dbox-Mails"), dbox]
    })
}
