//! Syncs spooled messages in parallel before a busy owner links them into the store.
//!
//! An owner with no other request writes and syncs them under their final names, which takes fewer file calls.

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
        if !self.links_files() || self.queue.lock().waiting.is_empty() {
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
