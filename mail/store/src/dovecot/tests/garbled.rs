//! Tests that reading a randomly corrupted store terminates without a panic.
//!
//! `ROOST_SEED=N` sets the first round, and `ROOST_GARBLED_ROUNDS=N` the number of rounds.

use nfs_compat::{EntryKind, SimFs};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// All files below a directory.
fn files(fs: &dyn Fs, directory: &Path, found: &mut Vec<(PathBuf, Vec<u8>)>) {
    for entry in fs.read_dir(directory).unwrap() {
        let path = directory.join(&entry.name);
        match entry.kind {
            EntryKind::Directory => files(fs, &path, found),
            EntryKind::File => found.push((path.clone(), fs.read(&path, u64::MAX).unwrap())),
            EntryKind::Other => {}
        }
    }
}

/// Truncates the data, overwrites random bytes, or duplicates, zeroes or removes a range.
fn garble(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    if bytes.is_empty() {
        return;
    }
    let at = rng.random_range(0..bytes.len());
    let length = rng.random_range(0..=(bytes.len() - at).min(200));
    match rng.random_range(0..5) {
        0 => bytes.truncate(at),
        1 => {
            let piece = bytes[at..at + length].to_vec();
            bytes.splice(at..at, piece);
        }
        2 => bytes[at..at + length].fill(0),
        3 => {
            bytes.drain(at..at + length);
        }
        _ => {
            for _ in 0..rng.random_range(1..=20) {
                // Favour headers, which are short but hold the most structure.
                let reach = if rng.random() { bytes.len() } else { bytes.len().min(200) };
                let at = rng.random_range(0..reach);
                bytes[at] = rng.random();
            }
        }
    }
}

fn round(at: &Location, original: &[(PathBuf, Vec<u8>)], seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let fs = SimFs::new(seed);
    for (path, bytes) in original {
        let mut bytes = bytes.clone();
        if rng.random_range(0..4) == 0 {
            garble(&mut bytes, &mut rng);
        }
        fs.create_dir_all(path.parent().unwrap()).unwrap();
        fs.create(path).unwrap().write_at(&bytes, 0).unwrap();
    }
    // Reading fails entirely if the alternative storage appears to be unmounted.
    let Ok(store) = read(&fs, at) else { return };
    for message in store.mailboxes.iter().flat_map(|mailbox| &mailbox.messages) {
        let _unreadable = plain(&fs, at, message);
    }
}

#[test]
fn reading_a_corrupt_store_terminates() {
    // Each round is a copy of the sample with some files garbled.
    let seeds = testkit::seeds(testkit::size("ROOST_GARBLED_ROUNDS", 8, 40));
    for name in
        ["mdbox", "mdbox-zlib", "mdbox-attachments", "sdbox", "sdbox-attachments", "maildir", "maildir-zlib"]
    {
        let Some(sample) = sample(name) else { continue };
        let disk = DiskFs::new();
        let mut at = sample.location();
        at.alternative = at.alternative.map(|_| sample.home.join("alt"));
        let mut original = Vec::new();
        files(&disk, &sample.home, &mut original);
        for seed in seeds.clone() {
            println!("{name}, round {seed}");
            round(&at, &original, seed);
        }
    }
}
