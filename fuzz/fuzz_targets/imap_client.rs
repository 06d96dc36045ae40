//! Fuzzes the parser of another IMAP server's responses.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| dsync::imap::fuzz::responses(data));
