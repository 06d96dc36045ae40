//! Fuzzes the reader of each file of the coordination service. The assertions are in `exercise::voter`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| locking::server::fuzz::voter(data));
