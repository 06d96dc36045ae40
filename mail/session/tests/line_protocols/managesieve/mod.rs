//! Tests of the ManageSieve session against in-memory scripts.

mod backend;
mod login;
mod scripts;
