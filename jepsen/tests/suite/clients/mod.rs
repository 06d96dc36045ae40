//! Real mail clients and MTAs against one node.

mod curl;
mod imaplib;
mod mbsync;
mod neomutt;
mod own;
mod pop3;
mod postfix;
mod sieve_connect;
mod swaks;
