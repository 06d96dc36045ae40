//! Fuzzes the reader of each file of the coordination service. The assertions are in `fuzz::voter`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| locking::server::fuzz::voter(data));
