//! A node is killed while it merges a peer's state.

use super::*;

#[test]
fn a_kill_at_any_step_of_a_first_copy_changes_no_uid_validity() {
    for volume in [Volume::Private, Volume::Shared] {
        for calls in 0.. {
            let mut pair = Pair::new(volume);
            pair.b.is_replica = true;
            pair.a.run(Change::Create { name: name("Work"), special_use: None });
            for mailbox in ["INBOX", "Work"] {
                let request = pair.a.world.append(mailbox, &["one"]);
                pair.a.run(request);
            }
            let uid_validities = |picture: Picture| {
                picture.mailboxes.into_values().map(|mailbox| mailbox.uid_validity).collect::<Vec<_>>()
            };
            let before = uid_validities(picture(pair.a.owner()));

            pair.b.owner();
            pair.b.world.later(100);
            let sim = pair.b.world.sim.clone();
            let last_call = sim.operations() + calls;
            sim.stop_after(calls);
            let merge = SyncRequest::Merge(Box::new(pair.a.state().into()));
            let _ = pair.b.try_run(Request::Sync(merge));
            let was_killed = sim.operations() >= last_call;
            pair.b.owner = None;
            sim.restart();

            send_state(&mut pair.a, &mut pair.b);
            assert_eq!(uid_validities(pair.agree()), before, "{volume:?}, after {calls} calls");
            if !was_killed {
                break;
            }
        }
    }
}
