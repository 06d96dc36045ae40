//! Tests that a released store round-trips through `dovecot::read`.

use model::{Keyword, SystemFlag};
use nfs_compat::sim::ServerQuirk;
use nfs_compat::{DiskFs, SimFs};

use super::*;
use crate::dovecot::{DecodedMessage, LegacyMailbox, LegacyMessage, Location, read};

const BODY: &[u8] = b"Subject: x\n\nbody\n";
const WIRE_SIZE: u64 = BODY.len() as u64 + 3;

fn keyword(name: &str) -> Keyword {
    Keyword::new(name).unwrap()
}

struct Bench {
    directory: tempfile::TempDir,
    fs: Arc<dyn Fs>,
}

impl Bench {
    fn new() -> Self {
        let bench = Self { directory: tempfile::tempdir().unwrap(), fs: Arc::new(DiskFs::new()) };
        put(&*bench.fs, bench.directory.path(), "body", BODY).unwrap();
        bench
    }

    fn body(&self) -> Body {
        Body::new(self.fs.open(&self.directory.path().join("body")).unwrap(), false)
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("released")
    }

    fn begin(&self, to: ReleaseFormat, names: &[&MailboxName]) -> Result<Release, ReleaseError> {
        Release::begin(Arc::clone(&self.fs), &self.root(), to, names.iter().copied(), 1_800_000_000)
    }
}

fn mailbox(name: &str, keywords: &[Keyword]) -> Mailbox {
    Mailbox {
        name: MailboxName::new(name).unwrap(),
        guid: MailboxId::from_bytes([name.len() as u8; 16]),
        uid_validity: UidValidity::new(1_795_319_790).unwrap(),
        uid_next: Uid::new(4_000_000_000).unwrap(),
        highest_modseq: (1 << 62) + 7,
        first_recent: 9,
        keywords: keywords.to_vec(),
        has_pop3_uidls: true,
        has_pop3_orders: true,
        access: [("anyone", "l".to_owned()), ("bob", "r".to_owned())].into_iter().collect(),
    }
}

/// Expects 30 keywords, more than Maildir has letters for. UID 3 has the last one, UID 7 has two, and UID 9
/// has none and is unseen.
fn messages(keywords: &[Keyword]) -> Vec<Message<'_>> {
    let message = |uid: u32, flags: SystemFlags, keywords, pop3_uidl| Message {
        uid: Uid::new(uid).unwrap(),
        flags,
        keywords,
        modseq: (1 << 61) + u64::from(uid),
        id: MessageId::from_bytes([uid as u8; 16]),
        guid: "1795319790.M210291P826.mx1",
        pop3_order: None,
        internal_date: 1_700_000_000 + i64::from(uid),
        save_date: 1_700_000_100 + i64::from(uid),
        wire_size: WIRE_SIZE,
        pop3_uidl,
        base: "1795319790.M210291P826.mx1",
    };
    let seen = SystemFlags::NONE.with(SystemFlag::Seen);
    vec![
        message(3, seen.with(SystemFlag::Deleted), &keywords[29..], None),
        Message {
            base: "other",
            pop3_order: Some(2),
            guid: "1795319790.M7P826.mx2",
            ..message(7, seen, &keywords[..2], Some("old-7"))
        },
        Message {
            base: "in 00 w 1 2",
            guid: "09090909090909090909090909090909",
            ..message(9, SystemFlags::NONE, &[], None)
        },
    ]
}

fn compare(wanted: &Message<'_>, read: &LegacyMessage) {
    assert_eq!((read.uid, read.flags, read.modseq), (wanted.uid, wanted.flags, wanted.modseq));
    assert_eq!(read.keywords, wanted.keywords);
    assert_eq!((read.guid.as_deref(), read.pop3_order), (Some(wanted.guid), wanted.pop3_order));
    assert_eq!((read.internal_date, read.pop3_uidl.as_deref()), (wanted.internal_date, wanted.pop3_uidl));
    assert_eq!(read.size, BODY.len() as u64);
}

