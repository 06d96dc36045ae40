//! The thread ids of an account's messages, and the files that spare the next owner from reading every header again.
//!
//! A thread id depends only on the message itself, so it is the same at all sites and never changes (RFC 8621 §3). The
//! files therefore hold only facts that stay true. A stale owner may replace them, and a lost one is derived again.

use account::snapshot::change_log::Subject;
use account::{MessageView, ReadError, ThreadId};
use foldhash::{HashMap, HashSet};
use model::{MailboxId, MessageId};
use parking_lot::Mutex;

use super::checked_file;
use crate::scope::Scope;
use crate::{Files, Host, Result};

const ALL_FILE: &str = "threads";
/// Has the pairs that the other file lacks, so that a new message costs a small write.
const RECENT_FILE: &str = "threads-recent";
const RECENT_MAX: usize = 1024;
const PAIR_BYTES: usize = 32;

/// A message id and its thread id. A file is a series of these.
type Pair = [u8; PAIR_BYTES];

/// The indexes of the account's user and of its guests share one table.
#[derive(Default)]
pub(crate) struct ThreadTable(Mutex<Pairs>);

#[derive(Default)]
struct Pairs {
    /// The pairs of [`ALL_FILE`], in ascending order.
    all: Vec<u8>,
    recent: HashMap<MessageId, ThreadId>,
    /// How many of `recent` are in [`RECENT_FILE`].
    saved: usize,
}

impl ThreadTable {
    pub(super) fn load(&self, files: &Files) {
        let mut pairs = self.0.lock();
        let recent = checked_file::read(files, RECENT_FILE).unwrap_or_default();
        let recent: HashMap<MessageId, ThreadId> = recent.as_chunks().0.iter().map(split).collect();

        let mut all = checked_file::read(files, ALL_FILE).unwrap_or_default();
        // Release 0.3.0 wrote them in any order.
        all.as_chunks_mut::<PAIR_BYTES>().0.sort_unstable();
        *pairs = Pairs { all, saved: recent.len(), recent };
    }

    pub(super) fn get(&self, id: MessageId) -> Option<ThreadId> {
        let pairs = self.0.lock();
        let all: &[Pair] = pairs.all.as_chunks().0;
        let found = all.binary_search_by_key(id.as_bytes(), |pair| *split(pair).0.as_bytes());
        found.ok().map(|at| split(&all[at]).1).or_else(|| pairs.recent.get(&id).copied())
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
        let read = host.reader()?.threads(host.now(), mailbox, &unknown);
        for (at, thread) in gaps.into_iter().zip(read) {
            let thread = match thread {
                Ok(thread) => thread,
                Err(error @ ReadError::Unavailable(_)) => return Err(error.into()),
                Err(ReadError::Gone | ReadError::Failed(_)) => continue,
            };
            threads[at] = Some(thread);
            self.0.lock().recent.insert(messages[at].message, thread);
        }
        Ok(threads)
    }

    /// Keeps the thread of a destroyed Email for as long as the log names it.
    pub(super) fn save(&self, files: &Files, scope: &Scope) {
        self.0.lock().save(files, scope);
    }
}

impl Pairs {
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

            let known = self.all.as_chunks().0.iter().map(split).chain(std::mem::take(&mut self.recent));
            self.all = sorted_bytes(known.filter(|(id, _)| needed.contains(id)));
            checked_file::write(files, ALL_FILE, &self.all);
        }
        checked_file::write(files, RECENT_FILE, &sorted_bytes(self.recent.clone().into_iter()));
        self.saved = self.recent.len();
    }
}

fn split(pair: &Pair) -> (MessageId, ThreadId) {
    let halves = pair.as_chunks().0;
    (MessageId::from_bytes(halves[0]), ThreadId(halves[1]))
}

fn sorted_bytes(pairs: impl Iterator<Item = (MessageId, ThreadId)>) -> Vec<u8> {
    let mut pairs: Vec<_> = pairs.map(|(id, thread)| [*id.as_bytes(), thread.0]).collect();
    pairs.sort_unstable();
    pairs.into_flattened().into_flattened()
}
