//! The nodes of this site.

pub(crate) mod members;
pub(crate) mod status;
