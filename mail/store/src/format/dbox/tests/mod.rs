//! Tests of writing, purging and recovering Roost's mdbox and sdbox stores.

use model::{ContentId, Dot, EntryId, ReplicaId, SiteId, SystemFlags};
use nfs_compat::SimFs;

use super::*;
use crate::dovecot::{self, StoreKind};
use crate::spool::{Spool, Spooled};

mod rotation;

const NOW_S: i64 = 1_795_319_790;
const INBOX: MailboxId = MailboxId::from_bytes([1; 16]);
const ARCHIVE: MailboxId = MailboxId::from_bytes([2; 16]);

struct Account {
    fs: Arc<dyn Fs>,
    home: Home,
    dbox: Dbox,
    spool: Spool,
    /// Bases of all messages.
    all: Vec<Arc<str>>,
    entries: u64,
}

impl Account {
    fn new(files: DboxKind) -> Self {
        Self::on(Arc::new(SimFs::new(3)), files)
    }

    fn on(fs: Arc<dyn Fs>, files: DboxKind) -> Self {
        let at = Path::new("/mail/ada");
        fs.create_dir_all(at).unwrap();
        let home = Home::recognise(&*fs, at).unwrap();
        let dbox = opened(&fs, &home, files, 1, NOW_S);
        let spool = Spool::open(Arc::clone(&fs), Path::new("/mail"), 1, 7);
        Self { fs, home, dbox, spool, all: Vec::new(), entries: 0 }
    }

    fn spooled(&self, text: &[u8]) -> Spooled {
        let mut incoming = self.spool.begin();
        incoming.write(text).unwrap();
        incoming.finish().unwrap()
    }

    fn next(&mut self, size: u64, wire_size: u64) -> NewBody {
        self.entries += 1;
        let dot = Dot::new(ReplicaId::new(SiteId::new(0).unwrap(), 1), self.entries).unwrap();
        let unix_us = NOW_S.unsigned_abs() * 1_000_000;
        NewBody { entry: EntryId::new(dot, 9), epoch: Epoch::new(1, 1), unix_us, size, wire_size }
    }

    fn add(&mut self, mailbox: MailboxId, text: &[u8]) -> Arc<str> {
        let body = self.spooled(text);
        let new = self.next(body.size, body.wire_size);
        let source = Source::Spooled { message: &body, date: Some(77) };
        let base = self.dbox.stage_new(mailbox, new, source).unwrap();
        self.dbox.sync_staged(&[mailbox]).unwrap();
        self.all.push(Arc::clone(&base));
        base
    }

    fn text(&self, base: &str) -> Vec<u8> {
        self.dbox.open(INBOX, base).unwrap().read_all(64 << 20).unwrap()
    }

    /// Removes a message, then purges as if its grace period had passed. Returns the bytes freed.
    fn remove(&mut self, base: &Arc<str>) -> u64 {
        self.all.retain(|other| other != base);
        self.dbox.retire(INBOX, base, NOW_S + 10).unwrap();
        assert_eq!(self.dbox.purge(NOW_S + 10, &|| panic!("purged during the grace period")).unwrap(), 0);
        self.dbox.purge(NOW_S + 11, &|| self.all.clone()).unwrap()
    }

    fn files(&self) -> Vec<String> {
        let entries = self.fs.read_dir(&self.dbox.root.join(STORAGE)).unwrap();
        let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name.into_string().unwrap()).collect();
        names.sort();
        names
    }
}

fn opened(fs: &Arc<dyn Fs>, home: &Home, files: DboxKind, epoch: u32, now_unix_s: i64) -> Dbox {
    let dbox = Dbox::new(Arc::clone(fs), home, (files, Origin::Ours), Epoch::new(1, epoch));
    let mailboxes = [(INBOX, MailboxName::inbox()), (ARCHIVE, MailboxName::new("Archive/2026").unwrap())];
    dbox.reconcile_mailboxes(&mailboxes, &|_| false, now_unix_s).unwrap();
    dbox
}

fn large(letter: u8, octets: usize) -> Vec<u8> {
    [b"Subject: large\r\n\r\n", vec![letter; octets].as_slice(), b"\r\n"].concat()
}

