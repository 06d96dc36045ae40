//! An account that is rarely used: what its rest and its next open cost, and what they still notice.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nfs_compat::sim::Operation;
use nfs_compat::{ErrorKind, Fs};
use parking_lot::Mutex;

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, Scan};
use crate::owner::state::paging::{EVICTED_NAMES_MIN, SPILLED_MESSAGES_MIN};
use crate::owner::{Owner, Rest};

const HOME: &str = "/mail/ada";
const DAY_S: u64 = 24 * 3600;

/// An account of the usual size, which records its filesystem calls.
struct Account {
    world: World,
    owner: Owner,
    calls: Arc<Mutex<Vec<(Operation, PathBuf)>>>,
}

impl Account {
    /// Returns it at rest, with one message.
    fn new(kind: StoreKind, folders: usize) -> Self {
        let mut world = World { kind, ..World::new(Volume::Shared) };
        world.paging.messages_min = SPILLED_MESSAGES_MIN;
        world.paging.names_min = EVICTED_NAMES_MIN;
        world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_micros(world.now.unix_us));
        let calls = Arc::<Mutex<Vec<_>>>::default();
        let log = Arc::clone(&calls);
        world.sim.fail_when(ErrorKind::Failed, move |call| {
            log.lock().push((call.operation, call.path.to_owned()));
            false
        });

        let mut owner = world.open();
        for folder in 0..folders {
            world.run(&mut owner, Change::Create { name: name(&format!("F{folder}")), special_use: None });
        }
        let mut account = Self { world, owner, calls };
        account.deliver("first");
        account.wait(540);
        account
    }

    fn deliver(&mut self, text: &str) {
        let request = self.world.append("INBOX", &[text]);
        self.world.run(&mut self.owner, request);
    }

    fn expunge(&mut self, number: u32) {
        let which = Expunge::Exactly(uids(&[number]));
        let mailbox = id_of(&self.owner, "INBOX").into();
        self.world.run(&mut self.owner, Change::Expunge { mailbox, which });
    }

    fn scan(&mut self) {
        self.world.run(&mut self.owner, Scan::Messages { mailbox: None });
    }

    /// Lets time pass as a node does: it ticks the owner only on request, and then lets it rest.
    fn wait(&mut self, seconds: u64) {
        let until_us = self.world.now.unix_us + seconds * 1_000_000;
        let idle_us = until_us.min(self.world.now.unix_us + 302_000_000);
        let mut due_us = if self.owner.rest.is_resting { self.owner.wants_tick().unwrap() } else { idle_us };
        loop {
            self.advance((due_us.min(until_us) - self.world.now.unix_us).div_ceil(1_000_000));
            if due_us > until_us {
                return;
            }

            self.owner.tick(self.world.now);
            assert_eq!(self.owner.rest(self.world.now), Rest::Resting);
            due_us = self.owner.wants_tick().unwrap();
        }
    }

    fn advance(&mut self, seconds: u64) {
        self.world.later(seconds);
        self.world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_micros(self.world.now.unix_us));
    }

    /// The calls in the home that `act` makes.
    fn trace(&mut self, act: impl FnOnce(&mut Self)) -> Vec<(Operation, PathBuf)> {
        self.calls.lock().clear();
        act(self);
        self.calls.lock().drain(..).filter(|(_, path)| path.starts_with(HOME)).collect()
    }

    fn reopen(&mut self) {
        self.owner.close(self.world.now);
        self.owner = self.world.open();
    }

    fn files(&self, directory: &str) -> Vec<PathBuf> {
        let directory = Path::new(HOME).join(directory);
        let entries = self.world.sim.read_dir(&directory).unwrap_or_default();
        let mut files: Vec<_> = entries.iter().map(|entry| directory.join(&entry.name)).collect();
        files.sort();
        files
    }

    fn listed_uids(&self) -> Vec<u32> {
        let lists = self.owner.setup.format.legacy_lists(&name("INBOX")).unwrap();
        assert!(lists.damage.is_empty());
        lists.uids.iter().map(|(uid, ..)| *uid).collect()
    }

    fn put(&self, path: &str, text: &str) {
        self.world.sim.create(&Path::new(HOME).join(path)).unwrap().write_at(text.as_bytes(), 0).unwrap();
    }
}

fn count(calls: &[(Operation, PathBuf)], wanted: &[Operation]) -> usize {
    calls.iter().filter(|(operation, _)| wanted.contains(operation)).count()
}

