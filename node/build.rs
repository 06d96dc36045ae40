//! Links a debug build at a fixed address. Optimized builds stay position-independent.
//!
//! An unoptimized binary has half a million relocations. The loader would apply them at each of the thousands of
//! starts in the tests, which takes longer than most commands do.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is_unoptimized = env::var("OPT_LEVEL").is_ok_and(|level| level == "0");
    let is_static =
        env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static"));
    let is_glibc = env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|library| library == "gnu");
    if is_unoptimized && is_glibc && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
