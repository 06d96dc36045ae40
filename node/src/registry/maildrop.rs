//! POP3's exclusive lock (RFC 1939 §3): one session at a time has the maildrop.
//!
//! Invariants
//! - A session that follows its account to another owner goes on only if no other one has had the maildrop there before it.

use std::sync::{Arc, Mutex, PoisonError};

/// Of one account at this node.
#[derive(Default)]
pub struct Maildrop(Mutex<State>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Nobody has had it here, or who had is on the way to another owner.
    #[default]
    Untouched,
    Taken,
    GivenBack,
}

/// Who wants a maildrop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taker {
    New,
    /// A session that had it at the owner before.
    Following,
}

impl Maildrop {
    /// Takes it for one POP3 session. Dropping the guard gives it back.
    pub fn take(self: &Arc<Self>, taker: Taker) -> Option<MaildropGuard> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_free = *state == State::Untouched || (*state == State::GivenBack && taker == Taker::New);
        is_free.then(|| {
            *state = State::Taken;
            MaildropGuard { maildrop: Arc::clone(self), leaves: State::GivenBack }
        })
    }
}

/// Holds the maildrop.
pub struct MaildropGuard {
    maildrop: Arc<Maildrop>,
    leaves: State,
}

impl MaildropGuard {
    /// The session follows its account, which can come back here.
    pub fn take_along(mut self) {
        self.leaves = State::Untouched;
    }
}

impl Drop for MaildropGuard {
    fn drop(&mut self) {
        *self.maildrop.0.lock().unwrap_or_else(PoisonError::into_inner) = self.leaves;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_follows_its_account_goes_on_unless_another_had_the_maildrop_meanwhile() {
        let maildrop = Arc::new(Maildrop::default());
        let followed = maildrop.take(Taker::Following).unwrap();
        assert!(maildrop.take(Taker::New).is_none() && maildrop.take(Taker::Following).is_none());
        followed.take_along();
        maildrop.take(Taker::Following).expect("it has come back").take_along();
        drop(maildrop.take(Taker::New).unwrap());
        assert!(maildrop.take(Taker::Following).is_none());
        assert!(maildrop.take(Taker::New).is_some());
    }
}
