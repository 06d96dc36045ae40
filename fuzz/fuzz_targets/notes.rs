//! Fuzzes the readers of the bookkeeping files of a store. The assertions are in `fuzz::notes`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| store::fuzz::notes::notes(data));
