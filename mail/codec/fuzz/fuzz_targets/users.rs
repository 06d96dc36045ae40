//! Fuzzes the passwd-file parser. The assertions are in `exercise::passwd_file`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| auth::passdb::fuzz::passwd_file(data));
