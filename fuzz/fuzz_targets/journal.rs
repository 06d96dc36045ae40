//! Fuzzes the reader of journal segments. The assertions are in `fuzz::journal`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| journal::fuzz::journal(data));
