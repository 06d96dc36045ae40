//! How often a volume is asked for something. On NFS each of these is a request to the file server, or several, but for the
//! sync of a directory: what comes to more than here is to have a reason.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation::{
    self, Link, Metadata, ReadDir, Rename, Space, Sync, SyncDir, Unlink, Write,
};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Append, EditFlags, Expunge, FlagEdit, Request};
use crate::owner::Owner;

/// An account that is open, with what it asks for.
struct Asked {
    world: World,
    owner: Owner,
    heard: Arc<Mutex<Vec<Operation>>>,
}

impl Asked {
    /// With so many messages in INBOX, in which each request was made once before.
    fn with_messages(count: usize) -> Self {
        let mut world = World::new(Volume::Shared);
        let owner = world.open();
        let heard = Arc::<Mutex<Vec<Operation>>>::default();
        let hearing = Arc::clone(&heard);
        world.sim.fail_when(ErrorKind::Failed, move |call| {
            hearing.lock().unwrap().push(call.operation);
            false
        });
        let mut asked = Self { world, owner, heard };
        (0..=count).for_each(|_| drop(asked.deliver()));
        asked.look();
        asked.flag(&[1], "\\Seen");
        asked.tick();
        asked.expunge(1);
        asked
    }

    fn by(&mut self, act: impl FnOnce(&mut World, &mut Owner)) -> Vec<Operation> {
        self.heard.lock().unwrap().clear();
        act(&mut self.world, &mut self.owner);
        std::mem::take(&mut self.heard.lock().unwrap())
    }

    /// What is asked for after the message lies in the spool.
    fn deliver(&mut self) -> Vec<Operation> {
        let mut message = self.world.message("mail", &[]);
        message.internal_date = None;
        let append = Append { mailbox: name("INBOX"), create: true, messages: vec![message], delivery: None };
        self.by(|world, owner| drop(world.done(owner, Request::Append(append))))
    }

    fn look(&mut self) -> Vec<Operation> {
        self.pass(3);
        let mailbox = Some(id_of(&self.owner, "INBOX"));
        self.by(|world, owner| drop(world.done(owner, Request::Observe { mailbox })))
    }

    fn flag(&mut self, numbers: &[u32], flag: &str) -> Vec<Operation> {
        let edit = EditFlags {
            mailbox: id_of(&self.owner, "INBOX").into(),
            uids: uids(numbers),
            edit: FlagEdit::Add,
            flags: vec![model::Flag::parse(flag).unwrap()],
            unchanged_since: None,
        };
        self.by(|world, owner| drop(world.done(owner, Request::EditFlags(edit))))
    }

    fn expunge(&mut self, number: u32) -> Vec<Operation> {
        let which = Expunge::Exactly(uids(&[number]));
        let request = Request::Expunge { mailbox: id_of(&self.owner, "INBOX").into(), which };
        self.by(|world, owner| drop(world.done(owner, request)))
    }

    fn tick(&mut self) -> Vec<Operation> {
        self.pass(3);
        self.by(|world, owner| owner.tick(world.now))
    }

    fn pass(&mut self, seconds: u64) {
        self.world.later(seconds);
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(self.world.now.unix_us);
        self.world.sim.set_now(now);
    }
}

#[test]
fn a_delivery_asks_for_two_names_and_one_write() {
    let mut asked = Asked::with_messages(1);
    // Nobody has looked at the mailbox for long: nobody is told apart from us.
    asked.pass(600);
    assert_eq!(asked.deliver(), [Space, Link, Unlink, SyncDir, Write, Sync, Rename]);
}

#[test]
fn a_look_at_a_mailbox_that_nobody_changed_asks_for_two_times_also_after_changes_of_ours() {
    let mut asked = Asked::with_messages(3);
    asked.pass(20);
    asked.look();
    assert_eq!(asked.look(), [Metadata, Metadata]);
    asked.deliver();
    asked.flag(&[2], "\\Seen");
    assert_eq!(asked.look(), [Metadata, Metadata]);
    // Somebody else's change can hide among ours, and not for long.
    asked.pass(20);
    assert!(asked.look().contains(&ReadDir));
}

#[test]
fn flags_ask_for_one_write_and_later_for_one_name_each() {
    let mut asked = Asked::with_messages(3);
    assert_eq!(asked.flag(&[2, 3], "\\Seen"), [Write, Sync]);
    asked.tick();
    asked.look();
    assert_eq!(asked.flag(&[2, 3], "\\Flagged"), [Write, Sync]);
    assert_eq!(asked.tick(), [Metadata, Rename, Rename, Metadata]);
    assert_eq!(asked.tick(), []);
}

#[test]
fn an_expunged_message_asks_for_one_write_and_one_name() {
    let mut asked = Asked::with_messages(3);
    asked.look();
    assert_eq!(asked.expunge(2), [Write, Sync, Metadata, Metadata, Rename, Metadata]);
}
