//! Moving mail between Roost and other servers: adoption, release and `roost dsync`.

mod adoption;
pub(crate) mod dsync;
mod dsync_sources;
mod dsync_stores;
mod dsync_tls;
mod guide;
mod hand_back;
pub(crate) mod killed;
pub(crate) mod legacy_stores;
mod pair_guide;
pub(crate) mod release;
mod replicator_pair;
mod round_trip;