fn head(mailbox: &LegacyMailbox) -> (Option<u32>, u32, u64, Option<[u8; 16]>, u32) {
    let LegacyMailbox { uid_validity, uid_next, highest_modseq, guid, first_recent, .. } = mailbox;
    (*uid_validity, *uid_next, *highest_modseq, *guid, *first_recent)
}

#[test]
fn a_released_maildir_is_read_again() {
    round_trip(ReleaseFormat::Maildir);
}

#[test]
fn a_released_mdbox_is_read_again_and_copies_share_their_octets() {
    let bench = round_trip(ReleaseFormat::Mdbox);
    let file = bench.fs.read(&bench.root().join("storage/m.1"), 1 << 20).unwrap();
    assert_eq!(
        memchr::memmem::find_iter(&file, BODY).count(),
        3,
        "two mailboxes have the same three messages"
    );
}

#[test]
fn a_released_sdbox_is_read_again() {
    round_trip(ReleaseFormat::Sdbox);
}

/// The command's tests check that Dovecot itself reads these dates.
#[test]
fn the_index_points_to_the_cached_save_dates() {
    for (to, inbox) in [(ReleaseFormat::Maildir, ""), (ReleaseFormat::Sdbox, "mailboxes/INBOX/dbox-Mails")] {
        let bench = round_trip(to);
        let file = |name: &str| bench.fs.read(&bench.root().join(inbox).join(name), 1 << 20).unwrap();
        let (index, cache) = (file("dovecot.index"), file("dovecot.index.cache"));
        let number = |file: &[u8], at: usize| crate::dovecot::fields::u32_at(file, at).unwrap() as usize;
        let extension = memchr::memmem::find(&index, b"cache").unwrap() - 16;
        assert_eq!(
            (number(&cache, 4), number(&cache, 8)),
            (number(&index, 16), number(&index, extension + 4))
        );
        let records = index[number(&index, 4)..].chunks(number(&index, 8));
        let offsets = records.map(|record| number(record, number(&index, extension + 8) & 0xffff));
        let dates: Vec<_> = offsets.map(|offset| number(&cache, offset + 12)).collect();
        assert_eq!(dates, [1_700_000_103, 1_700_000_107, 1_700_000_109]);
    }
}

#[test]
fn the_cache_of_another_index_or_with_another_sequence_number_gives_no_save_dates() {
    for field in [4, 8] {
        let bench = round_trip(ReleaseFormat::Maildir);
        let cache = bench.fs.open_write(&bench.root().join("dovecot.index.cache")).unwrap();
        cache.write_at(&[9; 4], field).unwrap();
        let at = Location::recognise(&*bench.fs, &bench.root()).unwrap().unwrap();
        let store = read(&*bench.fs, &at).unwrap();
        let inbox = store.mailboxes.iter().find(|mailbox| mailbox.name.is_inbox()).unwrap();
        let file = bench.fs.metadata(&bench.root().join(&*inbox.messages[0].extent.file)).unwrap();
        assert_eq!(inbox.messages[0].save_date, Some(crate::format::maildir::unix_seconds(file.changed)));
    }
}

