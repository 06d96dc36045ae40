//! The durable log of one account's operations, local and replicated, in the order in which this site applied
//! them.
//!
//! The journal is the authority on what has happened to an account. It stores records, never message bodies.
//! Its callers decide who may write and which records are committed.
//!
//! An account's `j/` directory holds segments named `<epoch>-<segment>.seg`. Each has a header ([`segment`])
//! followed by records ([`record`]), all little-endian. Every header pins its predecessor and names the
//! newest checkpoint in `c/`, so the whole chain is reachable by name from one [`Mark`] (L-FN2).

pub mod fuzz;
mod identify;
mod later_commit;
pub mod name;
pub mod reader;
pub mod record;
pub mod scan;
pub mod segment;
pub mod show;
pub mod trim;

pub use identify::account_of;
pub use later_commit::find_later_commit;
pub use name::{CheckpointName, SegmentName};
pub use reader::{
    JournalCorruption, Orphan, ReadError, Replay, Tail, Torn, lacks_last_segment, read_beyond, read_exact,
    read_remaining, read_tail, verify_mark,
};
pub use record::RECORD_BYTES_MAX;
pub use scan::Entry;
pub use segment::{
    CheckpointPin, Header, Mark, SEGMENT_BYTES_MAX, SegmentPin, WriteError, Writer, content_hash,
};
pub use show::{JournalItem, JournalListing};