#[test]
fn messages_share_a_file_in_dovecot_format() {
    let mut account = Account::new(DboxKind::OfMany);
    let texts: [&[u8]; 3] = [b"Subject: one\r\n\r\n1\r\n", b"Subject: two\n\nwith bare ends\n", b""];
    let bases: Vec<_> = texts.iter().map(|text| account.add(ARCHIVE, text)).collect();
    assert_eq!(account.files(), [format!("m.{NOW_S}")]);
    let read: Vec<_> = bases.iter().map(|base| account.text(base)).collect();
    assert_eq!(read, [texts[0], b"Subject: two\r\n\r\nwith bare ends\r\n", b""]);

    let at = dovecot::Location::recognise(&*account.fs, &account.dbox.root).unwrap().unwrap();
    assert_eq!(at.kind, StoreKind::Mdbox);
    let mut store = dovecot::read(&*account.fs, &at).unwrap();
    let archive = store.mailboxes.pop().unwrap();
    assert_eq!(archive.name.as_str(), "Archive/2026");
    let sizes: Vec<_> =
        archive.messages.iter().map(|message| (message.size, message.internal_date)).collect();
    assert_eq!(sizes, texts.map(|text| (text.len() as u64, 77)));
}

#[test]
fn in_an_sdbox_each_message_has_its_file() {
    let mut account = Account::new(DboxKind::OfOne);
    let bases = [1, 2].map(|number| account.add(INBOX, format!("Subject: {number}\r\n\r\n").as_bytes()));
    assert_eq!(account.files(), [format!("u.{NOW_S}"), format!("u.{}", NOW_S + 1)]);
    assert_eq!(account.text(&bases[1]), b"Subject: 2\r\n\r\n");
    assert!(account.remove(&bases[0]) > 0);
    assert_eq!(account.files(), [format!("u.{}", NOW_S + 1)]);
}

#[test]
fn a_copy_shares_the_body_and_outlives_the_original() {
    let mut account = Account::new(DboxKind::OfMany);
    let first = account.add(INBOX, &large(b'a', 2 << 20));
    let before = account.fs.metadata(&account.dbox.root.join(STORAGE).join(&account.files()[0])).unwrap();
    let body = account.dbox.open(INBOX, &first).unwrap().size().unwrap();
    let new = account.next(body, body);
    let source = Source::Message { mailbox: INBOX, base: &first };
    let copy = account.dbox.stage_new(ARCHIVE, new, source).unwrap();
    assert_ne!(copy, first);
    account.all.push(Arc::clone(&copy));
    let after = account.fs.metadata(&account.dbox.root.join(STORAGE).join(&account.files()[0])).unwrap();
    assert_eq!(before.length, after.length);
    // Switch to a new file, because the current file is never purged.
    account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, 2, NOW_S);
    account.add(INBOX, b"Subject: x\r\n\r\n");
    assert_eq!(account.remove(&first), 0);
    assert_eq!(account.text(&copy), large(b'a', 2 << 20));
}

#[test]
fn purge_frees_space_without_moving_live_messages() {
    let mut account = Account::new(DboxKind::OfMany);
    let bases: Vec<_> = (b'a'..=b'e').map(|letter| account.add(INBOX, &large(letter, 1 << 20))).collect();
    account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, 2, NOW_S);
    let last = account.add(INBOX, b"Subject: last\r\n\r\n");
    let mut reading = account.dbox.open(INBOX, &bases[4]).unwrap();
    let mut given = 0;
    for base in &bases[..4] {
        given += account.remove(base);
    }
    assert!((4 << 20..5 << 20).contains(&given), "{given}");
    assert_eq!(account.text(&bases[4]), large(b'e', 1 << 20));
    assert_eq!(reading.read_all(2 << 20).unwrap(), large(b'e', 1 << 20));
    for gone in &bases[..4] {
        assert!(!account.dbox.has(INBOX, gone).unwrap());
    }
    // Existing holes are not counted as freed again.
    account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, 3, NOW_S);
    assert!(account.remove(&last) < 1000, "the file of that one");
    assert_eq!(account.text(&bases[4]), large(b'e', 1 << 20));
    assert!(account.remove(&bases[4]) > 0);
}

