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

/// How many messages a client moves. The corpus repeats its kinds of message, and the gate's share has each of them.
fn message_count() -> u64 {
    testkit::size("ROOST_CLIENT_MESSAGES", 320, 2150)
}
