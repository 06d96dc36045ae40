//! Tests of the Maildir store, including concurrent changes by other programs.

use std::collections::BTreeMap;

use model::{ContentId, EntryId, Keyword, SystemFlag, SystemFlags};
use nfs_compat::sim::ServerQuirk;
use nfs_compat::{DiskFs, SimFs};

use super::*;
use crate::format::MailboxLists;
use crate::spool::Spool;

const NOW_US: u64 = 1_795_319_790_000_000;
const NOW_S: i64 = 1_795_319_790;

struct Account {
    _dir: Option<tempfile::TempDir>,
    at: PathBuf,
    fs: Arc<dyn Fs>,
    maildir: Maildir,
    spool: Spool,
}

fn id(number: u8) -> MailboxId {
    MailboxId::from_bytes([number; 16])
}

fn name(text: &str) -> MailboxName {
    MailboxName::new(text).unwrap()
}

fn account() -> Account {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().to_owned();
    Account { _dir: Some(dir), ..account_on(Arc::new(DiskFs::new()), at) }
}

fn account_on(fs: Arc<dyn Fs>, at: PathBuf) -> Account {
    let home = at.join("ada");
    fs.create_dir_all(&home).unwrap();
    let home = Home::recognise(&*fs, &home).unwrap();
    let maildir = Maildir::new(Arc::clone(&fs), &home);
    maildir
        .reconcile_mailboxes(
            &[(id(1), MailboxName::inbox()), (id(2), name("Archive/2026"))],
            &|_| false,
            NOW_S,
        )
        .unwrap();
    let spool = Spool::open(Arc::clone(&fs), &at, 1, 7);
    Account { _dir: None, at, fs, maildir, spool }
}

impl Account {
    fn root(&self) -> PathBuf {
        self.at.join("ada/Maildir")
    }

    fn names(&self, part: &str) -> Vec<String> {
        let entries = self.fs.read_dir(&self.root().join(part)).unwrap();
        let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Delivers as an owner does; returns the base.
    fn deliver(&self, mailbox: MailboxId, entry: u8, text: &[u8]) -> Arc<str> {
        let mut incoming = self.spool.begin();
        incoming.write(text).unwrap();
        let spooled = incoming.finish().unwrap();
        let entry = EntryId::from_bytes([entry; 16]);
        let (size, wire_size) = (spooled.size, spooled.wire_size);
        let base =
            self.maildir.base(NewBody { entry, epoch: Epoch::new(1, 1), unix_us: NOW_US, size, wire_size });
        let bytes = Source::Spooled { message: &spooled, date: None };
        self.maildir.stage(mailbox, &base, bytes).unwrap();
        self.maildir.sync_staged(&[mailbox]).unwrap();
        self.maildir.place(mailbox, &base, &[], fresh(), NOW_S).unwrap();
        self.maildir.end_changes();
        base
    }

    fn put(&self, path: &str, text: &[u8]) {
        let file = self.fs.create(&self.root().join(path)).unwrap();
        file.write_at(text, 0).unwrap();
    }

    fn observe(&self, thorough: bool) -> Option<BTreeMap<String, ObservedFile>> {
        self.observe_after(0, thorough)
    }

    fn observe_after(&self, seconds: u64, thorough: bool) -> Option<BTreeMap<String, ObservedFile>> {
        let observed = self.maildir.observe(id(1), NOW_US + seconds * 1_000_000, thorough).unwrap()?;
        Some(observed.files.into_iter().map(|file| (file.base.to_string(), file)).collect())
    }

    fn text(&self, mailbox: MailboxId, base: &str) -> Vec<u8> {
        self.maildir.open(mailbox, base).unwrap().read_all(1 << 20).unwrap()
    }
}

fn fresh() -> Flags<'static> {
    Flags { system: SystemFlags::NONE, keywords: &[], fresh: true }
}

#[test]
fn a_delivery_is_in_new_only_after_it_was_placed() {
    let account = account();
    let base = account.deliver(id(1), 1, b"Subject: x\r\n\r\nhello\r\n");
    assert_eq!(account.names("new"), [&*base]);
    assert!(account.names("tmp").is_empty());
    assert_eq!(account.text(id(1), &base), b"Subject: x\r\n\r\nhello\r\n");
    // Recovery repeats this call, so it must be idempotent.
    account.maildir.place(id(1), &base, &[], fresh(), NOW_S).unwrap();
    assert_eq!(account.names("new"), [&*base]);
}

