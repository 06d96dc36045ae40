//! Fuzzes the IMAP codec. The assertions are in `fuzz::imap`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::imap(data));
