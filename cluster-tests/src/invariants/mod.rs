//! Invariant checkers, one property per file. Tags that start with I are replication invariants, and tags
//! that start with J are locking invariants.
//!
//! | invariant | files |
//! |---|---|
//! | J1 one session per epoch, and epochs increase | `j1_one_session_per_epoch` |
//! | J2 no acknowledged change is lost | `acked_is_visible`, `promised_is_shown`, `flags_as_asked`, `mailboxes_stay`, `nothing_twice` |
//! | J3 no UID, entry or modseq is reused | `uid_names_one`, `uidnext_never_falls`, `uidvalidity_never_falls`, `modseq_rises` |
//! | J4 a fenced owner has no effect | `fenced_acknowledges_nothing`, `nothing_from_nowhere`, and all others, because fenced owners keep running |
//! | J5 an owner is never behind the witness | `j5_never_behind_the_witness` |
//! | J6 reads are monotonic | `reads_go_forward`, `j6_no_read_after_the_lease` |
//! | J7 service resumes soon after a fault | `j7_recovery_time` |
//! | J8 a file is unlinked only after its removal commits | `j8_unlinked_after_removal`, `bytes_equal` |

use crate::oracle::{FlatSnapshot, Oracle};

mod acked_is_visible;
pub mod bytes_equal;
pub mod fenced_acknowledges_nothing;
mod flags_as_asked;
pub mod j1_one_session_per_epoch;
pub mod j5_never_behind_the_witness;
pub mod j6_no_read_after_the_lease;
pub mod j7_recovery_time;
pub mod j8_unlinked_after_removal;
mod mailboxes_stay;
mod modseq_rises;
mod nothing_from_nowhere;
mod nothing_twice;
pub mod promised_is_shown;
mod reads_go_forward;
mod uid_names_one;
mod uidnext_never_falls;
mod uidvalidity_never_falls;

type Check = fn(&Oracle, &FlatSnapshot<'_>) -> Result<(), String>;

/// Checks that compare each new snapshot with the history before it.
pub const SNAPSHOT_CHECKS: [(&str, Check); 10] = [
    ("acked_is_visible (I1, J2)", acked_is_visible::check),
    ("nothing_twice (I2)", nothing_twice::check),
    ("nothing_from_nowhere (I8, J4)", nothing_from_nowhere::check),
    ("uid_names_one (I3, J3)", uid_names_one::check),
    ("uidnext_never_falls (I4)", uidnext_never_falls::check),
    ("uidvalidity_never_falls (I5)", uidvalidity_never_falls::check),
    ("modseq_rises (I6)", modseq_rises::check),
    ("flags_as_asked (J2)", flags_as_asked::check),
    ("mailboxes_stay (J2)", mailboxes_stay::check),
    ("reads_go_forward (J6)", reads_go_forward::check),
];
