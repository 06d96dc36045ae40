//! Real mail clients and MTAs against one node.

mod curl;
mod imaplib;
mod libraries;
mod mbsync;
mod neomutt;
mod pop3;
mod postfix;
mod round_trip;
mod sieve_connect;
mod swaks;

/// How many messages a client transfers. The smaller count, used by the merge check, still covers every kind
/// in the corpus.
fn message_count() -> u64 {
    testkit::size("ROOST_CLIENT_MESSAGES", 320, 2150)
}
