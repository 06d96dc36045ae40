//! Tracks an account's sessions and their selected mailboxes. Selected mailboxes are rescanned for external
//! changes.
//!
//! Invariants:
//! - A session and its selection are counted for as long as its [`SessionGuard`] lives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::MailboxName;
use parking_lot::{Mutex, MutexGuard};

#[derive(Default)]
pub struct AccountActivity {
    sessions: AtomicUsize,
    /// The number of sessions that have each mailbox selected.
    selected: Mutex<BTreeMap<MailboxName, usize>>,
}

impl AccountActivity {
    pub fn join(self: &Arc<Self>) -> SessionGuard {
        self.sessions.fetch_add(1, Ordering::AcqRel);
        SessionGuard { activity: Arc::clone(self), selected: None }
    }

    pub fn sessions(&self) -> usize {
        self.sessions.load(Ordering::Acquire)
    }

    pub fn selected(&self) -> Vec<MailboxName> {
        self.lock().keys().cloned().collect()
    }

    pub fn is_any_selected(&self) -> bool {
        !self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MailboxName, usize>> {
        self.selected.lock()
    }
}

/// Counts one session.
pub struct SessionGuard {
    activity: Arc<AccountActivity>,
    selected: Option<MailboxName>,
}

impl SessionGuard {
    /// Replaces the session's selected mailbox.
    pub fn select(&mut self, mailbox: Option<MailboxName>) {
        let mut selected = self.activity.lock();
        if let Some(new) = &mailbox {
            *selected.entry(new.clone()).or_default() += 1;
        }
        if let Some(old) = std::mem::replace(&mut self.selected, mailbox)
            && let Some(sessions) = selected.get_mut(&old)
        {
            *sessions -= 1;
            if *sessions == 0 {
                selected.remove(&old);
            }
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.select(None);
        self.activity.sessions.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mailbox_is_watched_as_long_as_a_session_has_it_selected() {
        let (watched, name) = (Arc::<AccountActivity>::default(), |text| MailboxName::new(text).unwrap());
        let [mut one, mut two] = [watched.join(), watched.join()];
        assert!(!watched.is_any_selected());
        one.select(Some(name("INBOX")));
        two.select(Some(name("INBOX")));
        one.select(Some(name("Sent")));
        assert_eq!(watched.selected(), [name("INBOX"), name("Sent")]);
        drop(two);
        assert_eq!((watched.selected(), watched.sessions()), (vec![name("Sent")], 1));
        one.select(None);
        assert!(!watched.is_any_selected());
    }
}
