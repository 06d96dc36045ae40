//! Fuzz entry points that check the store readers on arbitrary file contents. The unit tests call them too.

use std::path::{Component, Path};
use std::sync::Arc;

use nfs_compat::{Fs, SimFs};

use crate::dovecot::{self, Location};
use crate::format::maildir::Maildir;
use crate::format::{self, ExternalChanges as _, FoundMailbox, LegacySource as _, MailboxDirectories as _};
use crate::index::checkpoint;
use crate::paths::Home;

pub mod notes;

/// The files that the readers open, grouped by kind of store.
const FILES: [&[&str]; 5] = [
    &[
        "storage/m.1",
        "storage/dovecot.map.index",
        "storage/dovecot.map.index.log",
        "mailboxes/INBOX/dbox-Mails/dovecot.index",
        "mailboxes/INBOX/dbox-Mails/dovecot.index.log",
        "dovecot.list.index",
        "subscriptions",
    ],
    &[
        "mailboxes/INBOX/dbox-Mails/u.1",
        "mailboxes/INBOX/dbox-Mails/dovecot.index",
        "mailboxes/INBOX/dbox-Mails/dovecot.index.log",
        "mailboxes/INBOX/dbox-Mails/dovecot-acl",
        "subscriptions",
    ],
    &[
        "cur/1.a:2,S",
        "new/2.b",
        "dovecot-uidlist",
        "dovecot-keywords",
        "maildirsize",
        "dovecot.index",
        "dovecot.index.log",
        "dovecot-acl",
        "subscriptions",
        "roost-mailbox",
    ],
    // The backup is read only if the main index is unusable.
    &["cur/1.a:2,S", "dovecot.index.backup", "dovecot.index.log.2"],
    &[
        "cur/1.a:2,S",
        "courierimapuiddb",
        "courierimapkeywords/:list",
        "courierimapkeywords/1.a",
        "courierpop3dsizelist",
        "courierimapsubscribed",
        "courierimapacl",
    ],
];

/// The files that the mbox reader opens.
const MBOX_FILES: [&str; 5] =
    ["Sent", ".imap/Sent/dovecot.index", ".imap/Sent/dovecot.index.log", ".subscriptions", ".mailboxlist"];

/// Limits reads, because a few bytes can decompress to gigabytes.
const READ_BYTES_MAX: usize = 64 << 10;

/// Separates files in the input. It is followed by a line with the file's name, then the contents.
const NEXT_FILE: &[u8] = b"\n--8<-- ";

/// Reads `data` as a multi-file store if it starts with a file separator ([`whole`]). Otherwise uses it as
/// every file of every kind of store, as a checkpoint, and as an mdbox whose journal is lost.
///
/// # Panics
/// If an invariant of this crate is violated: reading terminates, and damage affects only the damaged data.
pub fn store(data: &[u8]) {
    if data.starts_with(NEXT_FILE) {
        whole(data);
        return;
    }

    let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
    for (number, files) in FILES.into_iter().enumerate() {
        let root = Path::new("/mail").join(number.to_string());
        for file in files {
            put(&*fs, &root.join(file), data);
        }

        let found = Location::recognise(&*fs, &root).unwrap_or_else(|error| panic!("{error}"));
        let Some(at) = found else { panic!("{} must be recognised as a store", root.display()) };
        drop(dovecot::MaildirQuota::read(&*fs, &root));
        if let Ok(store) = dovecot::read(&*fs, &at) {
            for message in store.mailboxes.iter().flat_map(|mailbox| &mailbox.messages) {
                drop(octets(&*fs, &at, &message.extent));
            }
        }
        if at.kind == dovecot::StoreKind::Maildir {
            read_as_owner(&fs, &root);
        }
    }

    mboxes(&*fs, data);
    dovecot::cache::exercise(data).unwrap_or_else(|error| panic!("{error}"));

    put(&*fs, Path::new("/mail/c/1.ckp"), data);
    drop(checkpoint::read_unpinned(&*fs, Path::new("/mail/c"), "1.ckp"));
    drop(checkpoint::dependencies(&*fs, Path::new("/mail/c"), "1.ckp"));

    put(&*fs, Path::new("/mail/ada/mdbox/storage/m.1"), data);
    put(&*fs, Path::new("/mail/ada/mdbox/counted"), data);
    let home = Home::recognise(&*fs, Path::new("/mail/ada")).unwrap_or_else(|error| panic!("{error}"));
    let ours = format::of_account(&fs, &home, dovecot::StoreKind::Mdbox, model::Epoch::new(1, 1));
    let ours = ours.unwrap_or_else(|error| panic!("{error}"));

    let outlives = ours.outlives_journal(0).unwrap_or_else(|error| panic!("{error}"));
    let found = ours.mailboxes(0).unwrap_or_default();
    assert_eq!(outlives, !found.is_empty(), "every recovered message must belong to a mailbox");
    for id in found.iter().filter_map(|mailbox| mailbox.id) {
        let files = ours.observe(id, 0, true).ok().flatten().unwrap_or_default().files;
        for file in &files {
            drop(ours.examine(id, &file.base));
        }
    }

    read_side_files(&fs, &home, data);
}