#[test]
fn only_external_changes_trigger_a_listing() {
    let account = account();
    assert!(account.observe(false).unwrap().is_empty());
    account.deliver(id(1), 1, b"a\r\n");
    assert!(account.observe(false).is_none());
    account.put("new/17.foreign.host", b"b\n");
    assert_eq!(account.observe(false).unwrap().len(), 2);
    assert!(account.observe(false).is_none());
    account.deliver(id(1), 2, b"c\r\n");
    assert_eq!(account.observe(true).unwrap().len(), 3, "a thorough scan also lists after our own changes");
}

#[test]
fn a_delivery_with_an_unchanged_mtime_is_found_despite_clock_skew() {
    for server_ahead_s in [-1800, -10, 0, 10] {
        let account = account();
        let new = account.root().join("new");
        let stamp = |seconds: i64| {
            let time = unix_time(NOW_S + server_ahead_s + seconds);
            account.fs.set_modified(&new, time).unwrap();
        };
        account.put("new/1.first.host", b"a\n");
        stamp(0);
        assert_eq!(account.observe(false).unwrap().len(), 1);
        account.put("new/2.second.host", b"b\n");
        stamp(0);
        assert!(account.observe_after(1, false).is_none(), "not detectable yet");
        assert_eq!(account.observe_after(3, false).unwrap().len(), 2, "{server_ahead_s}");
        assert!(account.observe_after(100, false).is_none(), "one more scan is enough");

        // Now mask the external delivery with one of Roost's own changes.
        account.deliver(id(1), 1, b"c\r\n");
        let explained = account.fs.fresh_dir_metadata(&new).unwrap().modified;
        account.put("new/3.third.host", b"d\n");
        account.fs.set_modified(&new, explained).unwrap();
        assert!(account.observe_after(12, false).is_none(), "not detectable yet");
        assert_eq!(account.observe_after(101, false).unwrap().len(), 4, "{server_ahead_s}");
    }
}

#[test]
fn concurrent_renames_lose_no_message_and_only_delay_a_delivery() {
    for seed in 0..64 {
        let volume = SimFs::new(seed);
        volume.set_now(unix_time(NOW_S));
        let account = account_on(Arc::new(volume.clone()), PathBuf::from("/mail"));
        account.put("cur/1.a.host:2,", b"a\n");
        account.put("cur/2.b.host:2,", b"b\n");
        account.put("tmp/3.c.host", b"c\n");
        assert_eq!(account.observe(false).unwrap().len(), 2);

        volume.enable_quirk(ServerQuirk::ListsWhileNamesChange);
        volume.set_now(volume.now() + Duration::from_secs(1));
        let renames = [
            ("cur/1.a.host:2,", "cur/1.a.host:2,S"),
            ("cur/2.b.host:2,", "cur/2.b.host:2,F"),
            ("tmp/3.c.host", "new/3.c.host"),
        ];
        for (from, to) in renames {
            account.fs.rename(&account.root().join(from), &account.root().join(to)).unwrap();
        }
        let seen = account.observe(false).unwrap();
        assert!(seen.contains_key("1.a.host") && seen.contains_key("2.b.host"), "{seed}: {seen:?}");
        let seen = account.observe_after(3, false).expect("a second scan is due");
        assert_eq!(seen.len(), 3, "{seed}");
        assert!(seen["1.a.host"].flags.contains(SystemFlag::Seen));
    }
}

#[test]
fn a_foreign_file_is_read_as_wire_octets() {
    let account = account();
    account.put("cur/18.foreign:2,S", b"a\nb\r\nc");
    let seen = account.observe(false).unwrap();
    assert!(seen["18.foreign"].flags.contains(SystemFlag::Seen));
    let examined = account.maildir.examine(id(1), "18.foreign").unwrap();
    assert_eq!((examined.size, examined.wire_size), (6, 7));
    assert_eq!(examined.content, ContentId::of(b"a\nb\r\nc"));
    let mut body = account.maildir.open(id(1), "18.foreign").unwrap();
    assert_eq!(body.read_wire(1, 4).unwrap(), b"\r\nb\r");
    assert_eq!(body.read_wire(5, 100).unwrap(), b"\nc");
    assert_eq!(body.read_wire(0, 3).unwrap(), b"a\r\n");
}

