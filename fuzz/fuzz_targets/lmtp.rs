//! Fuzzes the LMTP codec. The assertions are in `fuzz::lmtp`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::lmtp(data));
