//! The data model of an account: identifiers, clocks, operations, and the replicated state that the
//! operations produce.
//!
//! This crate uses no files, sockets, threads or clocks (`now` is an argument). It is the only definition of
//! what an operation does and of how it merges with concurrent operations from other sites (R-OP2).

pub mod clock;
pub mod count;
pub mod epoch;
pub mod flag;
pub mod ids;
pub mod name;
pub mod op;
pub mod ownership;
pub mod packing;
pub mod paged;
pub mod period;
pub mod removals;
pub mod rights;
pub mod spill;
pub mod state;
pub mod uid_allocation;
pub mod user;
pub mod user_pattern;
pub mod utf7;
pub mod version;
pub mod view;
pub mod wildcard;

pub use clock::{Clock, ClockAhead, ModSeq, Stamp};
pub use epoch::Epoch;
pub use flag::{Flag, Keyword, SystemFlag, SystemFlags};
pub use ids::{AccountId, ContentId, DeliveryKey, EntryId, MailboxId, MessageId, SiteId, Uid, UidValidity};
pub use name::{MailboxName, NameError, SpecialUse};
pub use op::{BodyLocation, Op, Position, Record};
pub use state::AccountState;
pub use version::{Dot, ReplicaId, VersionVector};
