//! Feeds arbitrary bytes to `exercise::voter` as each file of the coordination service, which says what must hold.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| locking::server::exercise::voter(data));
