//! Fuzzes all SASL mechanisms and the user name parser.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| auth::passdb::fuzz::sasl(data));
