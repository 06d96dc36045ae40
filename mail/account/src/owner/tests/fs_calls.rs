//! Pins the filesystem calls that common operations make.
//!
//! On NFS, every call except a directory sync costs at least one request to the file server. A change that
//! adds calls needs a reason.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation::{
    self, Link, Metadata, ReadDir, Rename, Space, Sync, SyncDir, Unlink, Write,
};
use parking_lot::Mutex;

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Append, Change, EditFlags, Expunge, FlagEdit, Request, Scan};
use crate::owner::Owner;

/// An open account that records its filesystem calls.
struct TracedAccount {
    world: World,
    owner: Owner,
    operations: Arc<Mutex<Vec<Operation>>>,
}

impl TracedAccount {
    /// Creates an account with `count` messages in INBOX, and warms it up with each kind of request.
    fn with_messages(count: usize) -> Self {
        Self::on(World::new(Volume::Shared), count)
    }

    fn on(mut world: World, count: usize) -> Self {
        let owner = world.open();
        let operations = Arc::<Mutex<Vec<Operation>>>::default();
        let hearing = Arc::clone(&operations);
        world.sim.fail_when(ErrorKind::Failed, move |call| {
            hearing.lock().push(call.operation);
            false
        });
        let mut traced = Self { world, owner, operations };
        (0..=count).for_each(|_| drop(traced.deliver()));
        traced.rescan();
        traced.flag(&[1], "\\Seen");
        traced.tick();
        traced.expunge(1);
        traced
    }

    fn trace(&mut self, act: impl FnOnce(&mut World, &mut Owner)) -> Vec<Operation> {
        self.operations.lock().clear();
        act(&mut self.world, &mut self.owner);
        std::mem::take(&mut self.operations.lock())
    }

    /// Returns the calls that a delivery makes after the message is spooled.
    fn deliver(&mut self) -> Vec<Operation> {
        let mut message = self.world.message("mail", &[]);
        message.internal_date = None;
        let append = Append {
            mailbox: name("INBOX"),
            create: true,
            messages: vec![message],
            delivery: None,
            ignores_quota: false,
        };
        self.trace(|world, owner| drop(world.run(owner, Change::Append(append))))
    }

    fn rescan(&mut self) -> Vec<Operation> {
        self.advance(3);
        let mailbox = Some(id_of(&self.owner, "INBOX"));
        self.trace(|world, owner| drop(world.run(owner, Scan::Messages { mailbox })))
    }

    fn flag(&mut self, numbers: &[u32], flag: &str) -> Vec<Operation> {
        let edit = EditFlags {
            mailbox: id_of(&self.owner, "INBOX").into(),
            uids: uids(numbers),
            edit: FlagEdit::Add,
            flags: vec![model::Flag::parse(flag).unwrap()],
            unchanged_since: None,
        };
        self.trace(|world, owner| drop(world.run(owner, Change::EditFlags(edit))))
    }

    fn expunge(&mut self, number: u32) -> Vec<Operation> {
        let which = Expunge::Exactly(uids(&[number]));
        let request = Request::Change(Change::Expunge { mailbox: id_of(&self.owner, "INBOX").into(), which });
        self.trace(|world, owner| drop(world.run(owner, request)))
    }

    fn tick(&mut self) -> Vec<Operation> {
        self.advance(3);
        self.trace(|world, owner| owner.tick(world.now))
    }

    fn advance(&mut self, seconds: u64) {
        self.world.later(seconds);
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(self.world.now.unix_us);
        self.world.sim.set_now(now);
    }
}

#[test]
fn a_delivery_costs_one_link_one_rename_and_one_write() {
    let mut traced = TracedAccount::with_messages(1);
    // Without a recent rescan, the owner makes no calls to tell its own changes from external ones.
    traced.advance(600);
    assert_eq!(traced.deliver(), [Space, Link, Unlink, SyncDir, Write, Sync, Rename]);
}

