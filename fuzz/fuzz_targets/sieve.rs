//! Fuzzes the Sieve compiler and interpreter. The assertions are in `fuzz::script`. The first NUL in the
//! input separates the script from the message.

#![no_main]

use testkit::fuzz::{split, within_budget};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [text, message] = split(data);
    within_budget(|| sieve::fuzz::script(text, message));
});
