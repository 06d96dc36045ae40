//! The account catalog: which accounts exist, what they are called, and where this site stores them.
//!
//! An [`AccountRecord`] replicates. An [`Entry`] adds what is true only at this site. Both only grow, and merging
//! is commutative, associative and idempotent. Any node may therefore write them, and an old copy is harmless.

mod account_names;
pub mod coding;
mod entry;
pub mod home_copy;
mod interim;
mod name_history;
mod record;
mod row;
mod shares;
mod sorted_index;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod usage;

pub use entry::{Entry, Placement};
pub use interim::InterimMail;
pub use record::{
    AccountRecord, AccountRef, Creation, Deletion, DeletionCause, Generation, Naming, NamingCause,
    with_suffix,
};
pub use shares::{Share, ShareTable};
pub use store::{Catalog, Merging, Store};
pub use table::{NameConflict, SHARDS, Table};
pub use usage::{Amount, Membership, Usage, UsageTable};
