//! Fuzzes the protocol with which MTAs check passwords.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::mta_auth(data));
