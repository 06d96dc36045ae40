//! Fuzzes the reader of stored account state. The assertions are in `exercise::state`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::owner::fuzz::state(data));
