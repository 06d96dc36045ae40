//! The user of a submission session. The session opens no account, so no owner tells it of a deletion or a rename.

use std::sync::Arc;
use std::time::Duration;

use auth::{UserName, UserRecord};
use catalog::Generation;

use crate::accounts::homes::directory::AccountDirectory;
use crate::services::Services;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct SendingUser {
    pub(super) name: String,
    account: UserName,
    identity: AccountIdentity,
}

#[derive(PartialEq, Eq)]
struct AccountIdentity {
    generation: Generation,
    name: UserName,
}

impl SendingUser {
    pub(super) fn new(record: &UserRecord, directory: &AccountDirectory) -> Self {
        let identity = identity_of(&record.account, directory);
        Self { name: record.user.to_string(), account: record.account.clone(), identity }
    }

    /// Returns once this node's catalog has a deletion or a rename of the account, from any node or site.
    pub(super) async fn left(&self, directory: &AccountDirectory) {
        let mut changes = directory.catalog.changes();
        while !self.has_left(directory) && changes.changed().await.is_ok() {}
    }

    /// Reads the catalog first, so that a command that has just returned at another node counts.
    pub(super) async fn has_just_left(&self, services: &Services) -> bool {
        let directory = Arc::clone(&services.directory);
        let refresh = move || directory.catalog.refresh_if_changed(time::now);

        // Sending needs no volume, so it goes on without one.
        let _ =
            tokio::time::timeout(REFRESH_TIMEOUT, services.threads.run(Whose::Node, IoClass::Site, refresh))
                .await;
        self.has_left(&services.directory)
    }

    fn has_left(&self, directory: &AccountDirectory) -> bool {
        identity_of(&self.account, directory) != self.identity
    }
}

fn identity_of(account: &UserName, directory: &AccountDirectory) -> AccountIdentity {
    let record = directory.catalog.read().entry(account).record;
    AccountIdentity { generation: record.generation(), name: record.name().clone() }
}
