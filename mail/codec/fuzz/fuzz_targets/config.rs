//! Reads arbitrary text as the configuration: whatever it is, that ends, and each mistake can be told.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mistakes = config::load(&String::from_utf8_lossy(data), "/etc/roost.toml".as_ref()).err();
    mistakes.iter().flatten().for_each(|mistake| assert!(!mistake.to_string().is_empty()));
});
