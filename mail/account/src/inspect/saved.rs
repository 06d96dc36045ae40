//! Shows the state in a backup as the mailboxes and messages that clients saw.

use std::sync::Arc;

use model::{AccountState, Epoch, Op, Record, ReplicaId, Uid};

use crate::owner::state::view_builder::ViewBuilder;
use crate::snapshot::Snapshot;

/// Includes the messages that were waiting for a UID or a body. All have the same mod-sequence, and none is recent.
pub fn snapshot(state: &AccountState) -> Arc<Snapshot> {
    let mut state = state.clone();
    assign_missing_uids(&mut state);

    let modseq = state.clock().last().into();
    let views = ViewBuilder::load(&state, Default::default(), Default::default(), &Default::default());
    let mut views = views.with_history_reset(&state, modseq);
    for (id, view) in views.views() {
        views.raise_recent(id, view.uid_next.get() - 1);
    }
    views.snapshot(&state, (Epoch::from_u64(0), 0), modseq)
}

fn assign_missing_uids(state: &mut AccountState) {
    let mut uids = Vec::new();
    for (id, mailbox) in state.mailboxes() {
        let Some(uid_validity) = mailbox.uid_validity() else { continue };
        let free = (mailbox.greatest_uid(uid_validity)..u32::MAX).skip(1).filter_map(Uid::new);
        let waiting = state.entries_in(id).filter(|(_, place)| place.uid.is_none());
        uids.extend(waiting.zip(free).map(|((entry, place), uid)| (entry, place.tag, (uid_validity, uid))));
    }

    let stamp = state.clock().last();
    if let Some(dot) = state.version().next_dot(ReplicaId::new(state.clock().site(), 1)) {
        state.apply(&Record { dot, stamp, modseq: stamp.into(), op: Op::AssignUid { uids }, kept: None }, 0);
    }
}