/// Reads a decoded message, up to [`READ_BYTES_MAX`].
fn octets(fs: &dyn Fs, at: &Location, extent: &dovecot::BodyExtent) -> nfs_compat::Result<Vec<u8>> {
    let mut plain = dovecot::DecodedMessage::open(fs, at, extent, &Default::default())?;
    let mut octets = Vec::new();
    let mut piece = [0; 4096];
    while octets.len() < READ_BYTES_MAX
        && let count @ 1.. = plain.read_at(&mut piece, octets.len() as u64)?
    {
        octets.extend_from_slice(&piece[..count]);
    }
    Ok(octets)
}

/// Reads a store whose files are concatenated in `data`. This lets the fuzzer mutate one of the index, log
/// and map while the others stay consistent. Returns the number of readable messages if there is no damage.
pub fn whole(data: &[u8]) -> Option<usize> {
    let fs = SimFs::new(1);
    let root = Path::new("/mail/store");
    let begins: Vec<_> = memchr::memmem::find_iter(data, NEXT_FILE).chain([data.len()]).collect();
    for (begin, end) in begins.iter().zip(begins.iter().skip(1)) {
        let (name, octets) = split_name(data.get(begin + NEXT_FILE.len()..*end)?)?;
        let path = root.join(name);
        fs.create_dir_all(path.parent()?).and_then(|()| fs.create(&path)?.write_at(octets, 0)).ok()?;
    }

    let at =
        Location { attachments: Some(root.join("attachments")), ..Location::recognise(&fs, root).ok()?? };
    let store = dovecot::read(&fs, &at).ok()?;
    let messages = store.mailboxes.iter().flat_map(|mailbox| &mailbox.messages);
    let opened = messages.filter(|message| octets(&fs, &at, &message.extent).is_ok()).count();
    store.damage.is_empty().then_some(opened)
}

fn split_name(file: &[u8]) -> Option<(&Path, &[u8])> {
    let (name, rest) = file.split_at(memchr::memchr(b'\n', file)?);
    let name = Path::new(std::str::from_utf8(name).ok()?);
    name.components().all(|part| matches!(part, Component::Normal(_))).then_some((name, rest.get(1..)?))
}

/// Reads `data` as a legacy GUID file and as the file that names the alternative storage.
fn read_side_files(fs: &Arc<dyn Fs>, home: &Home, data: &[u8]) {
    // A GUID file is parsed only if it is named after its hash.
    put(&**fs, &home.guids().join(model::ContentId::of(data).to_string()), data);
    dovecot::Guids::read(&**fs, home.home()).unwrap_or_else(|error| panic!("{error}"));
    put(&**fs, &home.home().join("mdbox/alternative"), data);
    let ours = format::of_account(fs, home, dovecot::StoreKind::Mdbox, model::Epoch::new(1, 2));
    drop(ours.and_then(|ours| ours.outlives_journal(0)));
}

