//! Codec for Dovecot's authentication protocol, which Postfix, Exim and other MTAs use to check passwords.
//!
//! Messages are lines of tab-separated fields. This is version 1, as described in "Dovecot Authentication
//! Protocol" at doc.dovecot.org.
//!
//! Invariants:
//! - A line is limited to [`LINE_BYTES_MAX`]. Unknown fields are ignored, as the protocol requires.
//! - `Debug` never prints a SASL response, because it may contain a password.

use std::fmt;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// "The maximum line length isn't defined, but it's currently expected to fit into 16384 bytes."
pub const LINE_BYTES_MAX: usize = 68 << 10;
const MAJOR: &str = "1";
const MINOR: &str = "2";

/// One line sent by the MTA.
#[derive(Clone, PartialEq, Eq)]
pub enum Request {
    /// Both sides have to speak the same major version.
    Version {
        is_known: bool,
        minor: u32,
    },
    Auth(Auth),
    /// The client's response to a SASL challenge.
    Continue {
        id: u32,
        response: Vec<u8>,
    },
    Cancel {
        id: u32,
    },
    /// The client's response is not valid base64. MTAs forward it without validating it.
    Undecodable {
        id: u32,
    },
    /// An `AUTH` whose `rip` is no address.
    UnknownClient {
        id: u32,
    },
    /// `CPID` (the MTA's process id), or a command from a later protocol version.
    Other,
}

/// An `AUTH` request: a client of the MTA wants to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    /// Request id chosen by the MTA, scoped to this connection.
    pub id: u32,
    pub mechanism: String,
    /// The client's address, if the MTA reports it.
    pub remote: Option<IpAddr>,
    /// True if the client's connection to the MTA is safe from eavesdropping.
    pub secured: bool,
    /// The initial SASL response, decoded from base64.
    pub initial: Option<Vec<u8>>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version { is_known, minor } => write!(f, "Version({is_known} {minor})"),
            Self::Auth(Auth { id, mechanism, remote, secured, initial: _ }) => {
                write!(f, "Auth({id} {mechanism} {remote:?} {secured})")
            }
            Self::Continue { id, response: _ } => write!(f, "Continue({id})"),
            Self::Cancel { id } => write!(f, "Cancel({id})"),
            Self::Undecodable { id } => write!(f, "Undecodable({id})"),
            Self::UnknownClient { id } => write!(f, "UnknownClient({id})"),
            Self::Other => f.write_str("Other"),
        }
    }
}

