//! Fuzzes the reader of account page files. The assertions are in `fuzz::pages`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| account::owner::state::paging::fuzz::pages(data));