fn round_trip(to: ReleaseFormat) -> Bench {
    let keywords: Vec<Keyword> = (10..40).map(|number| keyword(&format!("$k{number}"))).collect();
    let bench = Bench::new();
    let boxes = [mailbox("INBOX", &keywords), mailbox("Entwürfe/R&D", &keywords), mailbox("Leer", &[])];
    let names: Vec<&MailboxName> = boxes.iter().map(|mailbox| &mailbox.name).collect();
    let mut release = bench.begin(to, &names).unwrap();
    for mailbox in &boxes {
        let mut open = release.mailbox(mailbox).unwrap();
        for message in messages(&keywords).iter().filter(|_| !mailbox.keywords.is_empty()) {
            open.push(message, &bench.body()).unwrap();
        }
        open.finish().unwrap();
    }
    let subscriptions = [MailboxName::new("Entwürfe/R&D").unwrap(), MailboxName::new("Gone").unwrap()];
    release.finish(&subscriptions).unwrap();

    let at = Location::recognise(&*bench.fs, &bench.root()).unwrap().unwrap();
    let store = read(&*bench.fs, &at).unwrap();
    assert_eq!((&store.damage[..], &store.subscriptions[..]), (&[][..], &subscriptions[..]));
    assert_eq!(store.mailboxes.len(), boxes.len());
    for wanted in &boxes {
        let read = store.mailboxes.iter().find(|read| read.name == wanted.name).unwrap();
        let Mailbox { uid_validity, uid_next, highest_modseq, guid, first_recent, .. } = wanted;
        let guid = Some(*guid.as_bytes());
        assert_eq!(
            head(read),
            (Some(uid_validity.get()), uid_next.get(), *highest_modseq, guid, *first_recent)
        );
        let access = read.access.list("").into_iter().map(|(name, rights)| format!("{name} {rights}"));
        assert_eq!(access.collect::<Vec<_>>(), ["anyone l", "bob lr"]);
        let messages = if wanted.keywords.is_empty() { Vec::new() } else { messages(&keywords) };
        assert_eq!(read.messages.len(), messages.len(), "{}", wanted.name);
        for (wanted, read) in messages.iter().zip(&read.messages) {
            compare(wanted, read);
            let mut octets = vec![0; 100];
            let count = DecodedMessage::open(&*bench.fs, &at, &read.extent, &Default::default())
                .unwrap()
                .read_at(&mut octets, 0)
                .unwrap();
            assert_eq!(&octets[..count], BODY);
            assert_eq!(read.save_date, Some(wanted.save_date));
        }
    }
    bench
}

#[test]
fn release_refuses_an_unfinished_or_non_empty_directory() {
    let bench = Bench::new();
    let inbox = MailboxName::inbox();
    let unfinished = bench.begin(ReleaseFormat::Mdbox, &[&inbox]).unwrap();
    assert!(matches!(bench.begin(ReleaseFormat::Mdbox, &[&inbox]), Err(ReleaseError::Unfinished(_))));
    unfinished.finish(&[]).unwrap();
    assert!(matches!(bench.begin(ReleaseFormat::Mdbox, &[&inbox]), Err(ReleaseError::NotEmpty(_))));
}

/// A hand-back in place cannot choose its layout.
#[test]
fn a_name_that_the_filesystem_reserves_is_refused_before_anything_is_written() {
    for (to, name) in [(ReleaseFormat::Maildir, "snap"), (ReleaseFormat::Mdbox, "Old/.snap")] {
        let fs = SimFs::new(0);
        fs.enable_quirk(ServerQuirk::ReservesSnap);
        let root = Path::new("/released");
        let wanted = MailboxName::new(name).unwrap();

        let begun = Release::begin_with_layout(
            Arc::new(fs.clone()),
            root,
            to,
            Layout::MaildirPlusPlus,
            &[&wanted],
            1,
        );
        assert!(matches!(begun, Err(ReleaseError::Name { name, .. }) if name == wanted), "{to:?}");
        assert!(fs.read_dir(root).unwrap().is_empty());
    }
}

#[test]
fn a_name_that_dovecot_cannot_open_is_refused() {
    for to in [ReleaseFormat::Maildir, ReleaseFormat::Mdbox, ReleaseFormat::Sdbox] {
        for name in ["~old", "~/old", "~"] {
            let wanted = MailboxName::new(name).unwrap();
            let begun = Release::begin(Arc::new(SimFs::new(0)), Path::new("/released"), to, [&wanted], 1);
            assert!(matches!(begun, Err(ReleaseError::Name { name, .. }) if name == wanted), "{to:?} {name}");
        }
    }
}
