//! Finds files in large mailboxes without keeping their names in memory, by trying the mailbox's most common
//! suffixes.
//!
//! Invariants:
//! - Guessing is only an optimization. If every guess fails, the mailbox is listed.
//! - The directory mtime state is kept, so external changes are still detected.
//! - Names stay in memory after recent external activity, because external changes are found by comparing
//!   against them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::MailboxId;
use nfs_compat::{Fs, Result};
use serde::{Deserialize, Serialize};

use super::Maildir;
use super::mailbox::{Mailbox, MaildirEntry};

/// Maximum number of suffixes to try, in addition to those of new mail.
const GUESSES_MAX: usize = 16;
/// Maximum number of names with keywords to keep. Detecting an external keyword removal requires the old
/// name.
const WITH_KEYWORDS_MAX: usize = 2000;
/// How long names stay cached after a listing. `EXTERNAL_NAMES_TTL` applies if an external change caused it.
pub(super) const NAMES_TTL: Duration = Duration::from_secs(30);
pub(super) const EXTERNAL_NAMES_TTL: Duration = Duration::from_secs(3600);

/// The summary that replaces a mailbox's evicted file names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NameSummary {
    /// The number of files at eviction.
    pub(super) count: usize,
    /// Pairs of (is in `new`, suffix), most frequent first.
    endings: Vec<(bool, String)>,
}

impl NameSummary {
    /// A summary without guesses, so that the first lookup lists the mailbox.
    pub(super) fn of_count(count: usize) -> Self {
        Self { count, endings: Vec::new() }
    }
}

impl Mailbox {
    /// Returns the candidate locations of a file that is not in `files`.
    pub(super) fn guesses(&self) -> impl Iterator<Item = MaildirEntry> {
        let endings = self.unlisted.iter().flat_map(|unlisted| &unlisted.endings);
        endings.map(|(fresh, suffix)| MaildirEntry {
            fresh: *fresh,
            suffix: Arc::from(&**suffix),
            known: None,
        })
    }

    /// Returns true if `base` is in `files`, or a guess finds it and adds it.
    pub(super) fn guess(&mut self, fs: &dyn Fs, base: &str) -> Result<bool> {
        if self.files.contains_key(base) {
            return Ok(true);
        }
        for place in self.guesses().collect::<Vec<_>>() {
            if fs.exists(&self.path_at(base, &place))? {
                self.files.insert(base.into(), place);
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn summarize_names(&self) -> NameSummary {
        let mut counts = BTreeMap::<_, usize>::new();
        for place in self.files.values() {
            *counts.entry((place.fresh, &*place.suffix)).or_default() += 1;
        }
        let mut seen: Vec<_> = counts.into_iter().collect();
        seen.sort_by_key(|(_, count)| std::cmp::Reverse(*count));

        let mut endings = self.unlisted.as_ref().map_or_else(Vec::new, |unlisted| unlisted.endings.clone());
        for ((fresh, suffix), _) in seen {
            if endings.len() < GUESSES_MAX
                && !endings.iter().any(|known| (known.0, &*known.1) == (fresh, suffix))
            {
                endings.push((fresh, suffix.to_owned()));
            }
        }

        // Always include the suffixes of newly delivered and newly seen mail.
        for new in [(true, String::new()), (false, ":2,".to_owned())] {
            if !endings.contains(&new) {
                endings.push(new);
            }
        }
        NameSummary { count: self.count(), endings }
    }
}

impl Maildir {
    /// Evicts the cached names of mailboxes with at least `files_min` files, unless they were needed
    /// recently.
    pub fn evict_names(&self, files_min: usize, now_unix_us: u64) {
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(now_unix_us);
        for (_, mailbox) in self.cached_mailboxes() {
            let mut mailbox = mailbox.lock();
            let is_needed = mailbox.keeps_names_until.is_some_and(|until| now < until);
            if !mailbox.files.is_empty() && mailbox.count() >= files_min && !is_needed {
                mailbox.unlisted = Some(mailbox.summarize_names());
                mailbox.files = std::mem::take(&mut mailbox.files)
                    .into_iter()
                    .filter(|(_, place)| place.has_keywords())
                    .take(WITH_KEYWORDS_MAX)
                    .collect();
            }
        }
    }

    pub(super) fn cached_mailboxes(&self) -> Vec<(MailboxId, Arc<parking_lot::Mutex<Mailbox>>)> {
        self.mailboxes.lock().iter().map(|(id, mailbox)| (*id, Arc::clone(mailbox))).collect()
    }
}
