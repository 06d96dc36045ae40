//! MAIL and RCPT on their way to an MTA, which decides what an address is.
//!
//! Invariant: the MTA finds one command in the line, and no parameter but those that are passed on here. In particular,
//! it finds no `AUTH=`, which would name the user.

/// Postfix reads 2,048 bytes of a line. Another MTA could take the rest for a further command.
const COMMAND_BYTES_MAX: usize = 2000;

/// A MAIL or RCPT command, in the client's own encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvelopeCommand {
    verb: &'static str,
    /// Without the angle brackets.
    address: Vec<u8>,
    parameters: Vec<Vec<u8>>,
    /// The client's estimate of the message's size (RFC 1870).
    pub size: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvelopeError {
    TooLong,
    Syntax,
    Parameter,
}

impl EnvelopeError {
    pub fn reply(self) -> &'static str {
        match self {
            Self::TooLong => "501 5.5.2 The line is too long",
            Self::Syntax => "501 5.5.4 Missing or malformed argument",
            Self::Parameter => "555 5.5.4 Parameter not known",
        }
    }
}

impl EnvelopeCommand {
    /// `arguments` follow the verb.
    pub fn mail(arguments: &[u8]) -> Result<Self, EnvelopeError> {
        let (mut command, parameters) = Self::split("MAIL FROM:", "FROM:", arguments)?;
        for parameter in parameters {
            match name_of(parameter).as_slice() {
                b"BODY" | b"SMTPUTF8" | b"RET" | b"ENVID" => command.parameters.push(parameter.to_vec()),
                b"SIZE" => command.size = Some(number_in(parameter).ok_or(EnvelopeError::Syntax)?),
                b"AUTH" => {}
                _ => return Err(EnvelopeError::Parameter),
            }
        }
        Ok(command)
    }

    /// `arguments` follow the verb.
    pub fn recipient(arguments: &[u8]) -> Result<Self, EnvelopeError> {
        let (mut command, parameters) = Self::split("RCPT TO:", "TO:", arguments)?;
        for parameter in parameters {
            match name_of(parameter).as_slice() {
                b"NOTIFY" | b"ORCPT" => command.parameters.push(parameter.to_vec()),
                _ => return Err(EnvelopeError::Parameter),
            }
        }
        Ok(command)
    }

    /// Returns the command without parameters, and the words after the address.
    fn split<'a>(
        verb: &'static str,
        keyword: &str,
        arguments: &'a [u8],
    ) -> Result<(Self, impl Iterator<Item = &'a [u8]>), EnvelopeError> {
        if arguments.len() > COMMAND_BYTES_MAX {
            return Err(EnvelopeError::TooLong);
        }
        let (given, rest) =
            arguments.trim_ascii().split_at_checked(keyword.len()).ok_or(EnvelopeError::Syntax)?;
        if !given.eq_ignore_ascii_case(keyword.as_bytes()) || rest.iter().any(u8::is_ascii_control) {
            return Err(EnvelopeError::Syntax);
        }

        let rest = rest.trim_ascii_start();
        let (path, rest) = rest.split_at(path_length(rest).ok_or(EnvelopeError::Syntax)?);
        // Devices leave the angle brackets out.
        let address = path.strip_prefix(b"<").and_then(|path| path.strip_suffix(b">")).unwrap_or(path);

        // MTAs differ on where a path with spaces ends.
        if path.is_empty() || address.iter().skip_while(|byte| **byte != b' ').any(|byte| *byte == b'=') {
            return Err(EnvelopeError::Syntax);
        }
        Ok((Self { verb, address: address.to_vec(), parameters: Vec::new(), size: None }, words(rest)))
    }

    pub fn address(&self) -> String {
        String::from_utf8_lossy(&self.address).into_owned()
    }

    /// The line for the MTA, without its end.
    pub fn encode(&self) -> Vec<u8> {
        let mut line = [self.verb.as_bytes(), b"<", &self.address, b">"].concat();
        let size = self.size.map(|size| format!("SIZE={size}").into_bytes());
        for parameter in size.iter().chain(&self.parameters) {
            line.push(b' ');
            line.extend(parameter);
        }
        line
    }
}

/// A path ends at the first space outside quotes and angle brackets. `None` if those are not closed.
fn path_length(text: &[u8]) -> Option<usize> {
    let mut depth = 0_usize;
    let mut is_quoted = false;
    let mut bytes = text.iter().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()?),
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'<' => depth += 1,
            b'>' => depth = depth.checked_sub(1)?,
            b' ' if depth == 0 => return Some(index),
            _ => {}
        }
    }
    (depth == 0 && !is_quoted).then_some(text.len())
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

fn name_of(parameter: &[u8]) -> Vec<u8> {
    parameter.iter().take_while(|byte| **byte != b'=').map(u8::to_ascii_uppercase).collect()
}

fn number_in(parameter: &[u8]) -> Option<u64> {
    std::str::from_utf8(parameter).ok()?.split_once('=')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail(arguments: &str) -> Result<String, EnvelopeError> {
        EnvelopeCommand::mail(arguments.as_bytes()).map(|mail| String::from_utf8(mail.encode()).unwrap())
    }

    #[test]
    fn the_mta_gets_any_address_in_angle_brackets() {
        let long = format!("<{}@example.org>", "a".repeat(300));
        for (given, passed) in [
            ("<>", "<>"),
            (" ada@example.org", "<ada@example.org>"),
            ("ada@example.org  size=7 AUTH=<> BODY=8BITMIME ", "<ada@example.org> SIZE=7 BODY=8BITMIME"),
            ("<SRS0=x=y@example.org> RET=HDRS", "<SRS0=x=y@example.org> RET=HDRS"),
            ("<Scanner <scan@example.org>>", "<Scanner <scan@example.org>>"),
            (r#"<"a> b"@example.org>"#, r#"<"a> b"@example.org>"#),
            (&long, &long),
        ] {
            assert_eq!(mail(&format!("from:{given}")), Ok(format!("MAIL FROM:{passed}")));
        }
        assert_eq!(EnvelopeCommand::recipient(b"TO:m\xfcller@x").unwrap().encode(), b"RCPT TO:<m\xfcller@x>");
    }

    #[test]
    fn an_address_hides_no_parameter_and_no_command() {
        for given in [
            "",
            "<a",
            "a>",
            "<a AUTH=<root>>",
            "< AUTH=root>",
            r#"<"a> AUTH=<root> "x>"#,
            "<a\rXCLIENT>",
            "<a> SIZE=x",
        ] {
            assert_eq!(mail(&format!("FROM:{given}")), Err(EnvelopeError::Syntax), "{given}");
        }
        assert_eq!(mail("FROM:<a> X=1"), Err(EnvelopeError::Parameter));
        assert_eq!(mail(&format!("FROM:<{}>", "a".repeat(3000))), Err(EnvelopeError::TooLong));
    }
}
