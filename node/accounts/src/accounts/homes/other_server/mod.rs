//! A user who goes back to Dovecot: where Dovecot expects the mail ([`place`]), how an export gets there
//! ([`handover`]), and how an account notices that Dovecot has served it without that ([`evidence`]).

mod caches;
pub mod evidence;
pub mod export;
pub mod handover;
pub mod place;
mod scripts;
