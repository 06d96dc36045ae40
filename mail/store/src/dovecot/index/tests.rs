//! Tests with synthetic index files, for cases that the Dovecot samples do not cover.

use super::log::Log;
use super::*;

const ID: u32 = 77;
const EXTERNAL: u32 = 0x1000_0000;
const EXPUNGE: u32 = 0xcd91;

fn u32s(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn record(kind: u32, payload: &[u8]) -> Vec<u8> {
    let payload_size = payload.len().next_multiple_of(4);
    let units = (payload_size + 8) / 4;
    let mut bytes: Vec<u8> = [21, 14, 7, 0].map(|shift| 0x80 | (units >> shift & 0x7f) as u8).to_vec();
    bytes.extend(kind.to_le_bytes());
    bytes.extend(payload);
    bytes.resize(payload_size + 8, 0);
    bytes
}

/// Builds a log file. `previous` is the sequence number and size of its predecessor.
fn log(sequence: u32, previous: (u32, u32), modseq: u32, records: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = vec![1, 3, 40, 0];
    bytes.extend(u32s(&[ID, sequence, previous.0, previous.1, ID, modseq, 0, 1, 0]));
    bytes.extend(records.concat());
    bytes
}

/// Builds a snapshot that covers log `sequence` up to offset `head`.
fn snapshot(sequence: u32, head: u32, uids: &[u32]) -> Vec<u8> {
    let next = uids.last().map_or(1, |uid| uid + 1);
    let mut fields = vec![0x0078_0307, 120, 8, 1, ID, 0, 5, next, uids.len() as u32, 0, 0, 0, 1, 0, 0];
    fields.extend([sequence, head, head]);
    fields.resize(30, 0);
    let mut bytes = u32s(&fields);
    uids.iter().for_each(|uid| bytes.extend(u32s(&[*uid, 0])));
    bytes
}

fn append(uids: &[u32]) -> Vec<u8> {
    record(2 | EXTERNAL, &u32s(&uids.iter().flat_map(|uid| [*uid, 0]).collect::<Vec<_>>()))
}

fn flags(uid: u32, add: u8) -> Vec<u8> {
    record(4, &[u32s(&[uid, uid]), vec![add, 0, 0, 0]].concat())
}

fn keyword(name: &str, uid: u32) -> Vec<u8> {
    let mut payload = vec![0, 0, name.len() as u8, 0];
    payload.extend(name.as_bytes());
    payload.resize(payload.len().next_multiple_of(4), 0);
    payload.extend(u32s(&[uid, uid]));
    record(0x400, &payload)
}

fn intro(id: u32, name: &str, header: u32, size: u8) -> Vec<u8> {
    let mut payload = u32s(&[id, 0, header]);
    payload.extend([size, 0, 4, 0, 0, 0, name.len() as u8, 0]);
    payload.extend(name.as_bytes());
    record(0x40, &payload)
}

fn read(files: &IndexFiles) -> (Option<LoadedIndex>, Vec<String>) {
    let mut damage = DamageLog::default();
    (rebuild(files, "i", &mut damage), damage.into_reports().iter().map(ToString::to_string).collect())
}

fn uids(files: &IndexFiles) -> (Vec<u32>, Vec<String>) {
    let (read, damage) = read(files);
    let index = read.map(|read| read.index);
    (index.iter().flat_map(|index| index.messages().map(|message| message.uid())).collect(), damage)
}

fn undamaged_uids(files: &IndexFiles) -> Vec<u32> {
    let (uids, damage) = uids(files);
    assert_eq!(damage, [""; 0]);
    uids
}

#[test]
fn a_log_is_read_up_to_a_record_that_is_cut_off() {
    let mut bytes = log(2, (0, 0), 1, &[append(&[1]), append(&[2]), append(&[3])]);
    assert_eq!(undamaged_uids(&IndexFiles { log: Some(bytes.clone()), ..IndexFiles::default() }), [1, 2, 3]);
    bytes.pop();
    let (read, damage) = uids(&IndexFiles { log: Some(bytes), ..IndexFiles::default() });
    assert_eq!((read, damage.len()), (vec![1, 2], 1));
}

#[test]
fn only_client_visible_changes_raise_the_modseq() {
    let bytes = log(
        2,
        (0, 0),
        1,
        &[
            append(&[1]),
            flags(1, 0x80),
            flags(1, 8),
            record(EXPUNGE, &u32s(&[1, 1])),
            record(EXPUNGE | EXTERNAL, &u32s(&[1, 1])),
            record(0x8000, &u32s(&[0, 9, 0])),
        ],
    );
    let log = Log::parse(&bytes).unwrap();
    let mut modseq = log.modseq;
    let steps = log.records().map(|record| {
        modseq = record.modseq_after(modseq);
        modseq
    });
    assert_eq!(steps.collect::<Vec<_>>(), [2, 2, 3, 3, 4, 9]);
}

#[test]
fn replay_starts_where_the_snapshot_ends() {
    let before = log(4, (3, 100), 1, &[append(&[1, 2]), append(&[3])]);
    let (middle, end) = (40 + 24, before.len() as u32);
    let after = Some(log(5, (4, end), 5, &[append(&[4])]));
    let files = |snapshot, log, previous_log| IndexFiles {
        snapshot: Some(snapshot),
        log,
        previous_log,
        backup: None,
    };
    let files = [
        files(snapshot(4, middle, &[1, 2]), Some(before.clone()), None),
        files(snapshot(4, end, &[1, 2, 3]), after.clone(), None),
        files(snapshot(4, middle, &[1, 2]), after.clone(), Some(before)),
    ];
    assert_eq!(files.each_ref().map(undamaged_uids), [vec![1, 2, 3], vec![1, 2, 3, 4], vec![1, 2, 3, 4]]);
    let read = read(&files[2]).0.unwrap();
    assert_eq!((read.index.highest_modseq(), read.index.uid_next(), read.index.uid_validity()), (6, 5, 5));
}

#[test]
fn a_log_without_a_predecessor_resets_the_index() {
    let log = Some(log(5, (0, 0), 1, &[append(&[1])]));
    assert_eq!(undamaged_uids(&IndexFiles { log: log.clone(), ..IndexFiles::default() }), [1]);
    assert_eq!(
        undamaged_uids(&IndexFiles {
            snapshot: Some(snapshot(3, 40, &[7, 8])),
            log,
            ..IndexFiles::default()
        }),
        [1]
    );
    assert!(read(&IndexFiles::default()).0.is_none());
}

#[test]
fn a_gap_is_reported_and_the_remaining_state_is_used() {
    let log = Some(log(9, (8, 500), 30, &[append(&[9])]));
    let rubbish = Some(vec![0xaa; 300]);
    let backup = Some(snapshot(3, 40, &[1, 2]));
    let (read_uids, damage) =
        uids(&IndexFiles { snapshot: rubbish, backup, log: log.clone(), previous_log: None });
    assert_eq!(read_uids, [1, 2, 9]);
    assert_eq!(
        damage,
        [
            "i: unrecognized index format; left out",
            "i: the state of dovecot.index.backup is used instead",
            "i: logs after it are missing; changes are missing",
        ]
    );
    let (read, _) = read(&IndexFiles { log, ..IndexFiles::default() });
    let read = read.unwrap();
    assert!(read.has_gap && read.index.highest_modseq() == 31);
}

#[test]
fn the_implicit_keywords_extension_takes_a_number() {
    let log = log(
        2,
        (0, 0),
        1,
        &[
            append(&[1, 2]),
            intro(u32::MAX, "cache", 0, 4),
            keyword("one", 1),
            intro(u32::MAX, "ref", 0, 2),
            record(0x200, &u32s(&[1, 3, 2, 1])),
            intro(2, "", 0, 2),
            record(0x1000, &u32s(&[1, u32::MAX, 2, 4])),
            keyword("ONE", 2),
        ],
    );
    let read = read(&IndexFiles { log: Some(log), ..IndexFiles::default() }).0.unwrap();
    let references: Vec<_> =
        read.index.messages().map(|message| message.field(KnownExtension::References).to_vec()).collect();
    assert_eq!(references, [[2, 0], [5, 0]]);
    let keywords: Vec<Vec<usize>> =
        read.index.messages().map(|message| message.keywords().collect()).collect();
    assert_eq!((keywords, read.index.keywords.len()), (vec![vec![0], vec![0]], 1));
}

#[test]
fn changes_after_the_tail_are_pending() {
    let mut records = vec![append(&[1, 2, 3]), flags(1, 8), record(EXPUNGE, &u32s(&[1, 1]))];
    let tail = 40 + records.concat().len() as u32;
    records.push(record(0x20 | EXTERNAL, &[u32s(&[64 | 4 << 16]), u32s(&[tail])].concat()));
    records.push(flags(2, 1));
    records.push(record(EXPUNGE, &u32s(&[3, 3])));
    let read =
        read(&IndexFiles { log: Some(log(2, (0, 0), 1, &records)), ..IndexFiles::default() }).0.unwrap();
    assert_eq!(
        read.pending,
        [PendingChange::Flags { uids: 2..=2, add: 1, remove: 0 }, PendingChange::Expunge(3..=3)]
    );
    assert_eq!(read.index.messages().count(), 3);
}
