//! Notices that an app password has left an account, whichever site has revoked it.

use std::collections::BTreeMap;

use account::Snapshot;
use auth::app_password::{AppPassword, AppPasswordId};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The revoked passwords whose sessions have yet to be ended, each with its user.
#[derive(Default)]
pub struct Revocations {
    pending: Mutex<BTreeMap<AppPasswordId, String>>,
    added: Notify,
}

impl Revocations {
    pub(in crate::accounts) fn compare(&self, user: &str, before: &Snapshot, after: &Snapshot) {
        for (key, stored) in &before.metadata.app_passwords {
            if after.metadata.app_passwords.get(key) != Some(stored)
                && let Ok(password) = serde_json::from_slice::<AppPassword>(stored)
            {
                self.pending.lock().insert(password.id(), user.to_owned());
                self.added.notify_one();
            }
        }
    }

    /// Waits for revocations, and takes them.
    pub async fn next(&self) -> BTreeMap<AppPasswordId, String> {
        self.added.notified().await;
        std::mem::take(&mut *self.pending.lock())
    }
}
