//! Feeds arbitrary bytes to `exercise::cache` as the field cache of an account, which says what must hold.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::field_cache::exercise::cache(data));
