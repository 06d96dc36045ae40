//! The thread ids of an account's messages, and the files that spare the next owner from reading every header again.
//!
//! A thread id depends only on the message itself, so it is the same at all sites and never changes (RFC 8621 §3). The
//! files therefore hold only facts that stay true. A stale owner may replace them, and a lost one is derived again.

use account::snapshot::change_log::Subject;
use account::{MessageView, ReadError, ThreadId};
use foldhash::{HashMap, HashSet};
use model::{MailboxId, MessageId};
use parking_lot::Mutex;

use crate::scope::Scope;
use crate::{Files, Host, Result};

const ALL_FILE: &str = "threads";
/// Has the pairs that the other file lacks, so that a new message costs a small write.
const RECENT_FILE: &str = "threads-recent";
const RECENT_MAX: usize = 1024;
const FILE_BYTES_MAX: usize = 1 << 30;
const PAIR_BYTES: usize = 32;

/// The indexes of the account's user and of its guests share one table.
#[derive(Default)]
pub(crate) struct ThreadTable(Mutex<Pairs>);

#[derive(Default)]
struct Pairs {
    known: HashMap<MessageId, ThreadId>,
    /// The messages that [`ALL_FILE`] lacks.
    recent: Vec<MessageId>,
    /// How many of `recent` are in [`RECENT_FILE`].
    saved: usize,
}

impl ThreadTable {
    pub(super) fn load(&self, files: &Files) {
        let mut pairs = self.0.lock();
        let recent = read_pairs(files, RECENT_FILE);
        let ids: Vec<MessageId> = recent.iter().map(|(id, _)| *id).collect();
        let known = read_pairs(files, ALL_FILE).into_iter().chain(recent).collect();
        *pairs = Pairs { known, saved: ids.len(), recent: ids };
    }

    pub(super) fn get(&self, id: MessageId) -> Option<ThreadId> {
        self.0.lock().known.get(&id).copied()
    }

    /// The thread of each message. Reads the headers of those whose thread is unknown. A damaged message stays unknown.
    pub(super) fn learn(
        &self,
        host: &dyn Host,
        mailbox: MailboxId,
        messages: &[MessageView],
    ) -> Result<Vec<Option<ThreadId>>> {
        let mut threads: Vec<Option<ThreadId>> =
            messages.iter().map(|message| self.get(message.message)).collect();
        let gaps: Vec<usize> = (0..messages.len()).filter(|at| threads[*at].is_none()).collect();
        if gaps.is_empty() {
            return Ok(threads);
        }

        let unknown: Vec<MessageView> = gaps.iter().map(|at| messages[*at].clone()).collect();
        let reader = host.reader()?;
        let headers = reader.headers(host.now(), mailbox, &unknown, ThreadId::fields());
        for (at, header) in gaps.into_iter().zip(headers) {
            let id = messages[at].message;
            let thread = match header {
                Ok(header) => reader.thread_rule.thread_of(id, messages[at].internal_date, &header),
                Err(error @ ReadError::Unavailable(_)) => return Err(error.into()),
                Err(ReadError::Gone | ReadError::Failed(_)) => continue,
            };
            threads[at] = Some(thread);
            self.0.lock().add(id, thread);
        }
        Ok(threads)
    }

    /// Keeps the thread of a destroyed Email for as long as the log names it.
    pub(super) fn save(&self, files: &Files, scope: &Scope) {
        self.0.lock().save(files, scope);
    }
}

impl Pairs {
    fn add(&mut self, id: MessageId, thread: ThreadId) {
        if self.known.insert(id, thread).is_none() {
            self.recent.push(id);
        }
    }

    fn save(&mut self, files: &Files, scope: &Scope) {
        if self.saved == self.recent.len() {
            return;
        }

        if self.recent.len() > RECENT_MAX {
            let logged = scope.log.rows().filter_map(|row| match row.subject {
                Subject::Message { id, .. } => Some(id),
                Subject::Mailbox(_) => None,
            });
            let stored = scope.whole.mailboxes.views().flat_map(|(_, view)| view.scan());
            let needed: HashSet<MessageId> = stored.map(|message| message.message).chain(logged).collect();

            self.known.retain(|id, _| needed.contains(id));
            self.write(files, ALL_FILE, self.known.keys());
            self.recent = Vec::new();
        }
        self.write(files, RECENT_FILE, self.recent.iter());
        self.saved = self.recent.len();
    }

    /// A file is a series of message ids and thread ids, and then their BLAKE3 hash.
    fn write<'a>(&self, files: &Files, name: &str, ids: impl Iterator<Item = &'a MessageId>) {
        let mut content: Vec<u8> =
            ids.filter_map(|id| Some([*id.as_bytes(), self.known.get(id)?.0])).flatten().flatten().collect();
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
