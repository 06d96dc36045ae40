//! Test workloads. Each drives a server and checks or measures the result.

pub mod bugs;
pub mod bystander;
pub mod garbage;
pub mod kill;
pub mod load;
pub mod lock;
pub mod session;
