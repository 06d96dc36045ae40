//! Integration tests of the real and simulated filesystems, linked as one binary.

mod calibration;
mod conformance;
mod crash;
mod probe;
