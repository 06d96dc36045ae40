//! Fuzzes the IMAP codec. The assertions are in `exercise::imap`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::imap(data));
