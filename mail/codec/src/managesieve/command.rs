//! Parses and encodes ManageSieve commands (RFC 5804 §2).

use crate::pop3::Secret;

use super::response::put_string;
use super::words::Words;

/// A command and its arguments. Script names are kept as the client sent them and are not validated here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Capability,
    StartTls,
    Authenticate(Authenticate),
    Logout,
    /// The optional string is echoed in the response (RFC 5804 §2.13).
    Noop(Option<String>),
    HaveSpace {
        name: String,
        bytes: u64,
    },
    PutScript {
        name: String,
        text: Vec<u8>,
    },
    CheckScript(Vec<u8>),
    ListScripts,
    /// An empty name deactivates the active script.
    SetActive(String),
    GetScript(String),
    DeleteScript(String),
    RenameScript {
        from: String,
        to: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authenticate {
    /// The SASL mechanism name, in upper case.
    pub mechanism: String,
    /// The initial response, still base64-encoded.
    pub initial: Option<Secret>,
}

/// Why a line is not a valid command. The error never quotes the line, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManageSieveSyntaxError {
    #[error("Unknown command.")]
    Unknown,
    #[error("Wrong arguments.")]
    Arguments,
    #[error("Wrong number.")]
    Number,
    #[error("Not UTF-8.")]
    NotUtf8,
}

impl Command {
    /// Parses a complete command from a [`Frame`](super::Frame).
    pub fn parse(command: &[u8]) -> Result<Self, ManageSieveSyntaxError> {
        let mut words = Words::new(command);
        let command = match words.verb().as_str() {
            "CAPABILITY" => Self::Capability,
            "STARTTLS" => Self::StartTls,
            "AUTHENTICATE" => Self::Authenticate(Authenticate {
                mechanism: words.text()?.to_ascii_uppercase(),
                initial: words.try_string()?.map(|initial| Secret::from(initial.as_slice())),
            }),
            "LOGOUT" => Self::Logout,
            "NOOP" => {
                let tag = words.try_string()?;
                Self::Noop(
                    tag.map(|tag| String::from_utf8(tag).map_err(|_| ManageSieveSyntaxError::NotUtf8))
                        .transpose()?,
                )
            }
            "HAVESPACE" => Self::HaveSpace { name: words.text()?, bytes: words.number()? },
            "PUTSCRIPT" => Self::PutScript { name: words.text()?, text: words.string()? },
            "CHECKSCRIPT" => Self::CheckScript(words.string()?),
            "LISTSCRIPTS" => Self::ListScripts,
            "SETACTIVE" => Self::SetActive(words.text()?),
            "GETSCRIPT" => Self::GetScript(words.text()?),
            "DELETESCRIPT" => Self::DeleteScript(words.text()?),
            "RENAMESCRIPT" => Self::RenameScript { from: words.text()?, to: words.text()? },
            _ => return Err(ManageSieveSyntaxError::Unknown),
        };

        words.end()?;
        Ok(command)
    }

    /// Returns the command name, which is also its label in metrics.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Capability => "CAPABILITY",
            Self::StartTls => "STARTTLS",
            Self::Authenticate(_) => "AUTHENTICATE",
            Self::Logout => "LOGOUT",
            Self::Noop(_) => "NOOP",
            Self::HaveSpace { .. } => "HAVESPACE",
            Self::PutScript { .. } => "PUTSCRIPT",
            Self::CheckScript(_) => "CHECKSCRIPT",
            Self::ListScripts => "LISTSCRIPTS",
            Self::SetActive(_) => "SETACTIVE",
            Self::GetScript(_) => "GETSCRIPT",
            Self::DeleteScript(_) => "DELETESCRIPT",
            Self::RenameScript { .. } => "RENAMESCRIPT",
        }
    }

    /// Encodes the command as a client would send it, including CRLF.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.verb().as_bytes().to_vec();
        let mut put = |text: &[u8]| {
            out.push(b' ');
            put_string(&mut out, text, "+");
        };

        match self {
            Self::Capability | Self::StartTls | Self::Logout | Self::Noop(None) | Self::ListScripts => {}
            Self::Authenticate(Authenticate { mechanism, initial }) => {
                put(mechanism.as_bytes());
                if let Some(initial) = initial {
                    put(initial.as_bytes());
                }
            }
            Self::HaveSpace { name, bytes } => {
                put(name.as_bytes());
                out.extend_from_slice(format!(" {bytes}").as_bytes());
            }
            Self::PutScript { name, text } => {
                put(name.as_bytes());
                put(text);
            }
            Self::CheckScript(text) => put(text),
            Self::Noop(Some(name))
            | Self::SetActive(name)
            | Self::GetScript(name)
            | Self::DeleteScript(name) => put(name.as_bytes()),
            Self::RenameScript { from, to } => {
                put(from.as_bytes());
                put(to.as_bytes());
            }
        }

        out.extend_from_slice(b"\r\n");
        out
    }
}

