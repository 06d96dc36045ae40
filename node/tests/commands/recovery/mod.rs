//! Crashes, I/O errors, and lost or damaged files.

mod accept_loss;
mod copies;
mod faults;
mod healing;
mod last_segment;
mod mail_recovery;
mod undo;