#[test]
fn purge_deletes_all_dead_files_despite_a_failed_unlink() {
    let sim = SimFs::new(3);
    let mut account = Account::on(Arc::new(sim.clone()), DboxKind::OfOne);
    let bases: Vec<_> = (0..50).map(|number| account.add(INBOX, &[b'x'; 40][..number % 40])).collect();
    let last = account.add(INBOX, b"Subject: stays\r\n\r\n");
    account.dbox = opened(&account.fs, &account.home, DboxKind::OfOne, 2, NOW_S);
    for base in &bases {
        account.all.retain(|other| other != base);
        account.dbox.retire(INBOX, base, NOW_S + 10).unwrap();
    }
    // File numbers run ahead of the clock during a burst of deliveries.
    let later = NOW_S + 100;
    sim.fail(nfs_compat::sim::Operation::Unlink, 1, nfs_compat::ErrorKind::Failed);
    assert!(account.dbox.purge(later, &|| account.all.clone()).unwrap() > 0);
    assert_eq!(account.files().len(), 2, "{:?}", account.files());
    assert!(account.dbox.purge(later, &|| account.all.clone()).unwrap() > 0);
    assert_eq!(account.files(), [last.split('/').nth(1).unwrap().split(' ').next().unwrap()]);
    assert_eq!(account.dbox.purge(later, &|| panic!("all is done")).unwrap(), 0);
}

#[test]
fn a_rewritten_file_can_be_purged_again_and_suits_dovecot_repair() {
    let mut account = Account::new(DboxKind::OfMany);
    let bases: Vec<_> = (b'a'..=b'h').map(|letter| account.add(INBOX, &large(letter, 1 << 20))).collect();
    account.dbox = opened(&account.fs, &account.home, DboxKind::OfMany, 2, NOW_S);
    // Remove the last messages first, then earlier ones.
    let given: u64 = [4, 5, 6, 7].iter().map(|gone| account.remove(&bases[*gone])).sum();
    assert!(given > 3 << 20, "{given}");
    let path = account.dbox.root.join(STORAGE).join(&account.files()[0]);
    let length = account.fs.metadata(&path).unwrap().length;
    let given: u64 = [0, 1, 2].iter().map(|gone| account.remove(&bases[*gone])).sum();
    assert!(given > 2 << 20, "{given} of {length}");
    assert_eq!(account.text(&bases[3]), large(b'd', 1 << 20));
    let file = account.fs.open(&path).unwrap();
    let BaseTarget::Written(_, reference) = account.dbox.resolve(&bases[3]) else {
        panic!("it is in a file")
    };
    let before = read_at(&*file, reference.extent.offset - HEADER_BYTES - 1, 3).unwrap();
    assert_eq!(before, b"\n\x01\x02");
}

#[test]
fn a_restored_message_survives_a_stale_owners_purge() {
    let mut account = Account::new(DboxKind::OfMany);
    let back = account.add(INBOX, b"Subject: back\r\n\r\n");
    let other = account.add(INBOX, &large(b'x', 2 << 20));
    let fenced = opened(&account.fs, &account.home, DboxKind::OfMany, 2, NOW_S);
    for removed in [&back, &other] {
        fenced.retire(INBOX, removed, NOW_S + 10).unwrap();
    }
    let owner = opened(&account.fs, &account.home, DboxKind::OfMany, 3, NOW_S);
    assert!(owner.restore_body(INBOX, &back).unwrap());
    assert!(fenced.purge(NOW_S + 11, &Vec::new).unwrap() > 0);
    assert!(account.files().iter().all(|name| !name.starts_with("m.")), "{:?}", account.files());
    let mut read = owner.open(INBOX, &back).unwrap();
    assert_eq!(read.read_all(1000).unwrap(), b"Subject: back\r\n\r\n");
    // An owner that does not already have the old file open cannot restore from it.
    let later = opened(&account.fs, &account.home, DboxKind::OfMany, 4, NOW_S);
    assert!(!later.restore_body(INBOX, &other).unwrap());
}

#[test]
fn a_copy_of_a_restored_message_survives_a_stale_owners_purge() {
    const TEXT: &[u8] = b"Subject: back\r\n\r\n";
    // After the purge, the owner still has the old file open and the standalone file is in the hold.
    let outlasts = |is_purged_first: bool| {
        let mut account = Account::new(DboxKind::OfMany);
        let back = account.add(INBOX, TEXT);
        let fenced = opened(&account.fs, &account.home, DboxKind::OfMany, 2, NOW_S);
        fenced.retire(INBOX, &back, NOW_S + 10).unwrap();
        let purge = || assert!(fenced.purge(NOW_S + 11, &Vec::new).unwrap() > 0);
        let owner = opened(&account.fs, &account.home, DboxKind::OfMany, 3, NOW_S);
        assert!(owner.restore_body(INBOX, &back).unwrap());
        is_purged_first.then(purge);
        let new = account.next(TEXT.len() as u64, TEXT.len() as u64);
        let new = NewBody { unix_us: new.unix_us + 5_000_000, ..new };
        let copy = owner.stage_new(ARCHIVE, new, Source::Message { mailbox: INBOX, base: &back }).unwrap();
        owner.sync_staged(&[ARCHIVE]).unwrap();
        (!is_purged_first).then(purge);
        let later = opened(&account.fs, &account.home, DboxKind::OfMany, 4, NOW_S);
        later.open(ARCHIVE, &copy).is_ok_and(|mut body| body.read_all(1000).unwrap() == TEXT)
    };
    assert_eq!([false, true].map(outlasts), [true; 2]);
}

