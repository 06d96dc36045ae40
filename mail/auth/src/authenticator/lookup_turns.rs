//! Shares the threads for lookups between user names.
//!
//! A lookup can hang for one user alone, because it may read that user's home. Such a user must not get all threads.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use model::user::UserName;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::passdb::Unavailable;

const LOOKUPS_PER_USER: usize = 4;
/// A lookup fails if the user's earlier ones keep it waiting for this long.
const TURN_WAIT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct LookupTurns(Mutex<HashMap<UserName, Weak<Semaphore>>>);

impl LookupTurns {
    pub(super) async fn take(&self, user: &UserName) -> Result<OwnedSemaphorePermit, Unavailable> {
        let turns = self.turns_of(user);
        if let Ok(turn) = Arc::clone(&turns).try_acquire_owned() {
            return Ok(turn);
        }

        match tokio::time::timeout(TURN_WAIT, turns.acquire_owned()).await {
            Ok(Ok(turn)) => Ok(turn),
            Ok(Err(_)) | Err(_) => {
                Err(Unavailable(format!("the user database or the home of {user} does not answer")))
            }
        }
    }

    fn turns_of(&self, user: &UserName) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        if let Some(turns) = all.get(user).and_then(Weak::upgrade) {
            return turns;
        }

        if all.len() == all.capacity() {
            all.retain(|_, turns| turns.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        let turns = Arc::new(Semaphore::new(LOOKUPS_PER_USER));
        all.insert(user.clone(), Arc::downgrade(&turns));
        turns
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_user_whose_lookups_hang_delays_no_other() {
        let turns = LookupTurns::default();
        let [ada, grace] = ["ada", "grace"].map(|name| UserName::parse(name, None).unwrap());
        let mut hung: Vec<_> = std::iter::from_fn(|| turns.take(&ada).now_or_never()).take(100).collect();
        assert_eq!(hung.len(), LOOKUPS_PER_USER);
        assert!(turns.take(&grace).now_or_never().is_some());

        hung.pop();
        assert!(turns.take(&ada).now_or_never().is_some());
    }
}
