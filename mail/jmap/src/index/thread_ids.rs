//! Thread ids, and the files that spare the next owner from reading every header again.
//!
//! A thread id depends only on the message itself, so it is the same at all sites and never changes (RFC 8621 §3). The
//! files therefore hold only facts that stay true. A stale owner may replace them, and a lost one is derived again.

use account::snapshot::change_log::{ChangeLog, Subject};
use account::{Fields, MessageView, ReadError};
use foldhash::{HashMap, HashSet};
use message::header::fields_named;
use model::{MailboxId, MessageId};

use crate::{Files, Host, Result};

/// The first identifier in the first of these fields that has one stands for the thread's root.
const ROOT_FIELDS: [&str; 3] = ["references", "in-reply-to", "message-id"];
const FIELD_BYTES_MAX: usize = 4096;

const ALL_FILE: &str = "threads";
/// Has the pairs that the other file lacks, so that a new message costs a small write.
const RECENT_FILE: &str = "threads-recent";
const RECENT_MAX: usize = 1024;
const FILE_BYTES_MAX: usize = 1 << 30;
const PAIR_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ThreadId([u8; 16]);

impl ThreadId {
    /// A hash of the root reference and the base subject. Clients store the result, so this function must not change.
    pub(crate) fn of(message: MessageId, header: &[u8]) -> Self {
        let value_of =
            |name: &str| Some(fields_named(header, name.as_bytes()).next()?.unfolded(FIELD_BYTES_MAX));
        let root = ROOT_FIELDS.into_iter().find_map(|name| message::ids(&value_of(name)?).next());
        let root = root.unwrap_or_else(|| message.as_bytes().to_vec());
        let subject = message::Subject::of(&value_of("subject").unwrap_or_default());

        let mut hasher = blake3::Hasher::new_derive_key("roost 2026 thread id");
        hasher.update(&(root.len() as u64).to_le_bytes()).update(&root).update(subject.base.as_bytes());
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        Self(id)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        crate::standard::parse_id(text.strip_prefix('T')?).map(Self)
    }
}

impl std::fmt::Display for ThreadId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "T{}", hex::encode(self.0))
    }
}

#[derive(Default)]
pub(super) struct ThreadTable {
    known: HashMap<MessageId, ThreadId>,
    /// The messages that [`ALL_FILE`] lacks.
    recent: Vec<MessageId>,
    /// How many of `recent` are in [`RECENT_FILE`].
    saved: usize,
}

impl ThreadTable {
    pub(super) fn load(files: &Files) -> Self {
        let recent = read_pairs(files, RECENT_FILE);
        let ids: Vec<MessageId> = recent.iter().map(|(id, _)| *id).collect();
        let known = read_pairs(files, ALL_FILE).into_iter().chain(recent).collect();
        Self { known, saved: ids.len(), recent: ids }
    }

    pub(super) fn get(&self, id: MessageId) -> Option<ThreadId> {
        self.known.get(&id).copied()
    }

    /// Reads the headers of those messages whose thread is unknown. A damaged message stays unknown.
    pub(super) fn learn(
        &mut self,
        host: &dyn Host,
        mailbox: MailboxId,
        messages: &[MessageView],
    ) -> Result<()> {
        let unknown: Vec<MessageView> =
            messages.iter().filter(|message| !self.known.contains_key(&message.message)).cloned().collect();
        if unknown.is_empty() {
            return Ok(());
        }

        let fields = Fields::named(ROOT_FIELDS.into_iter().chain(["subject"]));
        for (message, header) in
            unknown.iter().zip(host.reader()?.headers(host.now(), mailbox, &unknown, fields))
        {
            match header {
                Ok(header) => {
                    self.known.insert(message.message, ThreadId::of(message.message, &header));
                    self.recent.push(message.message);
                }
                Err(error @ ReadError::Unavailable(_)) => return Err(error.into()),
                Err(ReadError::Gone | ReadError::Failed(_)) => {}
            }
        }
        Ok(())
    }

    /// Keeps the thread of a destroyed Email for as long as the log names it.
    pub(super) fn save(&mut self, files: &Files, log: &ChangeLog, exists: impl Fn(MessageId) -> bool) {
        if self.saved == self.recent.len() {
            return;
        }

        if self.recent.len() > RECENT_MAX {
            let logged = log.rows().filter_map(|row| match row.subject {
                Subject::Message { id, .. } => Some(id),
                Subject::Mailbox(_) => None,
            });
            let logged: HashSet<MessageId> = logged.collect();
            self.known.retain(|id, _| exists(*id) || logged.contains(id));
            self.write(files, ALL_FILE, self.known.keys());
            self.recent = Vec::new();
        }
        self.write(files, RECENT_FILE, self.recent.iter());
        self.saved = self.recent.len();
    }

    /// A file is a series of message ids and thread ids, and then their BLAKE3 hash.
    fn write<'a>(&self, files: &Files, name: &str, ids: impl Iterator<Item = &'a MessageId>) {
        let mut content: Vec<u8> =
            ids.filter_map(|id| Some([*id.as_bytes(), self.get(*id)?.0])).flatten().flatten().collect();
        content.extend(blake3::hash(&content).as_bytes());

        let path = files.directory.join(name);
        let sealed = files.create_directory().and_then(|()| files.encoding.seal(&path, &content));
        if let Err(error) =
            sealed.and_then(|sealed| nfs_compat::publish::replace_unsynced(&*files.fs, &path, &sealed))
        {
            tracing::warn!(%error, "cannot save thread ids; the next owner derives them again");
        }
    }
}

/// Returns nothing if the file is missing or damaged.
fn read_pairs(files: &Files, name: &str) -> Vec<(MessageId, ThreadId)> {
    let content = files.read(name, FILE_BYTES_MAX).ok().flatten().unwrap_or_default();
    let pairs = content
        .split_last_chunk::<{ blake3::OUT_LEN }>()
        .filter(|(pairs, hash)| blake3::hash(pairs) == **hash);
    let pair = |bytes: &[u8]| {
        let (message, thread) = bytes.split_first_chunk()?;
        Some((MessageId::from_bytes(*message), ThreadId(thread.try_into().ok()?)))
    };
    pairs.map(|(pairs, _)| pairs.chunks_exact(PAIR_BYTES).filter_map(pair).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(message: u8, header: &str) -> String {
        ThreadId::of(MessageId::from_bytes([message; 16]), header.as_bytes()).to_string()
    }

    #[test]
    fn thread_ids_are_frozen() {
        let ids = [thread(1, "Message-ID: <a@x>\r\nSubject: Grüße\r\n"), thread(1, "")];
        assert_eq!(ids, ["Tfe703d6ad21500c7f508d9416dc51b65", "Te307887deb15c27fc11df1876b6dbab9"]);
    }

    #[test]
    fn replies_join_the_root_unless_their_subject_is_new() {
        let root = thread(1, "Message-ID: <a@x>\r\nSubject: Plan\r\n");
        assert_eq!(thread(2, "Message-ID: <b@x>\r\nIn-Reply-To: <a@x>\r\nSubject: Re: plan\r\n"), root);
        assert_eq!(
            thread(3, "In-Reply-To: <b@x>\r\nReferences: <a@x>\r\n <b@x>\r\nSubject: Fwd: Plan\r\n"),
            root
        );
        assert_ne!(thread(4, "References: <a@x>\r\nSubject: Lunch\r\n"), root);
        assert_ne!(thread(5, "Subject: Plan\r\n"), thread(6, "Subject: Plan\r\n"));
    }
}
