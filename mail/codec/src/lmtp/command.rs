//! LMTP commands (RFC 2033 §4, RFC 5321 §4.1, RFC 3030 §2).

use super::{Address, BadAddress, Reply, Sender};
use crate::smtp::xtext;

/// Maximum length of a command, excluding the line ending. RFC 5321 §4.5.3.1.4 requires 512, and extensions
/// add to that.
pub const COMMAND_BYTES_MAX: usize = 4096;

/// A parsed LMTP command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Lhlo(String),
    Mail(Mail),
    Rcpt(Recipient),
    Data,
    /// Exactly `size` octets of raw data follow (RFC 3030 §2).
    Bdat {
        size: u64,
        last: bool,
    },
    Rset,
    Noop,
    Quit,
    Vrfy,
    StartTls,
}

/// `MAIL FROM:<...>` and its supported parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mail {
    pub from: Sender,
    /// The client's estimate of the message size, in octets (RFC 1870).
    pub size: Option<u64>,
    pub body: Option<Body>,
    /// RFC 6531.
    pub smtputf8: bool,
}

/// `RCPT TO:<...>` and its supported parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    pub address: Address,
    /// The address to which the mail was first sent (ORCPT, RFC 3461 §4.2).
    pub original: Option<Address>,
}

/// The value of the BODY parameter (RFC 6152, RFC 3030).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    SevenBit,
    EightBitMime,
    BinaryMime,
}

/// Why a line is not a valid command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LmtpSyntaxError {
    #[error("Unknown command")]
    Unknown,
    /// The client sent SMTP's HELO or EHLO (RFC 2033 §4.1).
    #[error("This is LMTP: say LHLO")]
    NotSmtp,
    #[error("Missing or malformed argument")]
    Arguments,
    #[error("Malformed sender address")]
    Sender,
    #[error("Malformed recipient address")]
    Recipient,
    #[error("Parameter not known")]
    Parameter,
}

impl LmtpSyntaxError {
    /// Returns the reply to send to the client.
    pub fn reply(self) -> Reply {
        let (code, enhanced) = match self {
            Self::Unknown | Self::NotSmtp => (500, "5.5.1"),
            Self::Arguments => (501, "5.5.4"),
            Self::Sender => (501, "5.1.7"),
            Self::Recipient => (501, "5.1.3"),
            Self::Parameter => (555, "5.5.4"),
        };
        Reply::new(code, Some(enhanced), self.to_string())
    }
}

impl Command {
    /// Parses a line, given without its line ending.
    pub fn parse(line: &[u8]) -> Result<Self, LmtpSyntaxError> {
        // MTAs accept addresses in other charsets, and would bounce the message if the line were refused.
        let line = String::from_utf8_lossy(line);
        let line = line.trim_end_matches([' ', '\t']);
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let rest = rest.trim_start_matches(' ');
        match verb.to_ascii_uppercase().as_str() {
            "LHLO" => lhlo(rest),
            "HELO" | "EHLO" => Err(LmtpSyntaxError::NotSmtp),
            "MAIL" => mail(rest),
            "RCPT" => rcpt(rest),
            "BDAT" => bdat(rest),
            "DATA" => bare(Self::Data, rest),
            "RSET" => bare(Self::Rset, rest),
            "QUIT" => bare(Self::Quit, rest),
            "STARTTLS" => bare(Self::StartTls, rest),
            // RFC 5321 §4.1.1.9: the argument of NOOP is ignored.
            "NOOP" => Ok(Self::Noop),
            "VRFY" if !rest.is_empty() => Ok(Self::Vrfy),
            "VRFY" => Err(LmtpSyntaxError::Arguments),
            _ => Err(LmtpSyntaxError::Unknown),
        }
    }

    /// Encodes the command as a client would send it, without a line ending.
    pub fn encode(&self) -> String {
        match self {
            Self::Lhlo(name) => format!("LHLO {name}"),
            Self::Mail(mail) => mail.encode(),
            Self::Rcpt(Recipient { address, original: None }) => format!("RCPT TO:<{address}>"),
            Self::Rcpt(Recipient { address, original: Some(original) }) => {
                format!("RCPT TO:<{address}> ORCPT=rfc822;{}", xtext::encode(&original.to_string()))
            }
            Self::Data => "DATA".to_owned(),
            Self::Bdat { size, last } => format!("BDAT {size}{}", if *last { " LAST" } else { "" }),
            Self::Rset => "RSET".to_owned(),
            Self::Noop => "NOOP".to_owned(),
            Self::Quit => "QUIT".to_owned(),
            Self::Vrfy => "VRFY x".to_owned(),
            Self::StartTls => "STARTTLS".to_owned(),
        }
    }
}

impl Mail {
    fn encode(&self) -> String {
        let from = &self.from;
        let size = self.size.map(|size| format!(" SIZE={size}")).unwrap_or_default();
        let body = match self.body {
            None => "",
            Some(Body::SevenBit) => " BODY=7BIT",
            Some(Body::EightBitMime) => " BODY=8BITMIME",
            Some(Body::BinaryMime) => " BODY=BINARYMIME",
        };
        let utf8 = if self.smtputf8 { " SMTPUTF8" } else { "" };
        format!("MAIL FROM:<{from}>{size}{body}{utf8}")
    }
}

