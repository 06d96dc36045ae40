//! The real and the simulated filesystem, linked as one program.

mod calibration;
mod conformance;
mod crash;
mod probe;
