//! Copies an account's legal hold to the site's list of holds.

use std::sync::atomic::{AtomicBool, Ordering};

use account::Owner;
use parking_lot::Mutex;

use crate::accounts::homes::account_files::AccountFiles;
use crate::accounts::homes::notes;

#[derive(Default)]
pub(in crate::accounts) struct ListedHold {
    /// The hold that was last copied.
    listed: Mutex<Option<Vec<u8>>>,
    is_held: AtomicBool,
}

impl ListedHold {
    /// As of the owner's last published state.
    pub(in crate::accounts) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Acquire)
    }

    /// Updates the list if the hold has changed, here or at another site. Blocking.
    pub(in crate::accounts) fn update(&self, account: AccountFiles<'_>, owner: &Owner) {
        let mut listed = self.listed.lock();
        let hold = owner.legal_hold();
        self.is_held.store(hold.is_some(), Ordering::Release);

        let fs = &*account.shared.fs;
        if listed.as_deref() == hold || !owner.is_healthy() {
            return;
        }

        let updated = match hold {
            Some(hold) => notes::write_note(
                fs,
                &account.shared.storage.holds,
                &account.id.to_string(),
                &[account.user, &String::from_utf8_lossy(hold)],
            ),
            None => fs.unlink_auxiliary(&account.hold_file()),
        };
        match updated {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(user = account.user, %error, "cannot update the list of legal holds; will retry")
            }
            Ok(()) | Err(_) => *listed = hold.map(<[u8]>::to_vec),
        }
    }
}
