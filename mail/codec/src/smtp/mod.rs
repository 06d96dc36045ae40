//! SMTP as a proxy needs it (RFC 5321, 6409): a client's envelope and content, and an MTA's replies.

mod content_encoder;
mod content_reader;
mod envelope;
pub mod xtext;

pub use content_encoder::ContentEncoder;
pub use content_reader::ContentReader;
pub use envelope::{EnvelopeCommand, EnvelopeError};

use std::net::IpAddr;

/// A reply as an MTA has sent it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MtaReply {
    pub code: u16,
    /// Without the code, and without control characters.
    pub lines: Vec<String>,
}

impl MtaReply {
    pub fn is_positive(&self) -> bool {
        (200..300).contains(&self.code)
    }

    /// The words after an extension's name, in a reply to EHLO.
    pub fn extension(&self, name: &str) -> Option<Vec<String>> {
        self.lines.iter().skip(1).find_map(|line| {
            let mut words = line.split_whitespace().map(str::to_ascii_uppercase);
            (words.next()? == name).then(|| words.collect())
        })
    }

    /// All lines, without the final line end.
    pub fn encode(&self) -> String {
        let separator = |index: usize| if index + 1 < self.lines.len() { '-' } else { ' ' };
        let line = |(index, text)| format!("{}{}{text}", self.code, separator(index));
        self.lines.iter().enumerate().map(line).collect::<Vec<_>>().join("\r\n")
    }
}

/// The code and the last line.
impl std::fmt::Display for MtaReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.code, self.lines.last().map_or("", String::as_str))
    }
}

/// RFC 5321 §4.1.3.
pub fn address_literal(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[IPv6:{address}]") } else { format!("[{address}]") }
}
