//! A member that only votes. It opens no session, so it is never granted a bucket.
//!
//! It must be able to win an election, because its log can be longer than that of the last full node. It passes the
//! leadership on at once, because only a full node distributes buckets.

use std::time::Duration;

use futures::future::BoxFuture;

use crate::client::Options;
use crate::server::{StartError, Voter};

const STEP_DOWN_EVERY: Duration = Duration::from_millis(100);

pub struct Arbiter {
    /// Group 0 comes first.
    voters: Vec<Voter>,
}

impl Arbiter {
    /// Returns once the site has admitted this node and has a majority.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let options = options.into_voter_options();
            let first = Voter::start(options.clone()).await?;
            let shards = first.start_shards(&options).await;
            if shards.is_err() {
                first.shutdown().await;
            }

            let voters: Vec<Voter> = std::iter::once(first).chain(shards?).collect();
            voters.iter().for_each(Voter::decline_leadership);
            Ok(Self { voters })
        })
    }

    /// Votes until a voter stops permanently, and returns the reason.
    pub fn run(&self) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let stopped =
                futures::future::select_all(self.voters.iter().map(|voter| Box::pin(voter.stopped())));
            let mut stopped = std::pin::pin!(stopped);
            loop {
                if let Ok((why, ..)) = tokio::time::timeout(STEP_DOWN_EVERY, &mut stopped).await {
                    return why;
                }
                futures::future::join_all(self.voters.iter().map(Voter::step_down)).await;
            }
        })
    }

    /// Whether a majority with a leader confirms this node's state.
    pub async fn has_majority(&self) -> bool {
        self.voters[0].read_barrier().await.is_ok()
    }

    pub async fn shutdown(&self) {
        futures::future::join_all(self.voters.iter().map(Voter::shutdown)).await;
    }
}
