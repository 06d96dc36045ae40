//! Fuzzes the reader of the field cache. The assertions are in `fuzz::cache`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::reader::cache::fuzz::cache(data));
