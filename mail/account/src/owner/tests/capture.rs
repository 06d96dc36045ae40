//! The bodies of a capture stay readable for as long as it exists.

use std::time::Duration;

use store::format::dbox::DboxKind;

use super::world::*;
use crate::api::admin::Conversion;
use crate::api::capture::{Capture, DirectoryTimes};
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, Maintenance};
use crate::owner::Owner;

fn readable(owner: &Owner, capture: &Capture) -> usize {
    let reader = owner.reader();
    capture
        .state
        .entries()
        .filter(|(id, entry)| reader.open_captured(capture, *id, entry.header()).is_ok())
        .count()
}

#[test]
fn bodies_outlast_their_removal_a_purge_and_a_conversion() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut world = World { kind, ..World::new(Volume::Shared) };
        world.limits.hold = Duration::ZERO;
        let mut owner = world.open();
        for mailbox in ["deleted", "archive"] {
            world.run(&mut owner, Change::Create { name: name(mailbox), special_use: None });
        }
        for (mailbox, text) in [("INBOX", "expunged"), ("INBOX", "moved"), ("deleted", "inside")] {
            let request = world.append(mailbox, &[text]);
            world.run(&mut owner, request);
        }
        let capture = owner.capture(world.now, DirectoryTimes::Settled).unwrap();

        let inbox = id_of(&owner, "INBOX");
        world.run(&mut owner, Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
        world.run(&mut owner, Change::Move { from: inbox.into(), uids: uids(&[2]), to: name("archive") });
        world.run(&mut owner, Change::Delete { name: name("deleted") });
        for _ in 0..3 {
            world.later(3600);
            owner.tick(world.now);
        }
        assert!(world.try_run(&mut owner, Maintenance::Purge).is_err());
        assert_eq!(readable(&owner, &capture), 3, "{kind:?}");

        let to = (kind == StoreKind::Maildir).then_some(DboxKind::OfMany);
        let convert = Maintenance::Convert(Conversion::ToFormat(to));
        assert!(
            (0..5).any(|_| world.try_run(&mut owner, convert.clone()).is_err()),
            "the old store must stay"
        );
        assert_eq!(readable(&owner, &capture), 3, "{kind:?}");

        drop(capture);
        world.run(&mut owner, convert);
        world.run(&mut owner, Maintenance::Purge);
    }
}