#[test]
fn spaced_deliveries_continue_the_same_files() {
    for (kind, syncs, created) in [(StoreKind::Maildir, 5, 2), (StoreKind::Mdbox, 2, 1)] {
        let mut account = Account::new(kind, 9);
        let files = |account: &Account| [".roost/j", ".roost/c", "mdbox/storage"].map(|at| account.files(at));
        let before = files(&account);

        for number in 0..5 {
            let calls = account.trace(|account| {
                account.deliver(&format!("mail {number}"));
                account.wait(540);
            });
            assert!(calls.len() <= 30, "{calls:#?}");
            assert!(count(&calls, &[Operation::Sync, Operation::SyncDir]) <= syncs + 1, "{calls:#?}");
            assert!(count(&calls, &[Operation::Create]) <= created, "{calls:#?}");
        }
        assert_eq!(files(&account), before, "{kind:?}");

        // A resting owner needs no close.
        let expected = picture(&account.owner);
        assert_eq!(expected.texts("INBOX").len(), 6);
        assert_eq!(picture(&account.world.open()), expected);
    }
}

#[test]
fn a_resting_account_does_no_io_until_its_daily_checkpoint() {
    let mut account = Account::new(StoreKind::Maildir, 2);
    account.deliver("second");
    account.wait(540);

    assert_eq!(account.trace(|account| account.wait(DAY_S / 2)), []);
    assert!(account.owner.log.records_since_checkpoint() > 0);
    account.wait(DAY_S);
    assert_eq!(account.owner.log.records_since_checkpoint(), 0);
}

#[test]
fn the_removal_of_a_keyword_is_noticed_after_a_reopening() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    let cur = Path::new(HOME).join("Maildir/cur");
    let first = [account.files("Maildir/new"), account.files("Maildir/cur")].concat().remove(0);
    let base = first.file_name().unwrap().to_str().unwrap().split(':').next().unwrap();
    let [with, without] = [":2,Sa", ":2,S"].map(|suffix| cur.join(format!("{base}{suffix}")));
    account.world.fs.rename(&first, &with).unwrap();
    for _ in 0..3 {
        account.scan();
        account.wait(7200);
    }
    assert_eq!(picture(&account.owner).flags("INBOX", 1).len(), 2);

    account.reopen();
    account.scan();
    account.world.fs.rename(&with, &without).unwrap();
    account.scan();
    assert_eq!(picture(&account.owner).flags("INBOX", 1), ["\\Seen"]);
}

#[test]
fn a_message_that_a_poll_has_shown_is_not_recent_after_a_reopening() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    let claim = |account: &Account| {
        account.owner.snapshot().by_name(&name("INBOX")).unwrap().view.as_ref().unwrap().claim_recent()
    };
    account.reopen();
    assert_eq!(claim(&account), 0);

    account.reopen();
    assert_eq!(claim(&account), 1);
}

#[test]
fn removed_mail_is_destroyed_during_the_rest() {
    for (kind, directory) in [(StoreKind::Maildir, ".roost/hold"), (StoreKind::Mdbox, "mdbox/storage")] {
        let mut account = Account::new(kind, 0);
        account.expunge(1);
        assert_eq!(account.files(directory).len(), 1);
        account.wait(1800);
        assert_eq!(account.files(directory), [] as [PathBuf; 0], "{kind:?}");

        // The purged file is not continued.
        account.deliver("second");
        assert_eq!(picture(&account.world.open()).texts("INBOX"), [(2, "second")]);
    }
}

#[test]
fn an_upload_expires_although_its_user_makes_no_other() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    let directory = Path::new("/mail/ada/.roost/jmap");
    let fs = Arc::clone(&account.world.fs);
    fs.create_dir_all(directory).unwrap();
    let now = SystemTime::UNIX_EPOCH + Duration::from_micros(account.world.now.unix_us);
    for (name, hours) in [("upload-early", 0), ("upload-late", 48), ("threads", 0)] {
        drop(fs.create(&directory.join(name)).unwrap());
        fs.set_modified(&directory.join(name), now + Duration::from_secs(hours * 3600)).unwrap();
    }

    account.advance(50 * 3600);
    account.owner.tick(account.world.now);
    let is_left =
        ["upload-early", "upload-late", "threads"].map(|name| fs.exists(&directory.join(name)).unwrap());
    assert_eq!(is_left, [false, true, true]);
}

#[test]
fn the_next_owner_sweeps_the_hold_that_a_close_has_left() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    account.expunge(1);
    account.reopen();
    account.wait(1800);
    assert_eq!(account.files(".roost/hold"), [] as [PathBuf; 0]);
}

