//! Fuzzes the MIME parser. The assertions are in `fuzz::message`.

#![no_main]

use testkit::fuzz::within_budget;

libfuzzer_sys::fuzz_target!(|data: &[u8]| within_budget(|| codec::fuzz::message(data)));