#[test]
fn a_late_body_is_found_by_its_entry_id() {
    let mut account = Account::new(DboxKind::OfMany);
    let body = account.spooled(b"Subject: later\r\n\r\n");
    let new = account.next(body.size, body.wire_size);
    let base = account.dbox.base(new);
    assert!(account.dbox.open(INBOX, &base).is_err());
    let source = Source::Spooled { message: &body, date: Some(5) };
    for _ in 0..2 {
        // An owner repeats this step after a crash.
        account.dbox.stage(INBOX, &base, source).unwrap();
    }
    assert_eq!(account.text(&base), b"Subject: later\r\n\r\n");
    let examined = account.dbox.examine(INBOX, &base).unwrap();
    assert_eq!((examined.internal_date, examined.content), (5, body.content));
    // Remove the message, then restore it.
    account.dbox.retire(INBOX, &base, NOW_S).unwrap();
    assert_eq!(account.text(&base), b"Subject: later\r\n\r\n");
    let flags = Flags { system: SystemFlags::NONE, keywords: &[], fresh: false };
    account.dbox.place(INBOX, &base, &[], flags, NOW_S).unwrap();
    let is_live = |name: &str| name.contains(&new.entry.to_string());
    assert_eq!(account.dbox.sweep(NOW_S + 1000, Epoch::new(1, 9), &is_live).unwrap(), 0);
    assert_eq!(account.text(&base), b"Subject: later\r\n\r\n");
}

#[test]
fn mailboxes_are_recovered_from_files_after_journal_loss() {
    let mut account = Account::new(DboxKind::OfMany);
    let bases = [account.add(INBOX, b"Subject: in\r\n\r\n"), account.add(ARCHIVE, b"Subject: old\r\n\r\n")];
    let dbox =
        Dbox::new(Arc::clone(&account.fs), &account.home, (DboxKind::OfMany, Origin::Ours), Epoch::new(1, 2));
    assert_eq!(*dbox.mailboxes(0).unwrap(), []);
    assert!(dbox.outlives_journal(0).unwrap());
    let found = dbox.mailboxes(0).unwrap();
    let names: Vec<_> = found.iter().map(|found| (found.id, found.name.as_str())).collect();
    assert_eq!(names, [(Some(INBOX), "INBOX"), (Some(ARCHIVE), "Archive/2026")]);
    for (mailbox, base) in [(INBOX, &bases[0]), (ARCHIVE, &bases[1])] {
        let name = found.iter().find(|found| found.id == Some(mailbox)).unwrap().name.clone();
        dbox.adopt(&name, mailbox).unwrap();
        let observed = dbox.observe(mailbox, 0, true).unwrap().unwrap();
        let files: Vec<_> = observed.files.iter().map(|file| &file.base).collect();
        assert_eq!(files, [base]);
        assert!(dbox.observe(mailbox, 0, true).unwrap().is_none());
        let examined = dbox.examine(mailbox, base).unwrap();
        assert_eq!(examined.internal_date, 77);
        assert_ne!(examined.content, ContentId::from_bytes([0; 32]));
    }
}

#[test]
fn a_corrupt_header_never_yields_wrong_bytes() {
    let mut account = Account::new(DboxKind::OfMany);
    let base = account.add(INBOX, b"Subject: whole\r\n\r\n");
    let path = account.dbox.root.join(STORAGE).join(&account.files()[0]);
    let file = account.fs.open_write(&path).unwrap();
    for corrupt in 44..44 + HEADER_BYTES {
        let mut octet = [0];
        file.read_at(&mut octet, corrupt).unwrap();
        file.write_at(&[octet[0] ^ 1], corrupt).unwrap();
        let opened = account.dbox.open(INBOX, &base).map(|mut body| body.read_all(100).unwrap());
        assert!(opened.is_err() || opened.is_ok_and(|text| text == b"Subject: whole\r\n\r\n"), "{corrupt}");
        file.write_at(&octet, corrupt).unwrap();
    }
}