#[test]
fn flags_are_written_into_names_and_external_changes_are_reported() {
    let account = account();
    let base = account.deliver(id(1), 1, b"a\r\n");
    let keywords = [Keyword::new("$Label1").unwrap()];
    let flags = Flags { system: SystemFlags::NONE.with(SystemFlag::Seen), keywords: &keywords, fresh: false };
    let ours = |_, _| true;
    assert!(account.maildir.write_flags(id(1), &base, flags, &ours, NOW_S).unwrap());
    assert_eq!(account.names("cur"), [format!("{base}:2,Sa")]);
    assert!(account.names("new").is_empty());
    account.observe(true);
    let cur = account.root().join("cur");
    account.fs.rename(&cur.join(format!("{base}:2,Sa")), &cur.join(format!("{base}:2,FPS"))).unwrap();
    let seen = account.observe(false).unwrap();
    let file = &seen[&*base];
    assert!(file.flags.contains(SystemFlag::Flagged) && file.keywords.is_empty());
    assert_eq!(file.changed_from.as_ref().unwrap().1, keywords);
    assert!(account.maildir.write_flags(id(1), &base, flags, &ours, NOW_S).unwrap());
    assert_eq!(account.names("cur"), [format!("{base}:2,PSa")], "a letter that is not ours stays");
}

#[test]
fn a_reader_finds_a_message_that_moves_under_it() {
    let account = account();
    let base = account.deliver(id(1), 1, b"a\r\n");
    account
        .fs
        .rename(
            &account.root().join("new").join(&*base),
            &account.root().join("cur").join(format!("{base}:2,S")),
        )
        .unwrap();
    assert_eq!(account.text(id(1), &base), b"a\r\n");
    account.maildir.place(id(2), &base, &[id(1)], fresh(), NOW_S).unwrap();
    assert_eq!(account.text(id(2), &base), b"a\r\n");
    assert!(account.names("cur").is_empty());
}

#[test]
fn an_expunged_message_can_be_read_until_it_is_swept() {
    let account = account();
    let base = account.deliver(id(1), 1, b"a\r\n");
    account.maildir.retire(id(1), &base, NOW_S).unwrap();
    assert!(account.names("new").is_empty());
    assert_eq!(account.text(id(1), &base), b"a\r\n");
    assert_eq!(account.maildir.sweep(NOW_S, Epoch::new(1, 1), &|_| true).unwrap(), 0);
    assert_eq!(account.maildir.sweep(NOW_S + 61, Epoch::new(1, 1), &|_| false).unwrap(), 1);
    assert!(account.maildir.open(id(1), &base).unwrap_err_is_not_found());
}

#[test]
fn temporary_list_files_are_swept_after_36_hours() {
    let account = account();
    for (name, hours_ago) in [(".subscriptions.7.new", 37), (".subscriptions.8.new", 35)] {
        account.put(name, b"half");
        let time = unix_time(NOW_S - hours_ago * 3600);
        account.fs.set_modified(&account.root().join(name), time).unwrap();
    }
    assert_eq!(account.maildir.sweep(NOW_S, Epoch::new(1, 1), &|_| true).unwrap(), 1);
    assert!(account.names("").contains(&".subscriptions.8.new".to_owned()));
}

trait NotFound {
    fn unwrap_err_is_not_found(&self) -> bool;
}

impl NotFound for Result<Body> {
    fn unwrap_err_is_not_found(&self) -> bool {
        matches!(self, Err(error) if error.is_not_found())
    }
}

#[test]
fn a_copy_is_a_link_and_a_sweep_spares_newer_owners() {
    let account = account();
    let base = account.deliver(id(1), 1, b"a\r\n");
    let (entry, epoch) = (EntryId::from_bytes([2; 16]), Epoch::new(1, 2));
    let copy = account.maildir.base(NewBody { entry, epoch, unix_us: NOW_US, size: 3, wire_size: 3 });
    account.maildir.stage(id(2), &copy, Source::Message { mailbox: id(1), base: &base }).unwrap();
    assert_eq!(
        account.maildir.sweep(NOW_S, Epoch::new(1, 1), &|_| false).unwrap(),
        0,
        "staged by a later epoch"
    );
    assert_eq!(account.maildir.sweep(NOW_S, Epoch::new(1, 2), &|_| true).unwrap(), 0, "it became a message");
    assert_eq!(account.maildir.sweep(NOW_S, Epoch::new(1, 2), &|_| false).unwrap(), 1);
}

