//! Whether this node can serve as well as the others: its checks, their [comparison], and its [standing].

mod checks;
pub mod comparison;
pub mod short_runs;
pub mod standing;
pub mod vitals;
