//! Mirrors the sessions of group 0 to a bucket group.
//!
//! Normally the bucket group's leader does this. If that leader is cut off from group 0, the buckets of dead
//! sessions would never be reassigned, so any other node steps in after a delay.
//!
//! Invariants:
//! - A group grants buckets to a session only after the session has been mirrored to it as live.
//! - Mirroring a session's end late only delays new grants. Until then, that session remains the sole owner.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::core::VoterCore;
use super::{NoAnswer, Voter};
use crate::command::{Answer, Command, Mirror, Request, RequestId};

/// Interval between checks when nothing changes.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Interval between attempts while an update is pending.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// How long a follower leaves an update to the group's leader.
const FOLLOWER_DELAY: Duration = Duration::from_millis(600);

impl VoterCore {
    /// The update that this group lacks, judging by the locally applied states.
    fn pending_mirror(&self) -> Option<Mirror> {
        self.nodes.read_applied(|first| {
            let at = first.last.as_ref()?.index;
            self.reader.read(|own| first.state.mirror_for(at, self.group, own))
        })
    }

    async fn propose_mirror(self: &std::sync::Arc<Self>, update: Mirror) -> Result<Answer, NoAnswer> {
        let command = Command::Mirror(Box::new(update));
        if self.leader_term().is_some() {
            return Ok(self.propose_as_leader(command).await?);
        }
        let id = RequestId { client: self.client, seq: self.seq.fetch_add(1, Ordering::Relaxed) };
        self.propose(&std::sync::Arc::new(Request { id, command })).await
    }
}

impl Voter {
    /// Sends any pending update from group 0 to this group immediately.
    pub(crate) async fn mirror_now(&self) -> Result<(), NoAnswer> {
        let Some(update) = self.core.pending_mirror() else { return Ok(()) };
        match self.core.propose_mirror(update).await? {
            Answer::Refused(refusal) => Err(NoAnswer(refusal.to_string())),
            Answer::Done
            | Answer::Nothing
            | Answer::Opened(_)
            | Answer::Granted(_)
            | Answer::Witnessed { .. } => Ok(()),
        }
    }
}

/// Keeps the group's sessions up to date. Runs as long as the voter.
pub(super) async fn keep_mirrored(core: Weak<VoterCore>) {
    let Some((mut theirs, mut ours)) = core.upgrade().map(|core| (core.nodes.map(), core.reader.map()))
    else {
        return;
    };

    let mut behind_since = None;
    loop {
        let Some(strong) = core.upgrade() else { return };
        theirs.borrow_and_update();
        ours.borrow_and_update();
        let update = strong.pending_mirror();

        let mut again = CHECK_EVERY;
        match update {
            None => behind_since = None,
            Some(update) => {
                let since = *behind_since.get_or_insert_with(Instant::now);
                if strong.leader_term().is_some() || since.elapsed() >= FOLLOWER_DELAY {
                    match strong.propose_mirror(update).await {
                        Ok(Answer::Refused(refusal)) => {
                            tracing::error!(group = strong.group, %refusal, "the bucket group refused a session update; retrying");
                        }
                        Ok(
                            Answer::Done
                            | Answer::Nothing
                            | Answer::Opened(_)
                            | Answer::Granted(_)
                            | Answer::Witnessed { .. },
                        ) => behind_since = None,
                        Err(error) => {
                            tracing::debug!(group = strong.group, %error, "cannot mirror the sessions to the bucket group; retrying");
                        }
                    }
                }
                again = RETRY_EVERY;
            }
        }

        drop(strong);
        tokio::select! {
            _ = theirs.changed() => {}
            _ = ours.changed() => {}
            () = tokio::time::sleep(again) => {}
        }
    }
}
