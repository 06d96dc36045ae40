//! Fuzzes IMAP's search keys. The assertions are in `fuzz::search`. The first NUL in the input separates the command from
//! a message in the mailbox.

#![no_main]

use testkit::fuzz::{split, within_budget};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [text, message] = split(data);
    within_budget(|| session::imap::fuzz::search(text, message));
});
