//! Fuzzes the readers of backups. The assertions are in `backup::fuzz`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| backup::fuzz::files(data));