/// A line that violates the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not Dovecot's authentication protocol: {0}")]
pub struct BadLine(&'static str);

impl Request {
    /// Parses one line, given without its line ending. `minor` is the minor version that the MTA announced.
    pub fn parse(line: &[u8], minor: u32) -> Result<Self, BadLine> {
        let mut words = line.split(|byte| *byte == b'\t').map(unescaped);
        let command = words.next().unwrap_or_default();
        let mut next = |what| words.next().ok_or(BadLine(what));

        Ok(match command.as_slice() {
            b"VERSION" => Self::Version {
                is_known: next("no version")? == MAJOR.as_bytes(),
                minor: next("no minor version").and_then(|word| number(&word)).unwrap_or(0),
            },
            b"AUTH" => {
                let id = number(&next("no id")?)?;
                let mechanism = text(next("no mechanism")?)?.to_ascii_uppercase();
                auth(id, mechanism, minor, words)
            }
            b"CONT" => {
                let id = number(&next("no id")?)?;
                let response = next("no response")?;
                decoded(&response)
                    .map_or(Self::Undecodable { id }, |response| Self::Continue { id, response })
            }
            b"CANCEL" => Self::Cancel { id: number(&next("no id")?)? },
            _ => Self::Other,
        })
    }
}

/// Parses the optional fields of `AUTH`.
fn auth(id: u32, mechanism: String, minor: u32, words: impl Iterator<Item = Vec<u8>>) -> Request {
    let mut auth = Auth { id, mechanism, remote: None, secured: false, initial: None };
    for word in words {
        let (name, value) = match word.iter().position(|byte| *byte == b'=') {
            Some(at) => (word.get(..at), word.get(at + 1..)),
            None => (Some(word.as_slice()), None),
        };
        let value = value.unwrap_or_default();
        match name.unwrap_or_default() {
            b"rip" => match crate::client_address::parse(&String::from_utf8_lossy(value)) {
                Some(remote) => auth.remote = Some(remote),
                None => return Request::UnknownClient { id },
            },
            // The value, as in `secured=tls`, only names the method.
            b"secured" => auth.secured = true,
            // Exim always sends `resp=`. An empty value is an empty response only from version 1.2 on.
            b"resp" if value.is_empty() && minor < 2 => {}
            b"resp" => match decoded(value) {
                Some(initial) => auth.initial = Some(initial),
                None => return Request::Undecodable { id },
            },
            _ => {}
        }
    }
    Request::Auth(auth)
}

fn number(word: &[u8]) -> Result<u32, BadLine> {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(BadLine("the id is not a number"))
}

fn text(word: Vec<u8>) -> Result<String, BadLine> {
    String::from_utf8(word).map_err(|_| BadLine("the mechanism is not valid UTF-8"))
}

fn decoded(word: &[u8]) -> Option<Vec<u8>> {
    // RFC 4954 §4: `=` is an empty initial response.
    if word == b"=" { Some(Vec::new()) } else { STANDARD.decode(word).ok() }
}

/// Reverses Dovecot's tab-escaping, in which an escape is `\x01` followed by one character.
fn unescaped(word: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(word.len());
    let mut bytes = word.iter();
    while let Some(byte) = bytes.next() {
        plain.push(match (byte, byte == &1) {
            (_, true) => match bytes.next() {
                Some(b'0') => 0,
                Some(b'1') => 1,
                Some(b't') => b'\t',
                Some(b'r') => b'\r',
                Some(b'n' | b'l') => b'\n',
                Some(other) => *other,
                None => break,
            },
            (byte, false) => *byte,
        });
    }
    plain
}

fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\0' => safe.push_str("\x010"),
            '\x01' => safe.push_str("\x011"),
            '\t' => safe.push_str("\x01t"),
            '\r' => safe.push_str("\x01r"),
            '\n' => safe.push_str("\x01n"),
            letter => safe.push(letter),
        }
    }
    safe
}

/// Why a login failed. MTAs reply 454 to a temporary failure and 535 to the others (RFC 4954 §6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MtaAuthFailure {
    Credentials,
    Disabled,
    /// The client may retry.
    Temporary,
}

/// Returns the handshake for a new MTA connection. Each mechanism is paired with whether it sends the
/// password in plain text.
pub fn greeting(process: u32, connection: u64, cookie: &[u8; 16], mechanisms: &[(String, bool)]) -> String {
    let cookie: String = cookie.iter().map(|byte| format!("{byte:02x}")).collect();
    let mechanism = |(name, plaintext): &(String, bool)| {
        let manner = match name.as_str() {
            "GSSAPI" => "mutual-auth",
            _ if *plaintext => "plaintext",
            _ => "active\tdictionary\tmutual-auth",
        };
        format!("MECH\t{name}\t{manner}\n")
    };
    let mechanisms: String = mechanisms.iter().map(mechanism).collect();
    format!(
        "VERSION\t{MAJOR}\t{MINOR}\n{mechanisms}SPID\t{process}\nCUID\t{connection}\nCOOKIE\t{cookie}\nDONE\n"
    )
}

pub fn ok(id: u32, user: &str) -> String {
    format!("OK\t{id}\tuser={}\n", escaped(user))
}

pub fn challenge(id: u32, data: &[u8]) -> String {
    format!("CONT\t{id}\t{}\n", STANDARD.encode(data))
}

