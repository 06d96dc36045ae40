//! The encoding of text in SMTP's parameters (RFC 3461 §4).

pub fn encode(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b'!'..=b'~' if byte != b'+' && byte != b'=' => char::from(byte).to_string(),
        _ => format!("+{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

pub fn decode(text: &str) -> Option<String> {
    let mut pieces = text.split('+');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_users_name_cannot_add_an_attribute_or_a_command() {
        let [text, encoded] = ["a+b ADDR=x\r\nü@y", "a+2Bb+20ADDR+3Dx+0D+0A+C3+BC@y"];
        assert_eq!(super::encode(text), encoded);
        assert_eq!(super::decode(encoded).unwrap(), text);
    }
}
