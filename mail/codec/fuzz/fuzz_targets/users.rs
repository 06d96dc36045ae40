//! Feeds arbitrary bytes to `exercise::passwd_file` as the file of users, which says what must hold.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| auth::passdb::exercise::passwd_file(data));
