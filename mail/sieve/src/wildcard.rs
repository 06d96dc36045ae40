//! Wildcard matching for `:matches`. `*` matches any text and `?` one character (RFC 5228 §2.7.1). `*` is
//! non-greedy (RFC 5229 §3.2).

use crate::matching::MatchCaptures;
use crate::steps::{Exhausted, Steps};

/// Maximum number of wildcards captured as match variables.
const CAPTURES_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    Octet(u8),
    One,
    Many,
}

pub(crate) struct Pattern {
    elements: Vec<Element>,
    ignore_case: bool,
}

impl Pattern {
    /// Parses a pattern. `\*`, `\?` and `\\` match the escaped character.
    pub(crate) fn new(key: &str, ignore_case: bool) -> Self {
        let mut bytes = key.bytes();
        let mut elements = Vec::with_capacity(key.len());
        while let Some(byte) = bytes.next() {
            elements.push(match byte {
                b'*' => Element::Many,
                b'?' => Element::One,
                b'\\' => Element::Octet(bytes.next().unwrap_or(b'\\')),
                _ => Element::Octet(byte),
            });
        }
        Self { elements, ignore_case }
    }

    pub(crate) fn find(&self, value: &str, steps: &mut Steps) -> Result<Option<MatchCaptures>, Exhausted> {
        steps.charge_scan(self.elements.len())?;
        let Some(spans) = self.spans(value.as_bytes(), steps)? else { return Ok(None) };
        let parts =
            spans.iter().take(CAPTURES_MAX).map(|&(start, end)| value.get(start..end).unwrap_or_default());
        Ok(Some(std::iter::once(value).chain(parts).map(str::to_owned).collect()))
    }

    /// Returns the range that each wildcard matches. Only the latest `*` backtracks, because earlier ones
    /// already have their shortest match.
    fn spans(&self, value: &[u8], steps: &mut Steps) -> Result<Option<Vec<(usize, usize)>>, Exhausted> {
        let mut spans = Vec::new();
        let mut element = 0;
        let mut at = 0;
        // Backtracking state: the element after the latest `*`, and the number of spans up to and including
        // it.
        let mut last: Option<(usize, usize)> = None;

        loop {
            steps.take(1)?;
            let byte = value.get(at).copied();
            match (self.elements.get(element).copied(), byte) {
                (None, None) => return Ok(Some(spans)),
                (Some(Element::Many), _) => {
                    spans.push((at, at));
                    element += 1;
                    last = Some((element, spans.len()));
                    continue;
                }
                (Some(Element::One), Some(_)) => {
                    let end = after_character(value, at);
                    spans.push((at, end));
                    element += 1;
                    at = end;
                    continue;
                }
                (Some(Element::Octet(wanted)), Some(byte)) if self.is_same(wanted, byte) => {
                    element += 1;
                    at += 1;
                    continue;
                }
                (Some(Element::One | Element::Octet(_)), _) | (None, Some(_)) => {}
            }

            let Some((after, count)) = last else { return Ok(None) };
            spans.truncate(count);
            let Some(span) = spans.last_mut().filter(|span| span.1 < value.len()) else { return Ok(None) };
            span.1 = after_character(value, span.1);
            element = after;
            at = span.1;
        }
    }

    fn is_same(&self, a: u8, b: u8) -> bool {
        a == b || (self.ignore_case && a.eq_ignore_ascii_case(&b))
    }
}

/// Where the character that begins at `at` ends.
fn after_character(value: &[u8], at: usize) -> usize {
    let more =
        value.get(at + 1..).unwrap_or_default().iter().take_while(|&&byte| byte & 0xc0 == 0x80).count();
    at + 1 + more
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(pattern: &str, value: &str) -> Option<MatchCaptures> {
        Pattern::new(pattern, true).find(value, &mut Steps::new()).unwrap()
    }

    #[test]
    fn wildcards_are_non_greedy() {
        assert_eq!(find("*[*] *", "x [acme] y [z] w").unwrap()[1..], ["x ", "acme", "y [z] w"]);
        assert_eq!(find("?*", "üx").unwrap()[1..], ["ü", "x"]);
        assert_eq!(find("*a", "aab a").unwrap()[1..], ["aab "]);
        assert_eq!(find("*B?", "abcabd").unwrap()[1..], ["abca", "d"]);
    }

    #[test]
    fn escaped_wildcards_are_literal() {
        assert!(find(r"\*\?\\", r"*?\").is_some());
        assert!(find(r"\*", "x").is_none());
        assert!(find("", "").is_some());
        assert!(find("", "x").is_none());
        assert!(find("a?", "a").is_none());
    }

    #[test]
    fn excessive_backtracking_exhausts_the_budget() {
        let pattern = Pattern::new(&("*".to_owned() + &"a".repeat(60_000) + "b"), false);
        assert_eq!(pattern.find(&"a".repeat(200_000), &mut Steps::new()), Err(Exhausted));
    }
}
