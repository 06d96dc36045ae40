//! LMTP codec: commands, replies and incoming message data (RFC 2033, 5321, 3030, 1870, 6152, 6531).

mod command;
mod data;
mod path;
mod reply;

pub use command::{Body, COMMAND_BYTES_MAX, Command, LmtpSyntaxError, Mail, Recipient};
pub use data::DataReader;
pub use path::{Address, BadAddress, Sender};
pub use reply::Reply;