/// Reads a Maildir the way the account's owner does.
fn read_as_owner(fs: &Arc<dyn Fs>, root: &Path) {
    let home = Home::recognise(&**fs, root).unwrap_or_else(|error| panic!("{error}"));
    let maildir = Maildir::new(Arc::clone(fs), &home);
    let found = maildir.mailboxes(0).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(found.len(), 1, "INBOX must be found even if its id file is corrupt");
    for FoundMailbox { name, id } in found.iter() {
        drop((maildir.legacy_metadata(name), maildir.legacy_acl(name), maildir.legacy_subscriptions()));
        drop(id.map(|id| maildir.observe(id, 0, true)));
    }
}

fn mboxes(fs: &dyn Fs, data: &[u8]) {
    let root = Path::new("/mail/mbox");
    for file in MBOX_FILES {
        put(fs, &root.join(file), data);
    }
    let Ok(Some(store)) = dovecot::read_mbox(fs, root, &|seconds| seconds) else { return };
    for message in store.mailboxes.iter().flat_map(|mailbox| &mailbox.messages) {
        let opened = dovecot::MboxMessage::open(fs, root, &message.extent);
        let opened =
            opened.unwrap_or_else(|error| panic!("cannot open a message that the scan found: {error}"));
        drop(opened.read_at(&mut [0; 256], 0));
    }
}

fn put(fs: &dyn Fs, path: &Path, data: &[u8]) {
    if let Some(parent) = path.parent() {
        fs.create_dir_all(parent).unwrap_or_else(|error| panic!("{error}"));
    }
    let put = fs.create(path).and_then(|file| file.write_at(data, 0));
    put.unwrap_or_else(|error| panic!("{error}"));
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    /// Valid file prefixes, so that inputs get past the first header check.
    const PREFIXES: [&[u8]; 11] = [
        b"From ada Mon Jan  1 00:00:00 2024\nX-IMAPbase: 7 2\nX-UID: 1\nContent-Length: 3\n\nhi\n\nFrom b Mon Jan  1 00:00:01 2024\n",
        b"1 1234567890 9\n3 1.a\n",
        b"/3 8 1234567890\n1.a:2,S 20 3:1234567890:0\n",
        b"$Work\nlater\n\n1.a:0 1\n",
        b"4048c60bee67026b3a03000083ecc375\n",
        b"",
        b"2 M1e C6b0267f4\n\x01\x02N                  000000000000000a\n0123456789\n\x01\x03\n",
        b"2 M1e C6b0267f4 E0000000100000001 P00000000\n\x01\x02N         0000000000000002\nhi\n\x01\x03\nG1\n\n",
        b"3 V1234567890 N20 G4048c60bee67026b3a03000083ecc375\n3 P0abc :1.a\n7 :2.b\n",
        b"\x07\x03\x78\x00\x50\x00\x00\x00\x08\x00\x00\x00",
        b"RoostCkp\x01\x00\x00\x00\x05\x00\x00\x00\x00\x00\x00\x00",
    ];

    #[test]
    fn reading_arbitrary_file_contents_terminates() {
        let mut random = rand::rngs::StdRng::seed_from_u64(7);
        for round in 0..600 {
            let mut data = PREFIXES[round % PREFIXES.len()].to_vec();
            let more: Vec<u8> = (0..random.random_range(0..200)).map(|_| random.random()).collect();
            data.extend(more);
            for _ in 0..random.random_range(0..4) {
                let at = random.random_range(0..data.len().max(1));
                if let Some(octet) = data.get_mut(at) {
                    *octet = random.random();
                }
            }
            super::store(&data);
        }
    }
}
