//! Fuzzes the readers of the bookkeeping files of a store. The assertions are in `exercise::notes`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| store::fuzz::notes::notes(data));
