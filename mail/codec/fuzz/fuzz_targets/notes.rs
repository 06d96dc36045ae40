//! Feeds arbitrary bytes to `exercise::notes` as each note that is kept about a store, which says what must hold.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| store::exercise::notes::notes(data));
