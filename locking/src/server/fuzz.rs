//! Checks that a voter can safely read arbitrary file contents. Shared by the fuzzer and the tests.

use std::io;
use std::path::Path;
use std::sync::Arc;

use nfs_compat::{Fs, SimFs};

use super::bootstrap::Identity;
use super::identity::MarkFile;
use super::rebuild::rebuilt_at;
use crate::client::local_witness::LocalWitnesses;
use crate::command::Record;
use crate::raft::frame::{Header, encode_frame};
use crate::raft::log::LogOptions;
use crate::raft::snapshot::{self, Snapshots};
use crate::raft::store::LogStore;
use crate::raft::{coding, sled_cache};
use crate::state::Shard;

/// Parses `data` as a log segment, a snapshot and each small state file. Also parses it, past the checksums,
/// as a frame body, each snapshot section and each sled cache value.
///
/// # Panics
/// If a parser panics, or if opening the same log twice gives different results.
pub fn voter(data: &[u8]) {
    let header = Header { segment: 1, first_frame: 1, store: 7 }.encode();
    check_log(data);
    check_log(&[&header[..], &encode_frame(1, 1, data).unwrap_or_default()].concat());

    for file in snapshot::wrap_in_all_formats(data).chain([data.to_vec()]) {
        drop(read_snapshot(&file));
    }
    drop((coding::decode::<Shard>(data), Identity::decode(data)));
    sled_cache::fuzz_values(data);

    assert!(LocalWitnesses::open(&disk_with("/raft/noted", data), Path::new("/")).is_ok());
    drop(coding::decode::<Record>(data));
    drop(rebuilt_at(&*disk_with("/raft/rebuilt", data), Path::new("/")));
    if let Ok(mark_file) = MarkFile::open(&disk_with("/raft/marks", data), Path::new("/")) {
        mark_file.generate().unwrap_or_else(|error| panic!("{error}"));
    }
}

fn check_log(segment: &[u8]) {
    let fs = disk_with("/log/0000000000000001.seg", segment);
    let open = || {
        let options = LogOptions { ahead_bytes: 0, ..LogOptions::default() };
        let (store, writer) = LogStore::open(Arc::clone(&fs), Path::new("/log"), options, 7).ok()?;
        let log = store.reader();
        drop(store);
        assert!(writer.join().is_ok());
        Some((log.is_blank(), log.last_index(), log.bytes()))
    };
    assert_eq!(open(), open());
}

fn read_snapshot(file: &[u8]) -> io::Result<()> {
    let snapshots =
        Snapshots::open(disk_with("/snapshot/0000000000000001.snap", file), Path::new("/snapshot"));
    if let Some((_, file)) = snapshots.map_err(io::Error::other)?.newest()? {
        file.state()?;
    }
    Ok(())
}

fn disk_with(path: &str, data: &[u8]) -> Arc<dyn Fs> {
    let fs = SimFs::new(1);
    let path = Path::new(path);
    if let Some(parent) = path.parent() {
        fs.create_dir_all(parent).unwrap_or_else(|error| panic!("{error}"));
    }
    fs.create(path).and_then(|file| file.write_at(data, 0)).unwrap_or_else(|error| panic!("{error}"));
    Arc::new(fs)
}

/// Decodes the input as the messages between voters.
pub fn messages(data: &[u8]) {
    use crate::peer::message::{Chunk, Frame, HelloReply, VoterReply, VoterRequest};
    drop((
        coding::decode::<Frame<VoterRequest>>(data),
        coding::decode::<Frame<Chunk>>(data),
        coding::decode::<VoterReply>(data),
        coding::decode::<HelloReply>(data),
    ));
}
