//! Fuzzes a submission session. The assertions are in `fuzz::converse`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| session::submission::fuzz::converse(data));
