//! Fuzzes the MIME parser. The assertions are in `fuzz::message`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::message(data));
