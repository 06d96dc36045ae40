//! Large mailboxes whose names are not in memory: a file is tried under the few endings that names have there.
//!
//! Invariants
//! - A guess only saves a listing. That no guess finds a file says nothing: then the mailbox is listed.
//! - What is known of the directories' times stays, so that another program's change is noticed as it is with the names.
//! - Where other programs were seen at work lately the names stay: their changes are found by comparing with them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::MailboxId;
use nfs_compat::{Fs, Result};
use serde::{Deserialize, Serialize};

use super::mailbox::{Mailbox, Place, Watch};
use super::{Maildir, filename};
use crate::format::lock;

/// Endings that are tried, beside those of new mail.
const GUESSES_MAX: usize = 16;
/// That another program has taken a keyword off shows only beside the name as it was: so many of those stay.
const WITH_KEYWORDS_MAX: usize = 2000;
/// Names stay for so long after they were listed; and after that was for a change of somebody else's.
pub(super) const KEPT: Duration = Duration::from_secs(30);
pub(super) const KEPT_FOR_NEIGHBOURS: Duration = Duration::from_secs(3600);

/// What is kept in place of the names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Unlisted {
    /// How many there were.
    pub(super) count: usize,
    /// Whether in `new`, and the suffix; the most frequent first.
    endings: Vec<(bool, String)>,
}

/// What is known of mailboxes without their names.
#[derive(Debug, Serialize, Deserialize)]
pub struct Glances(Vec<(MailboxId, [Watch; 2], Unlisted)>);

impl Mailbox {
    /// Where a file may lie that `files` does not have.
    pub(super) fn guesses(&self) -> impl Iterator<Item = Place> {
        let endings = self.unlisted.iter().flat_map(|unlisted| &unlisted.endings);
        endings.map(|(fresh, suffix)| Place { fresh: *fresh, suffix: Arc::from(&**suffix), known: None })
    }

    /// Whether `files` has this base, if need be after a guess.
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

    fn without_names(&self) -> Unlisted {
        let mut counts = BTreeMap::<_, usize>::new();
        self.files.values().for_each(|place| *counts.entry((place.fresh, &*place.suffix)).or_default() += 1);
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
        // As mail comes, and is shown.
        for new in [(true, String::new()), (false, ":2,".to_owned())] {
            if !endings.contains(&new) {
                endings.push(new);
            }
        }
        Unlisted { count: self.count(), endings }
    }
}

impl Maildir {
    /// Of mailboxes with at least so many files, where they were not needed lately.
    pub fn forget_names(&self, files_min: usize, now_unix_us: u64) {
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(now_unix_us);
        for (_, mailbox) in self.remembered() {
            let mut mailbox = lock(&mailbox);
            let is_needed = mailbox.keeps_names_until.is_some_and(|until| now < until);
            if !mailbox.files.is_empty() && mailbox.count() >= files_min && !is_needed {
                mailbox.unlisted = Some(mailbox.without_names());
                let has_keywords =
                    |(_, place): &(_, Place)| filename::letters(&place.suffix).contains(char::is_lowercase);
                mailbox.files = std::mem::take(&mut mailbox.files)
                    .into_iter()
                    .filter(has_keywords)
                    .take(WITH_KEYWORDS_MAX)
                    .collect();
            }
        }
    }

    /// Of mailboxes with at least so many files, whose last listing the owner has taken in.
    pub fn glances(&self, files_min: usize, is_taken_in: &dyn Fn(MailboxId) -> bool) -> Glances {
        let glance = |(id, mailbox): (MailboxId, Arc<_>)| {
            let mailbox: &Mailbox = &lock(&mailbox);
            let watches = mailbox.scanned.filter(|_| mailbox.count() >= files_min && is_taken_in(id))?;
            Some((id, watches, mailbox.without_names()))
        };
        Glances(self.remembered().into_iter().filter_map(glance).collect())
    }

    /// Goes on where an owner left off whose journal is ours. What was done to a directory since shows in its time.
    pub fn resume(&self, Glances(glances): Glances) {
        for (id, watches, unlisted) in glances {
            let Some(mailbox) = lock(&self.mailboxes).get(&id).cloned() else { continue };
            let mut mailbox = lock(&mailbox);
            if mailbox.scanned.is_none() && mailbox.files.is_empty() {
                (mailbox.scanned, mailbox.unlisted) = (Some(watches), Some(unlisted));
            }
        }
    }

    fn remembered(&self) -> Vec<(MailboxId, Arc<std::sync::Mutex<Mailbox>>)> {
        lock(&self.mailboxes).iter().map(|(id, mailbox)| (*id, Arc::clone(mailbox))).collect()
    }
}