fn bare(command: Command, rest: &str) -> Result<Command, LmtpSyntaxError> {
    if rest.is_empty() { Ok(command) } else { Err(LmtpSyntaxError::Arguments) }
}

fn lhlo(name: &str) -> Result<Command, LmtpSyntaxError> {
    let named = !name.is_empty() && name.len() <= 255 && !name.chars().any(|c| c.is_control() || c == ' ');
    if named { Ok(Command::Lhlo(name.to_owned())) } else { Err(LmtpSyntaxError::Arguments) }
}

/// Strips `FROM:` or `TO:`. Spaces after the colon are tolerated.
fn after_keyword<'t>(text: &'t str, keyword: &str) -> Option<&'t str> {
    let (start, rest) = text.split_at_checked(keyword.len())?;
    start.eq_ignore_ascii_case(keyword).then(|| rest.trim_start_matches(' '))
}

/// Splits ` NAME=value NAME` into names and values.
fn parameters(rest: &str) -> Result<impl Iterator<Item = (String, &str)>, LmtpSyntaxError> {
    if !rest.is_empty() && !rest.starts_with(' ') {
        return Err(LmtpSyntaxError::Arguments);
    }
    let words = rest.split(' ').filter(|word| !word.is_empty());
    Ok(words.map(|word| {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        (name.to_ascii_uppercase(), value)
    }))
}

fn mail(rest: &str) -> Result<Command, LmtpSyntaxError> {
    let path = after_keyword(rest, "FROM:").ok_or(LmtpSyntaxError::Arguments)?;
    let (from, rest) = Sender::parse(path).map_err(|BadAddress| LmtpSyntaxError::Sender)?;
    let mut mail = Mail { from, size: None, body: None, smtputf8: false };
    for (name, value) in parameters(rest)? {
        match name.as_str() {
            "SIZE" => mail.size = Some(digits(value)?),
            "BODY" => mail.body = Some(body(value)?),
            "SMTPUTF8" if value.is_empty() => mail.smtputf8 = true,
            // The submitter's identity and the bounce format concern only the MTA, so ignore them.
            "AUTH" | "RET" | "ENVID" => {}
            _ => return Err(LmtpSyntaxError::Parameter),
        }
    }
    Ok(Command::Mail(mail))
}

fn body(value: &str) -> Result<Body, LmtpSyntaxError> {
    match value.to_ascii_uppercase().as_str() {
        "7BIT" => Ok(Body::SevenBit),
        "8BITMIME" => Ok(Body::EightBitMime),
        "BINARYMIME" => Ok(Body::BinaryMime),
        _ => Err(LmtpSyntaxError::Arguments),
    }
}

fn rcpt(rest: &str) -> Result<Command, LmtpSyntaxError> {
    let path = after_keyword(rest, "TO:").ok_or(LmtpSyntaxError::Arguments)?;
    let (to, rest) = Address::parse_recipient(path).map_err(|BadAddress| LmtpSyntaxError::Recipient)?;
    let mut original = None;
    for (name, value) in parameters(rest)? {
        match name.as_str() {
            // The MTA generates delivery status notifications (RFC 3461).
            "NOTIFY" => {}
            "ORCPT" => original = original_recipient(value),
            _ => return Err(LmtpSyntaxError::Parameter),
        }
    }
    to.map(|address| Command::Rcpt(Recipient { address, original })).ok_or(LmtpSyntaxError::Recipient)
}

/// A value that cannot be read is ignored, so that the mail does not bounce.
fn original_recipient(value: &str) -> Option<Address> {
    let path = format!("<{}>", xtext::decode(after_keyword(value, "rfc822;")?)?);
    let (address, rest) = Address::parse_recipient(&path).ok()?;
    address.filter(|_| rest.is_empty())
}

fn digits(text: &str) -> Result<u64, LmtpSyntaxError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(LmtpSyntaxError::Arguments);
    }
    text.parse().map_err(|_| LmtpSyntaxError::Arguments)
}

