//! Fuzzes JMAP's requests, filters, drafts and message properties. The assertions are in `fuzz::request`. The first NUL in
//! the input separates the request from a message in the account.

#![no_main]

use testkit::fuzz::{split, within_budget};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [text, message] = split(data);
    within_budget(|| jmap::fuzz::request(text, message));
});
