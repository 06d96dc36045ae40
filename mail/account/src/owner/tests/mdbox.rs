//! Accounts stored in mdbox format.

use std::time::Duration;

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge};

#[test]
fn messages_of_a_deleted_mailbox_stay_readable_from_old_snapshots_for_five_minutes() {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Shared) };
    // Reclaim the space of deleted mailboxes as early as possible.
    world.limits.hold = Duration::ZERO;
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("old"), special_use: None });
    let large = |letter: &str| letter.repeat(2 << 20);
    for (mailbox, text) in [("INBOX", large("a")), ("old", large("b")), ("INBOX", "last".to_owned())] {
        let request = world.append(mailbox, &[&text]);
        world.run(&mut owner, request);
    }
    // The next owner writes into another file, so this one can be purged.
    drop(owner);
    let mut owner = world.open();
    let (shown, reader) = (owner.snapshot(), owner.reader());
    let view = shown.by_name(&name("old")).unwrap().view.clone().unwrap();
    let message = view.by_uid(uid(1)).unwrap();
    world.later(400);
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    world.later(200);
    world.run(&mut owner, Change::Delete { name: name("old") });
    for (later, is_there) in [(200, true), (1000, false)] {
        world.later(later);
        owner.tick(world.now);
        assert_eq!(reader.open(view.id, &message).is_ok(), is_there, "{later} s later");
    }
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "last")]);
}
