//! `roost init`, `invite` and `join`, the arbiter, and `roost cluster recover`.

mod arbiter;
pub(crate) mod machine;
mod recovery;
mod sites;
mod tokens;
