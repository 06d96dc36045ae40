//! ManageSieve codec (RFC 5804).
//!
//! A command is one line, which may be interrupted by literals. The framer splits client input into complete
//! commands, and the parser reads one command at a time.

mod command;
mod framer;
mod response;
mod words;

pub use command::{Authenticate, Command, ManageSieveSyntaxError, parse_response};
pub use framer::{Frame, Framer, Limits};
pub use response::{Code, Status, capability, challenge, script_line, script_text};
