//! The nodes of this site.

pub mod members;
pub mod status;
