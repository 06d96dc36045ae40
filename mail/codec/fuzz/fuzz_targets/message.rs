//! Fuzzes the MIME parser. The assertions are in `exercise::message`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::message(data));