#[test]
fn a_sweep_spares_what_an_earlier_owner_may_still_have_open() {
    let account = account();
    let base = account.deliver(id(1), 1, b"a\r\n");
    let entry = EntryId::from_bytes([2; 16]);
    let new = NewBody { entry, epoch: Epoch::new(1, 1), unix_us: NOW_US, size: 3, wire_size: 3 };
    let staged = account.maildir.base(new);
    account.maildir.stage(id(1), &staged, Source::Message { mailbox: id(1), base: &base }).unwrap();
    // A staged file has the date of its message.
    account.fs.set_modified(&account.root().join("tmp").join(&*staged), unix_time(1)).unwrap();

    let sweep = |before| account.maildir.sweep(before, Epoch::new(1, 2), &|_| false).unwrap();
    assert_eq!([NOW_S - 300, NOW_S, NOW_S + 1].map(sweep), [0, 0, 1]);
}

#[test]
fn two_mailboxes_can_swap_names() {
    let account = account();
    account.deliver(id(2), 1, b"a\r\n");
    let swap = [(id(1), MailboxName::inbox()), (id(2), name("B")), (id(3), name("C"))];
    account.maildir.reconcile_mailboxes(&swap, &|_| true, NOW_S).unwrap();
    let swapped = [(id(1), MailboxName::inbox()), (id(2), name("C")), (id(3), name("B"))];
    account.maildir.reconcile_mailboxes(&swapped, &|_| true, NOW_S).unwrap();
    let again = Maildir::new(
        Arc::clone(&account.fs),
        &Home::recognise(&*account.fs, &account.at.join("ada")).unwrap(),
    );
    let found: Vec<_> = again
        .mailboxes(NOW_US)
        .unwrap()
        .iter()
        .map(|found| (found.name.to_string(), found.id.unwrap()))
        .collect();
    assert_eq!(found, [("B".into(), id(3)), ("C".into(), id(2)), ("INBOX".into(), id(1))]);
    assert_eq!(again.observe(id(2), NOW_US, false).unwrap().unwrap().files.len(), 1);
    again.reconcile_mailboxes(&[(id(1), MailboxName::inbox())], &|_| true, NOW_S).unwrap();
    assert_eq!(again.mailboxes(NOW_US).unwrap().len(), 1);
}

#[test]
fn inbox_contents_moved_into_a_folder_become_a_new_mailbox() {
    let account = account();
    account.deliver(id(1), 1, b"old\r\n");
    account.deliver(id(2), 2, b"other\r\n");
    let root = account.root();
    account.fs.create_dir(&root.join(".2024")).unwrap();
    for name in ["new", "cur", "tmp", "roost-mailbox"] {
        account.fs.rename(&root.join(name), &root.join(".2024").join(name)).unwrap();
    }
    ["new", "cur", "tmp"].iter().for_each(|part| account.fs.create_dir(&root.join(part)).unwrap());
    let wanted = [(id(1), MailboxName::inbox()), (id(2), name("Archive/2026"))];
    account.maildir.reconcile_mailboxes(&wanted, &|_| false, NOW_S).unwrap();
    let found = account.maildir.mailboxes(NOW_US).unwrap();
    let ids: Vec<_> = found.iter().map(|found| (found.name.as_str(), found.id)).collect();
    assert_eq!(ids, [("2024", None), ("Archive/2026", Some(id(2))), ("INBOX", Some(id(1)))]);
    assert_eq!(account.maildir.list_uncached(id(2)).unwrap().len(), 1);
    assert!(account.maildir.list_uncached(id(1)).unwrap().is_empty());
}

