//! POP3's exclusive maildrop lock (RFC 1939 §3).
//!
//! Invariants:
//! - A session that follows its account to a new owner resumes only if no other session has locked the
//!   maildrop there first.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

/// A client that reconnects can arrive before its old connection is seen to be closed, so a login waits this long for the lock.
/// A handover waits longer than this for running commands.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// The maildrop lock of one account on this node.
#[derive(Default)]
pub struct Maildrop(watch::Sender<State>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Never locked here, or the holder is moving to another owner.
    #[default]
    Untouched,
    Taken,
    Released,
}

/// The kind of session that requests the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaildropClaimant {
    New,
    /// A session that held the lock at the previous owner.
    Following,
}

impl Maildrop {
    /// Locks the maildrop for one POP3 session. Dropping the guard releases it.
    pub fn try_lock(self: &Arc<Self>, taker: MaildropClaimant) -> Option<MaildropGuard> {
        let was_free = self.0.send_if_modified(|state| {
            let is_free =
                *state == State::Untouched || (*state == State::Released && taker == MaildropClaimant::New);
            if is_free {
                *state = State::Taken;
            }
            is_free
        });
        was_free.then(|| MaildropGuard { maildrop: Arc::clone(self), leaves: State::Released })
    }

    /// Waits for the session that has the lock to end. Returns false if it has not within [`RELEASE_WAIT`].
    pub async fn released(&self) -> bool {
        let mut states = self.0.subscribe();
        let released = states.wait_for(|state| *state == State::Released);
        tokio::time::timeout(RELEASE_WAIT, released).await.is_ok()
    }
}

/// Holds the maildrop.
pub struct MaildropGuard {
    maildrop: Arc<Maildrop>,
    leaves: State,
}

impl MaildropGuard {
    /// Releases the lock for a session that follows its account. The session can lock it again if the account
    /// returns here.
    pub fn release_for_move(mut self) {
        self.leaves = State::Untouched;
    }
}

impl Drop for MaildropGuard {
    fn drop(&mut self) {
        self.maildrop.0.send_replace(self.leaves);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_session_resumes_unless_another_locked_the_maildrop_first() {
        let maildrop = Arc::new(Maildrop::default());
        let followed = maildrop.try_lock(MaildropClaimant::Following).unwrap();
        assert!(
            maildrop.try_lock(MaildropClaimant::New).is_none()
                && maildrop.try_lock(MaildropClaimant::Following).is_none()
        );
        followed.release_for_move();
        maildrop.try_lock(MaildropClaimant::Following).expect("it has come back").release_for_move();
        drop(maildrop.try_lock(MaildropClaimant::New).unwrap());
        assert!(maildrop.try_lock(MaildropClaimant::Following).is_none());
        assert!(maildrop.try_lock(MaildropClaimant::New).is_some());
    }
}
