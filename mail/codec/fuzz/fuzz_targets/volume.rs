//! Reads arbitrary bytes as the superblock of a mail tree: whatever they are, that ends.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(roost::volume::parse(data, "/mail".as_ref(), "a")));
