//! `roost cluster move USER NODE`: a planned handover of one bucket.

use std::time::{Duration, Instant};

use locking::command::Refusal;
use locking::{Bucket, BucketPlacement, GrantError, Locking, NodeId};
use model::user::account_id;
use serde_json::json;

use super::MoveArgs;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::time;

/// The handover is cancelled after this long. The owner itself allows two seconds for its part.
const MOVE_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(context: &Context, args: &MoveArgs) -> Result<Exit, AdminError> {
    let locking = &context.running.locking;
    let to = NodeId(args.of.id(context).await?);
    let record = context.find_user(&args.user).await?;
    let bucket = account_id(&record.account).bucket();
    check_destination(locking, to)?;

    let started = time::now();
    let from = owner(locking.placement(bucket));
    if from != Some(to) {
        hand_over(locking, bucket, to, started + MOVE_MAX).await?;
    }
    let ms = started.elapsed().as_millis() as u64;

    let user = record.user.as_str();
    let text = match from {
        Some(from) if from == to => format!("{user} is at node {to} already\n"),
        Some(from) => format!("{user} went from node {from} to node {to} with bucket {bucket} in {ms} ms\n"),
        None => {
            format!("{user} is at node {to} with bucket {bucket} after {ms} ms; nobody owned it before\n")
        }
    };
    let from = from.map(|from| from.0);
    context.respond(text, json!({ "user": user, "bucket": bucket, "from": from, "to": to.0, "ms": ms })).await
}

/// Checks that the node exists, is up and is not draining.
fn check_destination(locking: &Locking, to: NodeId) -> Result<(), AdminError> {
    let found = locking.nodes().into_iter().find(|node| node.id == to);
    let node = found
        .ok_or_else(|| AdminError::new(ErrorKind::NotFound, format!("there is no node {to} in this site")))?;
    if node.session.is_none() {
        return Err(AdminError::try_again(format!("node {to} is not up: it has no live session")));
    }
    if node.draining {
        let why = format!("node {to} is draining: run `roost cluster undrain {to}` first");
        return Err(AdminError::new(ErrorKind::Data, why));
    }
    Ok(())
}

fn owner(placed: BucketPlacement) -> Option<NodeId> {
    match placed {
        BucketPlacement::Free => None,
        BucketPlacement::Owned(node) | BucketPlacement::Draining { from: node, .. } => Some(node),
    }
}

async fn hand_over(locking: &Locking, bucket: Bucket, to: NodeId, until: Instant) -> Result<(), AdminError> {
    let mut map = locking.map_changes();
    // The local ownership map can lag behind the leader's reply, so track separately whether the drain was
    // requested and whether the map has shown it.
    let mut asked = false;
    let mut seen = false;

    loop {
        map.borrow_and_update();
        match locking.placement(bucket) {
            BucketPlacement::Owned(node) if node == to => return Ok(()),
            // The bucket's owner died, or it never had one.
            BucketPlacement::Free => drop(locking.assign(vec![bucket], to).await.map_err(refused)?),
            BucketPlacement::Draining { to: node, .. } if node == to => seen = true,
            BucketPlacement::Owned(node) | BucketPlacement::Draining { from: node, .. } if seen => {
                return Err(AdminError::try_again(format!(
                    "node {node} keeps bucket {bucket}: the handover was cancelled because work \
                     in progress did not finish in time. Check that node's log and try again"
                )));
            }
            BucketPlacement::Owned(_) | BucketPlacement::Draining { .. } if asked => {}
            BucketPlacement::Owned(_) | BucketPlacement::Draining { .. } => {
                match locking.drain(bucket, Some(to)).await {
                    Ok(()) => asked = true,
                    Err(GrantError::Refused(Refusal::StaleEpoch)) => {}
                    Err(error) => return Err(refused(error)),
                }
            }
        }

        if tokio::time::timeout_at(until.into(), map.changed()).await.is_err() {
            return Err(cancel_handover(locking, bucket, to).await);
        }
    }
}

/// Cancels a handover that timed out, so that no requests keep waiting for it.
async fn cancel_handover(locking: &Locking, bucket: Bucket, to: NodeId) -> AdminError {
    let late = format!("bucket {bucket} was not handed over to node {to} within {} s", MOVE_MAX.as_secs());
    match locking.drain(bucket, None).await {
        Ok(()) => AdminError::try_again(format!("{late}: its owner keeps it")),
        Err(error) => AdminError::try_again(format!("{late}, and cancelling the handover failed: {error}")),
    }
}

fn refused(error: GrantError) -> AdminError {
    AdminError::try_again(error)
}
