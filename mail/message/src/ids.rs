//! Message identifiers in `Message-ID`, `In-Reply-To` and `References` (RFC 5322 §3.6.4).

/// Iterates over the identifiers in an unfolded field value. Angle brackets, white space and quotes are
/// removed, so that equivalent spellings compare equal (RFC 5256 §3).
pub fn ids(value: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let mut rest = value;
    std::iter::from_fn(move || {
        loop {
            let open = memchr::memchr(b'<', rest)?;
            let inner = rest.get(open + 1..)?;
            let close = memchr::memchr(b'>', inner)?;
            let (id, after) = inner.split_at_checked(close)?;
            rest = after;

            // In `<a <b@c>`, the identifier starts at the last `<`.
            let id = memchr::memrchr(b'<', id).and_then(|at| id.get(at + 1..)).unwrap_or(id);
            let id: Vec<u8> =
                id.iter().copied().filter(|byte| !byte.is_ascii_whitespace() && *byte != b'"').collect();
            if !id.is_empty() {
                return Some(id);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(value: &[u8]) -> Vec<String> {
        ids(value).map(|id| String::from_utf8(id).unwrap()).collect()
    }

    #[test]
    fn identifiers_are_found_among_other_words() {
        assert_eq!(all(b"<a@b> <c@d>"), ["a@b", "c@d"]);
        assert_eq!(all(b"Your message of today <\"a\"@ b> (x)"), ["a@b"]);
        assert_eq!(all(b"<a <b@c> <> <d"), ["b@c"]);
        assert!(all(b"a@b").is_empty());
    }
}
