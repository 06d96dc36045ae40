//! Messages that a store links are stable before their owner takes them in, but for one that comes alone: that he syncs where it
//! belongs, with its name, which takes one sync less.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::Request;
use futures::future::join_all;

use super::{Account, lock};

impl Account {
    /// Whether new messages have to be files. As long as nobody knows, they have.
    pub fn links(&self) -> bool {
        self.links.load(Ordering::Relaxed)
    }

    /// Syncs what is to be added, many messages at a time: the owner would wait for one after the other. What fails here fails
    /// there, too, and is told then.
    pub(super) async fn make_stable(&self, request: &Request) {
        let Some(append) = request.added() else { return };
        let is_alone = || append.messages.len() == 1 && lock(&self.queue).waiting.is_empty();
        if !self.links() || is_alone() {
            return;
        }
        let unstable = append.messages.iter().filter(|message| !message.body.is_stable());
        join_all(unstable.map(|message| {
            let body = Arc::clone(&message.body);
            self.shared.threads.run(move || body.stable().map(drop))
        }))
        .await;
    }
}