/// Parses the client's response to a SASL challenge. It is one string, and `*` cancels the exchange (RFC 5804
/// §2.1).
pub fn parse_response(command: &[u8]) -> Result<Secret, ManageSieveSyntaxError> {
    let mut words = Words::new(command);
    let response = words.string()?;
    words.end()?;
    Ok(Secret::from(response.as_slice()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<Command, ManageSieveSyntaxError> {
        Command::parse(text.as_bytes())
    }

    #[test]
    fn rfc_example_commands_are_parsed() {
        let initial = Some(Secret::from(&b"cXVhbG="[..]));
        for (text, command) in [
            ("CAPABILITY", Command::Capability),
            ("noop", Command::Noop(None)),
            ("NOOP \"STARTTLS-SYNC-42\"", Command::Noop(Some("STARTTLS-SYNC-42".into()))),
            ("HAVESPACE \"myscript\" 999999", Command::HaveSpace { name: "myscript".into(), bytes: 999_999 }),
            ("SETACTIVE \"\"", Command::SetActive(String::new())),
            ("GETSCRIPT {3+}\r\na\"b", Command::GetScript("a\"b".into())),
            ("RENAMESCRIPT \"a\\\\\" \"b\"", Command::RenameScript { from: "a\\".into(), to: "b".into() }),
            (
                "Authenticate \"plain\" \"cXVhbG=\"",
                Command::Authenticate(Authenticate { mechanism: "PLAIN".into(), initial }),
            ),
            (
                "PUTSCRIPT \"foo\" {7+}\r\nkeep;\r\n",
                Command::PutScript { name: "foo".into(), text: b"keep;\r\n".to_vec() },
            ),
        ] {
            assert_eq!(parse(text), Ok(command), "{text}");
        }
    }

    #[test]
    fn invalid_commands_report_the_right_error() {
        for (text, why) in [
            ("", ManageSieveSyntaxError::Unknown),
            ("XYZZY", ManageSieveSyntaxError::Unknown),
            ("LOGOUT now", ManageSieveSyntaxError::Arguments),
            ("GETSCRIPT", ManageSieveSyntaxError::Arguments),
            ("GETSCRIPT a", ManageSieveSyntaxError::Arguments),
            ("GETSCRIPT \"a", ManageSieveSyntaxError::Arguments),
            ("GETSCRIPT \"a\\b\"", ManageSieveSyntaxError::Arguments),
            ("GETSCRIPT {9+}\r\na", ManageSieveSyntaxError::Arguments),
            ("HAVESPACE \"a\" -1", ManageSieveSyntaxError::Number),
        ] {
            assert_eq!(parse(text), Err(why), "{text}");
        }
        assert_eq!(Command::parse(b"GETSCRIPT \"\xff\""), Err(ManageSieveSyntaxError::NotUtf8));
    }

    #[test]
    fn a_password_is_not_shown() {
        let shown =
            format!("{:?} {:?}", parse("AUTHENTICATE \"PLAIN\" \"geheim\""), parse_response(b"\"geheim\""));
        assert!(!shown.contains("geheim"));
    }

    fn command() -> impl Strategy<Value = Command> {
        let octets = proptest::collection::vec(any::<u8>(), 0..20);
        let initial =
            proptest::option::of(octets.clone()).prop_map(|it| it.map(|it| Secret::from(it.as_slice())));
        prop_oneof![
            Just(Command::ListScripts),
            proptest::option::of(".{0,9}").prop_map(Command::Noop),
            ("[A-Z0-9-]{1,9}", initial)
                .prop_map(|(mechanism, initial)| Command::Authenticate(Authenticate { mechanism, initial })),
            (".{0,9}", any::<u64>()).prop_map(|(name, bytes)| Command::HaveSpace { name, bytes }),
            (".{0,9}", octets.clone()).prop_map(|(name, text)| Command::PutScript { name, text }),
            octets.prop_map(Command::CheckScript),
            (".{0,9}", "(?s).{0,9}").prop_map(|(from, to)| Command::RenameScript { from, to }),
        ]
    }

    proptest! {
        #[test]
        fn every_command_round_trips(command in command()) {
            let mut framer = super::super::Framer::new(super::super::Limits::BEFORE_LOGIN);
            framer.push(&command.encode());
            let Some(super::super::Frame::Command(read)) = framer.next_frame() else { panic!("no command") };
            prop_assert_eq!(Command::parse(&read), Ok(command));
        }
    }
}