#[test]
fn the_uid_list_follows_additions_removals_and_other_writers() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    let is_replaced = |account: &mut Account| {
        account.deliver("more");
        let calls = account.trace(|account| account.wait(540));
        calls.iter().any(|(operation, path)| {
            *operation == Operation::Create && path.to_string_lossy().contains("dovecot-uidlist")
        })
    };
    assert!(!is_replaced(&mut account));
    account.reopen();
    assert!(!is_replaced(&mut account));
    assert_eq!(account.listed_uids(), [1, 2, 3]);

    account.expunge(2);
    assert!(is_replaced(&mut account));
    assert_eq!(account.listed_uids(), [1, 3, 4]);

    account.world.sim.unlink(Path::new("/mail/ada/Maildir/dovecot-uidlist")).unwrap();
    account.put("Maildir/dovecot-uidlist", "3 V1 N1\n");
    assert!(is_replaced(&mut account));
    assert_eq!(account.listed_uids(), [1, 3, 4, 5]);
}

#[test]
fn a_segment_that_is_lost_during_the_rest_is_replaced_before_the_next_commit() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        let mut account = Account::new(kind, 0);
        account.deliver("second");
        account.wait(540);
        account.world.sim.unlink(account.files(".roost/j").last().unwrap()).unwrap();

        account.deliver("third");
        assert_eq!(
            picture(&account.world.open()).texts("INBOX"),
            [(1, "first"), (2, "second"), (3, "third")]
        );
    }
}

#[test]
fn nothing_is_committed_to_a_home_that_was_rolled_back_during_the_rest() {
    let mut account = Account::new(StoreKind::Maildir, 0);
    account.deliver("second");
    account.wait(540);
    for directory in [".roost/j", "Maildir/new"] {
        account.world.sim.unlink(account.files(directory).last().unwrap()).unwrap();
    }

    let request = account.world.append("INBOX", &["third"]);
    assert!(account.world.try_run(&mut account.owner, request).is_err());
    assert!(!account.owner.is_healthy());
}

/// An account whose directories are old, and were listed by its last owner.
fn settled(folders: usize) -> Account {
    let mut account = Account::new(StoreKind::Maildir, folders);
    account.reopen();
    account.advance(2 * 3600);
    account.scan();
    account.advance(3);
    account.scan();
    account
}

#[test]
fn opening_an_account_costs_the_same_with_any_number_of_folders() {
    let calls = [1, 30].map(|folders| {
        let mut account = settled(folders);
        account.owner.close(account.world.now);
        account.trace(|account| {
            account.owner = account.world.open();
            let mailbox = Some(id_of(&account.owner, "INBOX"));
            account.world.run(&mut account.owner, Scan::Messages { mailbox });
            account.owner.tick(account.world.now);
            account.owner.close(account.world.now);
        })
    });
    // The simulator splits some reads.
    let [few, many] = calls.each_ref().map(|calls| calls.len() - count(calls, &[Operation::Read]));
    assert_eq!(few, many, "{:#?}", calls[1]);
    let changes = [Operation::Create, Operation::Write, Operation::Sync];
    assert_eq!(count(&calls[1], &changes), 0, "{:#?}", calls[1]);

    // A new epoch looks for commits after its witness.
    let listed: Vec<_> = calls[1].iter().filter(|(operation, _)| *operation == Operation::ReadDir).collect();
    assert_eq!(listed, [&(Operation::ReadDir, Path::new(HOME).join(".roost/j"))]);
}

#[test]
fn opening_an_account_again_under_the_epoch_of_its_last_commit_lists_nothing() {
    let mut account = settled(1);
    account.deliver("second");
    account.advance(2 * 3600);
    account.scan();
    account.advance(3);
    account.scan();
    account.owner.close(account.world.now);

    account.world.epoch -= 1;
    let calls = account.trace(|account| account.owner = account.world.open());
    assert_eq!(count(&calls, &[Operation::ReadDir]), 0, "{calls:#?}");
}

#[test]
fn saved_times_hide_no_change_by_another_program() {
    let mut account = settled(2);
    account.owner.close(account.world.now);
    account.advance(1);

    let first = account.files("Maildir/new").remove(0);
    let seen = format!("{HOME}/Maildir/cur/{}:2,S", first.file_name().unwrap().display());
    account.world.sim.rename(&first, Path::new(&seen)).unwrap();
    account.put("Maildir/.F1/new/1700000000.1.mx", &wire("outside"));
    for part in ["tmp", "new", "cur"] {
        account.world.sim.create_dir_all(&Path::new("/mail/ada/Maildir/.New").join(part)).unwrap();
    }

    account.owner = account.world.open();
    account.scan();
    let found = picture(&account.owner);
    assert_eq!(found.flags("INBOX", 1), ["\\Seen"]);
    assert_eq!(found.texts("F1"), [(1, "outside")]);
    assert!(found.mailboxes.contains_key("New"));
}