fn bdat(rest: &str) -> Result<Command, LmtpSyntaxError> {
    let (size, last) = match rest.split_once(' ') {
        Some((size, last)) if last.trim_start_matches(' ').eq_ignore_ascii_case("LAST") => (size, true),
        Some(_) => return Err(LmtpSyntaxError::Arguments),
        None => (rest, false),
    };
    Ok(Command::Bdat { size: digits(size)?, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, LmtpSyntaxError> {
        Command::parse(line.as_bytes())
    }

    #[test]
    fn commands_are_case_insensitive() {
        assert_eq!(parse("lhlo mx.example.org"), Ok(Command::Lhlo("mx.example.org".into())));
        assert_eq!(parse("DATA"), Ok(Command::Data));
        assert_eq!(parse("data "), Ok(Command::Data));
        assert_eq!(parse("NOOP whatever"), Ok(Command::Noop));
        assert_eq!(parse("BDAT 1000"), Ok(Command::Bdat { size: 1000, last: false }));
        assert_eq!(parse("bdat 0 last"), Ok(Command::Bdat { size: 0, last: true }));
        assert_eq!(parse("StartTLS"), Ok(Command::StartTls));
    }

    #[test]
    fn mail_parameters_are_parsed() {
        let Ok(Command::Mail(mail)) = parse("MAIL FROM:<a@b> SIZE=12 body=8bitmime SMTPUTF8 RET=HDRS") else {
            panic!()
        };
        assert_eq!((mail.size, mail.body, mail.smtputf8), (Some(12), Some(Body::EightBitMime), true));
        let Ok(Command::Mail(mail)) = parse("mail from: <>") else { panic!() };
        assert_eq!(mail.from, Sender::Null);
        assert_eq!(parse("MAIL FROM:<a@b>SIZE=1"), Err(LmtpSyntaxError::Sender));
        assert_eq!(parse("MAIL FROM:<a@b> SIZE=x"), Err(LmtpSyntaxError::Arguments));
        assert_eq!(parse("MAIL FROM:<a@b> FUTURE=1"), Err(LmtpSyntaxError::Parameter));
        assert_eq!(parse("MAIL FROM:a@b"), Err(LmtpSyntaxError::Sender));
        assert_eq!(parse("MAIL"), Err(LmtpSyntaxError::Arguments));
    }

    #[test]
    fn malformed_senders_are_accepted() {
        for (path, shown) in [
            (&b"\"\"@example.com"[..], "\"\"@example.com"),
            (b"@example.com", "@example.com"),
            (b"news:daily@example.com", "news:daily@example.com"),
            (b"two words@example.com", "two words@example.com"),
            (b"a@b@example.com", "a@b@example.com"),
            (b"a@example..com", "a@example..com"),
            (b"a@example.com.", "a@example.com."),
            (b"a@", "a@"),
            (b"\"open@example.com", "\"open@example.com"),
            (b"<a@example.com>", "?a@example.com?"),
            (b"a\rX: y@example.com", "a?X: y@example.com"),
            (b"m\xfcller@example.com", "m\u{fffd}ller@example.com"),
        ] {
            for parameters in ["", " AUTH=<> SIZE=7"] {
                let line = [b"MAIL FROM:<", path, b">", parameters.as_bytes()].concat();
                let Ok(Command::Mail(mail)) = Command::parse(&line) else { panic!("{shown}") };
                assert_eq!(mail.from, Sender::Malformed(shown.to_owned()));
                assert_eq!(mail.size.is_some(), !parameters.is_empty());
            }
        }
    }

    #[test]
    fn quoting_of_a_recipient_is_optional() {
        for local in ["ada+x..y", "ada+x:y", "ada+x y", "ada+(x)", "ada+x,y", "ada+"] {
            for path in [format!("{local}@example.org"), format!("\"{local}\"@example.org")] {
                let Ok(Command::Rcpt(to)) = parse(&format!("RCPT TO:<{path}>")) else { panic!("{path}") };
                assert_eq!(to.address.unquoted(), format!("{local}@example.org"));
            }
        }
    }

    #[test]
    fn the_original_recipient_is_read_if_it_is_an_address() {
        for (value, expected) in [
            ("RFC822;info+2Bx@b", Some("info+x@b")),
            ("x400;info@b", None),
            ("rfc822;a+0D@b", None),
            ("rfc822;a+", None),
        ] {
            let Ok(Command::Rcpt(to)) = parse(&format!("RCPT TO:<a@b> ORCPT={value}")) else {
                panic!("{value}")
            };
            assert_eq!(to.original.map(|address| address.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn recipients_are_never_null() {
        assert!(matches!(parse("RCPT TO:<a@b> NOTIFY=NEVER ORCPT=rfc822;a@b"), Ok(Command::Rcpt(_))));
        assert_eq!(parse("RCPT TO:<>"), Err(LmtpSyntaxError::Recipient));
        assert_eq!(parse("RCPT TO:<a@b> X=1"), Err(LmtpSyntaxError::Parameter));
    }

    #[test]
    fn bad_lines_have_replies() {
        assert_eq!(parse("EHLO x"), Err(LmtpSyntaxError::NotSmtp));
        assert_eq!(parse(""), Err(LmtpSyntaxError::Unknown));
        assert_eq!(parse("BDAT -1"), Err(LmtpSyntaxError::Arguments));
        assert_eq!(parse("BDAT 99999999999999999999"), Err(LmtpSyntaxError::Arguments));
        assert_eq!(parse("BDAT 1 FIRST"), Err(LmtpSyntaxError::Arguments));
        assert_eq!(parse("LHLO"), Err(LmtpSyntaxError::Arguments));
        assert_eq!(LmtpSyntaxError::NotSmtp.reply().code, 500);
    }
}
