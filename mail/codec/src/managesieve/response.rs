//! Encodes ManageSieve status lines and the data lines that precede them (RFC 5804 §1.3, §4).

use bytes::BytesMut;

/// Maximum length of a quoted string (RFC 5804 §4).
const QUOTED_BYTES_MAX: usize = 1024;

/// A machine-readable response code (RFC 5804 §1.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Code {
    EncryptNeeded,
    Quota,
    QuotaMaxScripts,
    QuotaMaxSize,
    /// The server's final SASL message, before base64 encoding.
    Sasl(Vec<u8>),
    TryLater,
    Active,
    NonExistent,
    AlreadyExists,
    /// Echoes the argument of NOOP.
    Tag(String),
}

/// The result of a command. `Bye` also ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok,
    No,
    Bye,
}

impl Status {
    /// Appends `OK (CODE) "text"`.
    pub fn encode(self, code: Option<&Code>, text: &str, out: &mut BytesMut) {
        let mut line = match self {
            Self::Ok => b"OK".to_vec(),
            Self::No => b"NO".to_vec(),
            Self::Bye => b"BYE".to_vec(),
        };

        if let Some(code) = code {
            line.extend_from_slice(b" (");
            put_code(&mut line, code);
            line.push(b')');
        }
        if !text.is_empty() {
            line.push(b' ');
            put_string(&mut line, text.as_bytes(), "");
        }

        line.extend_from_slice(b"\r\n");
        out.extend_from_slice(&line);
    }
}

fn put_code(line: &mut Vec<u8>, code: &Code) {
    let name = match code {
        Code::EncryptNeeded => "ENCRYPT-NEEDED",
        Code::Quota => "QUOTA",
        Code::QuotaMaxScripts => "QUOTA/MAXSCRIPTS",
        Code::QuotaMaxSize => "QUOTA/MAXSIZE",
        Code::Sasl(_) => "SASL ",
        Code::TryLater => "TRYLATER",
        Code::Active => "ACTIVE",
        Code::NonExistent => "NONEXISTENT",
        Code::AlreadyExists => "ALREADYEXISTS",
        Code::Tag(_) => "TAG ",
    };
    line.extend_from_slice(name.as_bytes());
    match code {
        Code::Sasl(data) => put_string(line, crate::sasl::encode_challenge(data).as_bytes(), ""),
        Code::Tag(tag) => put_string(line, tag.as_bytes(), ""),
        Code::EncryptNeeded
        | Code::Quota
        | Code::QuotaMaxScripts
        | Code::QuotaMaxSize
        | Code::TryLater
        | Code::Active
        | Code::NonExistent
        | Code::AlreadyExists => {}
    }
}

/// Appends `"NAME" "value"`, or the name alone (RFC 5804 §1.7).
pub fn capability(name: &str, value: Option<&str>, out: &mut BytesMut) {
    let mut line = Vec::new();
    put_string(&mut line, name.as_bytes(), "");
    if let Some(value) = value {
        line.push(b' ');
        put_string(&mut line, value.as_bytes(), "");
    }
    line.extend_from_slice(b"\r\n");
    out.extend_from_slice(&line);
}

/// Appends one line of LISTSCRIPTS (RFC 5804 §2.7).
pub fn script_line(name: &str, active: bool, out: &mut BytesMut) {
    let mut line = Vec::new();
    put_string(&mut line, name.as_bytes(), "");
    line.extend_from_slice(if active { b" ACTIVE\r\n" } else { b"\r\n" });
    out.extend_from_slice(&line);
}

/// Appends a SASL challenge as a base64 string (RFC 5804 §2.1).
pub fn challenge(challenge: &[u8], out: &mut BytesMut) {
    bare_string(crate::sasl::encode_challenge(challenge).as_bytes(), out);
}

/// Appends the response to GETSCRIPT (RFC 5804 §2.9). Roundcube reads only a literal.
pub fn script_text(text: &[u8], out: &mut BytesMut) {
    out.extend_from_slice(format!("{{{}}}\r\n", text.len()).as_bytes());
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line that consists of one string.
fn bare_string(text: &[u8], out: &mut BytesMut) {
    let mut line = Vec::new();
    put_string(&mut line, text, "");
    line.extend_from_slice(b"\r\n");
    out.extend_from_slice(&line);
}

/// Writes a quoted string if possible, and a literal otherwise. `plus` follows the literal's length: it is
/// `+` in commands and empty in responses.
pub(super) fn put_string(out: &mut Vec<u8>, text: &[u8], plus: &str) {
    let can_be_quoted = text.len() <= QUOTED_BYTES_MAX
        && std::str::from_utf8(text).is_ok()
        && !text.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'));
    if !can_be_quoted {
        out.extend_from_slice(format!("{{{}{plus}}}\r\n", text.len()).as_bytes());
        return out.extend_from_slice(text);
    }

    out.push(b'"');
    for byte in text {
        if matches!(byte, b'"' | b'\\') {
            out.push(b'\\');
        }
        out.push(*byte);
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn responses_match_the_rfc_examples() {
        let status = |status: Status, code: Option<Code>, text: &str| {
            written(|out| status.encode(code.as_ref(), text, out))
        };
        assert_eq!(status(Status::Ok, None, ""), "OK\r\n");
        assert_eq!(
            status(Status::No, Some(Code::QuotaMaxSize), "Too \"big\""),
            "NO (QUOTA/MAXSIZE) \"Too \\\"big\\\"\"\r\n"
        );
        assert_eq!(status(Status::Bye, Some(Code::TryLater), ""), "BYE (TRYLATER)\r\n");
        assert_eq!(status(Status::Ok, Some(Code::Sasl(b"v=x".to_vec())), ""), "OK (SASL \"dj14\")\r\n");
        assert_eq!(status(Status::Ok, Some(Code::Tag("a".into())), "Done"), "OK (TAG \"a\") \"Done\"\r\n");
        assert_eq!(
            status(Status::No, None, "line 1: x\r\nline 2: y"),
            "NO {20}\r\nline 1: x\r\nline 2: y\r\n"
        );
        assert_eq!(written(|out| script_line("vacation", true, out)), "\"vacation\" ACTIVE\r\n");
        assert_eq!(written(|out| capability("STARTTLS", None, out)), "\"STARTTLS\"\r\n");
        assert_eq!(written(|out| challenge(b"", out)), "\"\"\r\n");
    }
}
