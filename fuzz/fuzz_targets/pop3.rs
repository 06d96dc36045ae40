//! Fuzzes the POP3 codec. The assertions are in `fuzz::pop3`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::pop3(data));