pub fn fail(id: u32, why: MtaAuthFailure, reason: Option<&str>) -> String {
    let code = match why {
        MtaAuthFailure::Credentials => "",
        MtaAuthFailure::Disabled => "\tuser_disabled\tcode=user_disabled",
        MtaAuthFailure::Temporary => "\ttemp\tcode=temp_fail",
    };
    let reason = reason.map(|reason| format!("\treason={}", escaped(reason))).unwrap_or_default();
    format!("FAIL\t{id}{code}{reason}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &[u8]) -> Result<Request, BadLine> {
        Request::parse(line, 2)
    }

    #[test]
    fn an_empty_response_field_depends_on_the_minor_version() {
        for (minor, field, is_given) in
            [(0, "resp=", false), (1, "resp=", false), (2, "resp=", true), (0, "resp==", true)]
        {
            let line = format!("AUTH\t1\tLOGIN\tservice=smtp\t{field}");
            let Ok(Request::Auth(auth)) = Request::parse(line.as_bytes(), minor) else { panic!("{line}") };
            assert_eq!(auth.initial, is_given.then(Vec::new), "{minor} {field}");
        }
    }

    #[test]
    fn postfix_requests_are_parsed() {
        assert_eq!(parse(b"VERSION\t1\t1"), Ok(Request::Version { is_known: true, minor: 1 }));
        assert_eq!(parse(b"VERSION\t2\t0"), Ok(Request::Version { is_known: false, minor: 0 }));
        assert_eq!(parse(b"CPID\t123"), Ok(Request::Other));
        let line = b"AUTH\t7\tplain\tservice=smtp\tnologin\tlip=127.0.0.1\trip=192.0.2.9\tsecured\tresp=AGFkYQBzZWNyZXQ=";
        let auth = Auth {
            id: 7,
            mechanism: "PLAIN".into(),
            remote: Some([192, 0, 2, 9].into()),
            secured: true,
            initial: Some(b"\0ada\0secret".to_vec()),
        };
        assert_eq!(parse(line), Ok(Request::Auth(auth.clone())));
        assert!(!format!("{auth:?}", auth = Request::Auth(auth)).contains("secret"));
        assert_eq!(parse(b"CONT\t7\tYWRh"), Ok(Request::Continue { id: 7, response: b"ada".to_vec() }));
        // An empty response, as used to acknowledge the server's final message.
        assert_eq!(parse(b"CONT\t7\t"), Ok(Request::Continue { id: 7, response: Vec::new() }));
        assert_eq!(parse(b"CANCEL\t7"), Ok(Request::Cancel { id: 7 }));
    }

    #[test]
    fn malformed_lines_are_rejected_and_unknown_fields_ignored() {
        for bad in [&b"AUTH"[..], b"AUTH\tx\tPLAIN", b"AUTH\t1", b"CONT\t1"] {
            assert!(parse(bad).is_err(), "{:?}", String::from_utf8_lossy(bad));
        }
        // Invalid data from one client must not close the connection to the MTA.
        for corrupt in [&b"CONT\t1\t***"[..], b"AUTH\t1\tPLAIN\tresp=AAA"] {
            assert_eq!(parse(corrupt), Ok(Request::Undecodable { id: 1 }));
        }
        assert_eq!(parse(b""), Ok(Request::Other));
        assert!(parse(b"AUTH\t1\tPLAIN\tnew=thing\tother").is_ok());
        assert_eq!(parse(b"AUTH\t1\tPLAIN\trip=nowhere"), Ok(Request::UnknownClient { id: 1 }));
    }

    #[test]
    fn a_name_with_a_tab_stays_one_word() {
        let line = ok(1, "a\tb\nc\x01d");
        assert_eq!(line, "OK\t1\tuser=a\x01tb\x01nc\x011d\n");
        let word = line.trim_end().split('\t').nth(2).unwrap();
        assert_eq!(unescaped(word.as_bytes()), b"user=a\tb\nc\x01d");
    }

    #[test]
    fn replies_have_the_format_that_mtas_expect() {
        assert_eq!(fail(3, MtaAuthFailure::Credentials, None), "FAIL\t3\n");
        assert_eq!(
            fail(3, MtaAuthFailure::Temporary, Some("later")),
            "FAIL\t3\ttemp\tcode=temp_fail\treason=later\n"
        );
        assert_eq!(challenge(3, b"x"), "CONT\t3\teA==\n");
        let greeting = greeting(1, 2, &[0xab; 16], &[("PLAIN".into(), true)]);
        assert!(
            greeting.starts_with("VERSION\t1\t2\nMECH\tPLAIN\tplaintext\n") && greeting.ends_with("\nDONE\n")
        );
    }
}
