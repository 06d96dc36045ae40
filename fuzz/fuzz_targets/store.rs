//! Fuzzes the reader of each file in a store. The assertions are in `fuzz::store`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| store::fuzz::store(data));
