//! Tests that checkpoints and the field cache detect corruption.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use model::{EntryId, Epoch};
use nfs_compat::{DiskFs, Fs};

use super::cache::{Cache, UNUSED_MAX};
use super::checkpoint::{self, CheckpointError, NewCheckpoint};

fn garble(fs: &dyn Fs, path: &Path, at: u64) {
    let file = fs.open_write(path).unwrap();
    let mut byte = [0];
    file.read_at(&mut byte, at).unwrap();
    file.write_at(&[byte[0] ^ 0x40], at).unwrap();
}

fn open(path: &Path, version: u8) -> Cache {
    Cache::new(Arc::new(DiskFs::new()), path.to_owned(), version)
}

impl Cache {
    fn get(&self, entry: EntryId) -> Option<Bytes> {
        self.get_all([entry]).remove(0)
    }

    fn put(&self, entry: EntryId, value: &[u8]) -> bool {
        self.put_all([(entry, value)])
    }
}

#[test]
fn every_flipped_byte_of_a_checkpoint_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let fs = DiskFs::new();
    let whole = |payload| NewCheckpoint { payload, depends_on: &[], bears: false };
    let wanted =
        checkpoint::write(&fs, dir.path(), Epoch::new(1, 2), 77, whole(b"state of the account")).unwrap();
    assert_eq!(checkpoint::parse_name(&wanted.name), Some((Epoch::new(1, 2), 77)));
    assert_eq!(
        checkpoint::read(&fs, dir.path(), &wanted).unwrap().links,
        [(wanted.clone(), "state of the account".into())]
    );
    let path = dir.path().join(&wanted.name);
    for at in 0..wanted.length {
        garble(&fs, &path, at);
        let found = checkpoint::read(&fs, dir.path(), &wanted);
        assert!(matches!(found, Err(CheckpointError::Corrupt(..))), "byte {at}: {found:?}");
        garble(&fs, &path, at);
    }
    assert!(
        checkpoint::write(&fs, dir.path(), Epoch::new(1, 2), 77, whole(b"other")).is_err(),
        "written once"
    );
}

#[test]
fn a_checkpoint_chain_is_readable_while_one_copy_of_each_link_is_intact() {
    let dir = tempfile::tempdir().unwrap();
    let (fs, mut chain) = (DiskFs::new(), Vec::new());
    let payloads = ["whole", "first run", "second run"];
    for (payload, lsn) in payloads.into_iter().zip(1..) {
        let new = NewCheckpoint { payload: payload.as_bytes(), depends_on: &chain, bears: true };
        chain.push(checkpoint::write(&fs, dir.path(), Epoch::new(1, 2), lsn, new).unwrap());
    }
    assert_eq!(checkpoint::dependencies(&fs, dir.path(), &chain[2].name).unwrap(), chain[..2]);
    let read = || {
        [
            checkpoint::read(&fs, dir.path(), &chain[2]),
            checkpoint::read_unpinned(&fs, dir.path(), &chain[2].name),
        ]
    };
    for (link, damaged) in chain.iter().zip(1..) {
        garble(&fs, &dir.path().join(&link.name), link.length - 1);
        for found in read().map(Result::unwrap) {
            assert!(found.links.into_iter().eq(chain.iter().cloned().zip(payloads.map(Bytes::from))));
            assert_eq!(found.twinned.len(), damaged);
        }
    }
    fs.unlink_auxiliary(&dir.path().join(&chain[1].name)).unwrap();
    let again = NewCheckpoint { payload: b"other", depends_on: &[], bears: true };
    assert!(checkpoint::write(&fs, dir.path(), Epoch::new(1, 2), 2, again).is_err());
    assert!(read().iter().all(Result::is_ok), "the name of a twin is taken, and the twin stays");
    assert!(checkpoint::is_mirrored(&fs, dir.path(), &chain[0]));
    checkpoint::remove_mirror(&fs, dir.path(), &chain[0].name).unwrap();
    assert!(!checkpoint::is_mirrored(&fs, dir.path(), &chain[0]));
    assert!(read().iter().all(|found| matches!(found, Err(CheckpointError::Corrupt(..)))));
}

#[test]
fn the_cache_returns_what_was_put_and_never_garbage() {
    let dir = tempfile::tempdir().unwrap();
    let fs = DiskFs::new();
    let path = dir.path().join("ada.cache");
    let entry = |number| EntryId::from_bytes([number; 16]);
    let cache = open(&path, 1);
    cache.put(entry(1), b"one");
    cache.put(entry(2), b"two");
    cache.put(entry(1), b"uno");
    assert_eq!(cache.get(entry(1)).unwrap(), &b"uno"[..]);
    drop(cache);
    let cache = open(&path, 1);
    assert_eq!(cache.get(entry(1)).unwrap(), &b"uno"[..]);
    assert_eq!(cache.get(entry(2)).unwrap(), &b"two"[..]);
    let length = fs.metadata(&path).unwrap().length;
    for at in 0..length {
        garble(&fs, &path, at);
        let cache = open(&path, 1);
        for (number, values) in [(1, [b"one", b"uno"]), (2, [b"two", b"two"])] {
            let value = cache.get(entry(number));
            assert!(value.is_none_or(|value| values.iter().any(|right| value == right[..])), "byte {at}");
        }
        // The cache discarded the corrupt file and started a new one.
        if fs.metadata(&path).unwrap().length < length {
            cache.put(entry(1), b"one");
            cache.put(entry(2), b"two");
            cache.put(entry(1), b"uno");
        } else {
            garble(&fs, &path, at);
        }
    }
}

