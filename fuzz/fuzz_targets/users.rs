//! Fuzzes the passwd-file parser. The assertions are in `fuzz::passwd_file`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| auth::passdb::fuzz::passwd_file(data));