#[test]
fn rename_merges_external_mail_at_the_target_name() {
    let account = account();
    account.deliver(id(2), 1, b"ours\r\n");
    let theirs = |mailbox: &str, file: &str| {
        account.fs.create_dir_all(&account.root().join(mailbox).join("cur")).unwrap();
        account.put(&format!("{mailbox}/cur/{file}"), b"theirs\n");
    };
    theirs(".Lists", "1.theirs:2,");
    let renamed = [(id(1), MailboxName::inbox()), (id(2), name("Lists"))];
    account.maildir.reconcile_mailboxes(&renamed, &|_| false, NOW_S).unwrap();
    let there = account.maildir.list_uncached(id(2)).unwrap();
    assert!(there.len() == 2 && there.iter().any(|base| &**base == "1.theirs"), "{there:?}");
    // The first merge leaves nothing behind that blocks a second one.
    theirs(".Other", "2.theirs:2,");
    let renamed = [(id(1), MailboxName::inbox()), (id(2), name("Other"))];
    account.maildir.reconcile_mailboxes(&renamed, &|_| false, NOW_S).unwrap();
    assert_eq!(account.maildir.list_uncached(id(2)).unwrap().len(), 3);
}

/// Each step randomly creates, deletes and renames several mailboxes at once.
#[test]
fn incremental_reconciliation_matches_a_full_one() {
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};
    let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
    let account = account_on(Arc::clone(&fs), "/mail".into());
    let home = Home::recognise(&*fs, &account.at.join("ada")).unwrap();
    let names: Vec<_> = ["A", "A/B", "B", "C", "C/D/E", "F"].into_iter().map(name).collect();
    for seed in testkit::seeds(60) {
        let mut random = rand::rngs::StdRng::seed_from_u64(seed);
        let (mut next, mut live) = (10 + (seed as u8 % 6) * 40, Vec::<MailboxId>::new());
        for step in 0..8 {
            live.retain(|_| random.random_bool(0.8));
            while live.len() < names.len() && random.random_bool(0.6) {
                live.push(id(next));
                next += 1;
            }
            let mut names = names.clone();
            names.shuffle(&mut random);
            let mut wanted: Vec<_> = live.iter().copied().zip(names).collect();
            wanted.push((id(1), MailboxName::inbox()));
            wanted.sort_by(|a, b| a.1.cmp(&b.1));
            let is_gone = |id: MailboxId| !live.contains(&id);
            let name_of = |id| wanted.iter().find(|(wanted, _)| *wanted == id).map(|(_, name)| name.clone());
            let moved: Vec<_> = (1..=u8::MAX).map(id).map(|id| (id, name_of(id))).collect();
            let mut made = Vec::new();
            assert!(account.maildir.reconcile_changed(&moved, &is_gone, NOW_S, &mut made).unwrap());
            let found = Maildir::new(Arc::clone(&fs), &home).mailboxes(NOW_US).unwrap();
            let found: Vec<_> = found.iter().map(|found| (found.id.unwrap(), found.name.clone())).collect();
            assert_eq!(found, wanted, "seed {seed}, step {step}");
            for (mailbox, _) in wanted {
                let message = made.contains(&mailbox).then(|| {
                    let path = account.maildir.mailbox(mailbox).unwrap();
                    let path = path.lock().directory.join(format!("cur/1.{mailbox}.h:2,"));
                    fs.create(&path).unwrap()
                });
                drop(message);
                let location = account.maildir.list_uncached(mailbox).unwrap();
                let own = |base: &Arc<str>| base.contains(&mailbox.to_string());
                assert!(location.iter().all(own), "seed {seed}, step {step}: {location:?} in {mailbox}");
            }
        }
    }
}

#[test]
fn invalid_and_duplicate_names_are_repaired_and_reported() {
    let account = account();
    account.put("cur/:2,S", b"x\n");
    account.put("cur/19.a:2,", b"one\n");
    account.put("cur/19.a:2,S", b"two\n");
    account.put("cur/20.b:2,", b"same\n");
    account.fs.link(&account.root().join("cur/20.b:2,"), &account.root().join("cur/20.b:2,F")).unwrap();
    let observed = account.maildir.observe(id(1), NOW_US, false).unwrap().unwrap();
    assert_eq!(observed.healed.len(), 3, "{:?}", observed.healed);
    assert_eq!(observed.files.len(), 4);
}

