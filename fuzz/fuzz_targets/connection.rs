//! Fuzzes the PROXY header, DEFLATE, and the messages of edges, nodes and sites.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| roost::frontend::fuzz::connection(data));
