//! What is safe without any option.

mod access;
mod one_site;
mod two_sites;