#[test]
fn lists_round_trip() {
    let account = account();
    let lists = MailboxLists {
        uid_validity: 1_795_319_792,
        uid_next: 9,
        guid: id(9),
        lines: vec![
            UidlistLine { uid: 3, base: "a,S=1".into(), ..UidlistLine::default() },
            UidlistLine {
                uid: 7,
                base: "b".into(),
                pop3_uidl: Some("0001".into()),
                ..UidlistLine::default()
            },
        ],
    };
    account.maildir.write_uidlist(id(1), lists.clone()).unwrap();
    let read = account.maildir.legacy_lists(&MailboxName::inbox()).unwrap();
    assert_eq!((read.uid_validity, read.uid_next), (Some(1_795_319_792), Some(9)));
    let uids = vec![(3, "a,S=1".into(), None), (7, "b".into(), Some("0001".into()))];
    assert_eq!((read.uids, read.guid), (uids, Some([9; 16])));
    let names = [name("Archive/2026"), name("Entw\u{fc}rfe"), name("R&D")];
    account.maildir.write_subscriptions(&names).unwrap();
    assert_eq!(account.maildir.legacy_subscriptions().unwrap(), names);
}

#[test]
fn a_long_message_streams_through_the_spool() {
    let account = account();
    let mut incoming = account.spool.begin();
    let line = b"0123456789abcdef\r\n";
    for _ in 0..20_000 {
        incoming.write(line).unwrap();
    }
    let spooled = incoming.finish().unwrap();
    assert_eq!(spooled.size, 360_000);
    assert_eq!(spooled.wire_size, 360_000);
    let path = spooled.durable_path().unwrap().to_owned();
    assert_eq!(account.fs.metadata(&path).unwrap().length, 360_000);
    drop(spooled);
    assert!(!account.fs.exists(&path).unwrap());
}

#[test]
fn bytes_that_a_crash_left_in_another_mailbox_are_found_and_placed() {
    let account = account();
    let base = account.deliver(id(2), 1, b"Subject: x\r\n\r\n");
    // The journal has the message in INBOX and does not record where it was in between.
    account.maildir.place(id(1), &base, &[id(1)], fresh(), NOW_S).unwrap();
    assert_eq!(account.names("new"), [base.to_string()]);
}

#[test]
fn a_move_from_a_deleted_mailbox_can_be_replayed() {
    let account = account();
    let base = account.deliver(id(2), 1, b"Subject: x\r\n\r\n");
    account.maildir.place(id(1), &base, &[id(2)], fresh(), NOW_S).unwrap();
    account.maildir.reconcile_mailboxes(&[(id(1), MailboxName::inbox())], &|_| true, NOW_S).unwrap();
    // Recovery repeats the move after a crash.
    account.maildir.place(id(1), &base, &[id(2)], fresh(), NOW_S).unwrap();
    assert_eq!(account.names("new"), [base.to_string()]);
}

#[test]
fn a_move_finds_a_foreign_file_in_a_mailbox_that_was_never_listed() {
    let account = account();
    account.put("cur/1.M1P1.mx:2,S", b"moved\r\n");
    // A new owner may replay a delivery first. The cache then has that name only.
    account.deliver(id(1), 1, b"delivered\r\n");
    account.maildir.place(id(2), "1.M1P1.mx", &[id(1)], fresh(), NOW_S).unwrap();
    assert!(account.names("cur").is_empty());
    assert_eq!(account.text(id(2), "1.M1P1.mx"), b"moved\r\n");
}

#[test]
fn a_reader_of_all_mailboxes_makes_a_few_file_calls_for_each() {
    let volume = SimFs::new(1);
    let account = account_on(Arc::new(volume.clone()), "/mail".into());
    let folders = (2..=200).map(|number| (id(number), name(&format!("Folder {number}"))));
    let wanted: Vec<_> = [(id(1), MailboxName::inbox())].into_iter().chain(folders).collect();
    account.maildir.reconcile_mailboxes(&wanted, &|_| false, NOW_S).unwrap();

    let home = Home::recognise(&*account.fs, &account.at.join("ada")).unwrap();
    let reader = Maildir::new(Arc::clone(&account.fs), &home);
    let before = volume.operations();
    for (mailbox, _) in &wanted {
        assert!(reader.list(*mailbox).unwrap().is_empty());
    }

    let calls = volume.operations() - before;
    assert!((200..200 * 20).contains(&calls), "{calls} file calls");
}
