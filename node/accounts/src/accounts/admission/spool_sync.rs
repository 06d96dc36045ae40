//! Syncs spooled messages before the owner links them into the store.
//!
//! A single message with no other request queued is exempt. The owner syncs it under its final name, which
//! saves one sync.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::Request;
use futures::future::join_all;

use crate::accounts::Account;
use crate::volume::io_pool::{IoClass, Whose};

impl Account {
    /// Whether the store links new messages, so that they must be files. True until the format is known.
    pub fn links_files(&self) -> bool {
        self.opened.links.load(Ordering::Relaxed)
    }

    /// Syncs the request's new messages concurrently, which the owner would do serially. Errors are ignored,
    /// because the owner hits and reports them again.
    pub(in crate::accounts) async fn make_stable(&self, request: &Request) {
        let Some(append) = request.added() else { return };
        let is_alone = || append.messages.len() == 1 && self.queue.lock().waiting.is_empty();
        if !self.links_files() || is_alone() {
            return;
        }
        let unstable = append.messages.iter().filter(|message| !message.body.is_durable());
        join_all(unstable.map(|message| {
            let body = Arc::clone(&message.body);
            self.shared.threads.run(Whose::Node, IoClass::Session, move || body.durable_path().map(drop))
        }))
        .await;
    }
}
