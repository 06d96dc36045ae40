//! Fuzzes the configuration loader. It must terminate, and every error must have a message.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mistakes = config::load(&String::from_utf8_lossy(data), "/etc/roost.toml".as_ref()).err();
    mistakes.iter().flatten().for_each(|mistake| assert!(!mistake.to_string().is_empty()));
});
