//! Fuzzes the parser for the superblock of a mail tree. It must terminate without a panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(roost::volume::parse(data, "/mail".as_ref(), "a")));
