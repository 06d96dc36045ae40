//! Fuzzes the ManageSieve codec. The assertions are in `fuzz::managesieve`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| codec::fuzz::managesieve(data));