#[test]
fn an_owner_sweeps_all_folders_daily_and_after_an_unclean_end() {
    let mut account = settled(1);
    let sweeps = |account: &mut Account| {
        let calls = account.trace(|account| account.owner.tick(account.world.now));
        calls.contains(&(Operation::ReadDir, PathBuf::from("/mail/ada/Maildir/.F0/tmp")))
    };
    account.reopen();
    assert!(!sweeps(&mut account));

    account.deliver("second");
    account.owner = account.world.open();
    assert!(sweeps(&mut account));

    account.reopen();
    account.advance(DAY_S);
    assert!(sweeps(&mut account));
}

#[test]
fn only_an_owner_of_the_same_epoch_continues_an_mdbox_file() {
    for (same_epoch, is_continued, files) in [(true, true, 1), (true, false, 2), (false, true, 2)] {
        let mut account = Account::new(StoreKind::Mdbox, 70);
        account.owner.close(account.world.now);
        account.world.epoch -= u32::from(same_epoch);
        account.owner = account.world.open();
        if is_continued {
            account.owner.continue_files();
        }

        account.deliver("second");
        assert_eq!(account.files("mdbox/storage").len(), files);
        account.world.sim.crash(1);
        assert_eq!(picture(&account.world.open()).texts("INBOX"), [(1, "first"), (2, "second")]);
    }
}

#[test]
fn a_delivery_to_a_closed_account_stays_within_its_calls() {
    for (kind, calls_max) in [(StoreKind::Maildir, 71), (StoreKind::Mdbox, 72)] {
        let mut account = Account::new(kind, 9);
        let mut calls = Vec::new();
        for _ in 0..4 {
            account.advance(2 * 3600);
            account.owner.close(account.world.now);
            calls = account.trace(|account| {
                account.owner = account.world.open();
                account.owner.continue_files();
                account.deliver("more");
                account.owner.close(account.world.now);
            });
        }
        assert!(calls.len() <= calls_max, "{} {calls:#?}", calls.len());
        assert_eq!(account.files(".roost/c").len(), 2);
        assert_eq!(account.files(".roost/j").len(), 2);
    }
}

#[test]
fn a_small_paged_account_rests_without_its_page_file() {
    let mut account = Account::new(StoreKind::Mdbox, 1);
    let texts: Vec<String> = (0..SPILLED_MESSAGES_MIN).map(|number| format!("mail {number}")).collect();
    let request = account.world.append("INBOX", &texts.iter().map(String::as_str).collect::<Vec<_>>());
    account.world.run(&mut account.owner, request);
    account.owner.checkpoint(account.world.now).unwrap();
    let before = picture(&account.owner);

    account.reopen();
    account.wait(540);
    assert!(account.owner.image.paging.is_some() && !account.owner.keeps_a_file_open());

    let pages = account.world.paging.clone();
    pages.fs.open_write(&pages.path).unwrap().write_at(&vec![0; 1 << 18], 0).unwrap();
    let calls = account.trace(|account| assert_eq!(picture(&account.owner), before));
    assert!(calls.iter().all(|(_, path)| !path.starts_with("/mail/ada/.roost/c")), "{calls:#?}");

    account.deliver("later");
    account.owner.checkpoint(account.world.now).unwrap();
    let after = picture(&account.owner);
    account.reopen();
    assert!(account.owner.image.paging.is_some());
    assert_eq!(picture(&account.owner), after);
}

#[test]
fn an_mdbox_copy_lists_the_hold_once() {
    let listings = [2, 40].map(|messages| {
        let mut account = Account::new(StoreKind::Mdbox, 1);
        for number in 1..messages {
            account.deliver(&format!("mail {number}"));
        }

        let from = id_of(&account.owner, "INBOX").into();
        let copy = Change::Copy { from, uids: (1..=messages).map(uid).collect(), to: name("F0") };
        let calls = account.trace(|account| drop(account.world.run(&mut account.owner, copy)));
        assert_eq!(picture(&account.owner).texts("F0").len(), messages as usize);
        count(&calls, &[Operation::ReadDir])
    });
    assert_eq!(listings[0], listings[1]);
}
