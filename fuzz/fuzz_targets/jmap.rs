//! Fuzzes JMAP's requests, filters, drafts and message properties. The assertions are in `fuzz::request`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    jmap::fuzz::request(data);
});
