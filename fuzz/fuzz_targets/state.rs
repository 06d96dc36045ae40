//! Fuzzes the reader of stored account state. The assertions are in `fuzz::state`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::owner::fuzz::state(data));
