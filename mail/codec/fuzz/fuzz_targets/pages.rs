//! Feeds arbitrary bytes to `exercise::pages` as the file of an account's pages, which says what must hold.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::spilled::exercise::pages(data));