#[test]
fn a_rescan_without_external_changes_costs_two_stats_even_after_own_changes() {
    let mut traced = TracedAccount::with_messages(3);
    traced.advance(20);
    traced.rescan();
    assert_eq!(traced.rescan(), [Metadata, Metadata]);
    traced.deliver();
    traced.flag(&[2], "\\Seen");
    assert_eq!(traced.rescan(), [Metadata, Metadata]);
    // The owner's changes can mask an external change, so the directory is soon listed anyway.
    traced.advance(20);
    assert!(traced.rescan().contains(&ReadDir));
}

#[test]
fn a_flag_change_costs_one_write_and_later_one_rename_per_message() {
    let mut traced = TracedAccount::with_messages(3);
    assert_eq!(traced.flag(&[2, 3], "\\Seen"), [Write, Sync]);
    traced.tick();
    traced.rescan();
    assert_eq!(traced.flag(&[2, 3], "\\Flagged"), [Write, Sync]);
    assert_eq!(traced.tick(), [Metadata, Rename, Rename, Metadata]);
    assert_eq!(traced.tick(), []);
}

#[test]
fn an_expunge_costs_one_write_and_one_rename() {
    let mut traced = TracedAccount::with_messages(3);
    traced.rescan();
    assert_eq!(traced.expunge(2), [Write, Sync, Metadata, Metadata, Rename, Metadata]);
}

#[test]
fn opening_an_account_lists_the_maildir_once_and_reads_each_mailbox_id_once() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    for mailbox in ["Sent", "Trash"] {
        world.run(&mut owner, Change::Create { name: name(mailbox), special_use: None });
    }
    owner.close(world.now);
    let calls = Arc::<Mutex<Vec<(Operation, std::path::PathBuf)>>>::default();
    let log = Arc::clone(&calls);
    world.sim.fail_when(ErrorKind::Failed, move |call| {
        log.lock().push((call.operation, call.path.to_owned()));
        false
    });
    drop(world.open());
    let count = |wanted, file| {
        calls.lock().iter().filter(|(operation, path)| *operation == wanted && path.ends_with(file)).count()
    };
    assert_eq!((count(ReadDir, "Maildir"), count(Operation::Open, "roost-mailbox")), (1, 3));
}

#[test]
fn only_a_store_that_other_programs_write_to_needs_rescans() {
    for (kind, is_needed) in
        [(StoreKind::Maildir, true), (StoreKind::Mdbox, false), (StoreKind::Sdbox, false)]
    {
        let mut world = World { kind, ..World::new(Volume::Shared) };
        let mut owner = world.open();
        let request = world.append("INBOX", &["mail"]);
        world.run(&mut owner, request);
        assert_eq!([owner.needs_rescans(), world.open().needs_rescans()], [is_needed; 2], "{kind:?}");
    }
}

#[test]
fn renames_that_followed_the_last_checkpoint_are_not_repeated_at_the_next_open() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut traced = TracedAccount::on(World::new(volume), 30);
        traced.flag(&Vec::from_iter(2..=31), "\\Flagged");
        traced.owner.checkpoint(traced.world.now).unwrap();
        traced.tick();
        traced.owner.close(traced.world.now);
        let before = picture(&traced.owner);

        for _ in 0..2 {
            traced.owner = traced.world.open();
            assert_eq!(traced.owner.image.writeback.oldest_rename(), None);
            assert_eq!(picture(&traced.owner), before);
            traced.owner.close(traced.world.now);
        }
    }
}

#[test]
fn a_flag_change_in_a_dbox_leaves_no_rename_to_do() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut traced = TracedAccount::on(World { kind, ..World::new(Volume::Shared) }, 3);
        traced.flag(&[2, 3], "\\Flagged");
        assert_eq!(traced.owner.image.writeback.oldest_rename(), None, "{kind:?}");
    }
}