#[test]
fn values_are_correct_in_any_lookup_order() {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(&dir.path().join("cache"), 1);
    let entry = |number: u8| EntryId::from_bytes([number; 16]);
    let value = |number: u8| vec![number; usize::from(number) * 97];
    (0..200).for_each(|number| assert!(cache.put(entry(number), &value(number))));
    let forth = 0..200;
    let back = (0..200).rev();
    let about = (0..200).map(|number: u8| number.wrapping_mul(77) % 200);
    for number in forth.chain(back).chain(about) {
        assert_eq!(cache.get(entry(number)), Some(value(number).into()), "{number}");
        // A value added between lookups is found too.
        cache.put(entry(200 + number % 50), &value(number));
        assert_eq!(cache.get(entry(200 + number % 50)), Some(value(number).into()));
    }
}

#[test]
fn a_cache_with_another_value_version_is_reset() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cache");
    let entry = EntryId::from_bytes([1; 16]);
    let held = |version| open(&path, version).get(entry);
    assert!(open(&path, 1).put(entry, b"one"));
    assert_eq!(held(1).as_deref(), Some(&b"one"[..]));
    assert_eq!(held(2), None);
    assert_eq!(held(1), None, "nothing of it is left");
}

#[test]
fn corruption_is_reported_once_but_version_changes_and_torn_tails_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let (fs, path) = (DiskFs::new(), dir.path().join("cache"));
    let entry = EntryId::from_bytes([1; 16]);
    let told = |version| {
        let cache = open(&path, version);
        assert!(cache.get(entry).is_some() || cache.put(entry, b"one"));
        [(); 2].map(|()| cache.take_damage().is_some())
    };
    assert_eq!([told(2), told(1)], [[false; 2]; 2]);
    // Corrupt the magic, a length and a value in turn.
    for at in [0, 27, 33] {
        garble(&fs, &path, at);
        assert_eq!([told(1), told(1)], [[true, false], [false; 2]], "byte {at}");
    }
    let end = fs.metadata(&path).unwrap().length;
    fs.open_write(&path).unwrap().write_at(b"half a head", end).unwrap();
    assert_eq!(told(1), [false; 2]);
}

#[test]
fn a_cache_forgets_removed_messages_when_they_are_half_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let (fs, path) = (DiskFs::new(), dir.path().join("x.cache"));
    let cache = open(&path, 1);
    let entry = |number: u8| EntryId::from_bytes([number; 16]);
    let value = |number: u8| vec![number; 10_000];
    (0..20).for_each(|number| assert!(cache.put(entry(number), &value(number))));
    let length = || fs.metadata(&path).unwrap().length;
    let before = length();
    assert!(!cache.is_half_dead(&|id| id.as_bytes()[0] >= 5), "a quarter is not worth it");
    assert!(cache.is_half_dead(&|id| id.as_bytes()[0] >= 15));
    assert!(cache.purge(&|id, value| (id.as_bytes()[0] >= 15).then_some(value)).unwrap() > 100_000);
    assert!(length() < before / 3);
    assert_eq!(cache.get(entry(17)).unwrap(), value(17));
    assert!(cache.put(entry(30), &value(30)));
    drop(cache);
    let cache = open(&path, 1);
    assert_eq!(cache.get_all((0..40).map(entry)).into_iter().flatten().count(), 6);
    assert_eq!((cache.get(entry(17)), cache.get(entry(3))), (Some(value(17).into()), None));
    assert_eq!(cache.get(entry(30)).unwrap(), value(30));
}

#[test]
fn an_idle_cache_unloads_its_index_and_reloads_it() {
    let dir = tempfile::tempdir().unwrap();
    let (path, entry) = (dir.path().join("ada.cache"), |number| EntryId::from_bytes([number; 16]));
    let cache = open(&path, 1);
    cache.put(entry(1), b"one");
    // The first cache sees this value only after it reloads the file.
    open(&path, 1).put(entry(2), b"two");
    for (pause, found) in [(UNUSED_MAX - 1, None), (UNUSED_MAX - 1, None), (UNUSED_MAX, Some("two".into()))] {
        (0..pause).for_each(|_| cache.unload_if_idle());
        assert_eq!(cache.get_all([entry(1), entry(2)]), [Some("one".into()), found]);
    }
}
