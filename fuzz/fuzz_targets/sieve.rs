//! Fuzzes the Sieve compiler and interpreter. The assertions are in `fuzz::script`. The first NUL in the
//! input separates the script from the message.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |&byte| byte == 0);
    let script = parts.next().unwrap_or_default();
    sieve::fuzz::script(script, parts.next().unwrap_or_default());
});
