//! How values and keys are compared: match types and comparators (RFC 5228 §2.7, RFC 4790 §9).

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::regexes::Pattern;
use crate::relation::Relation;
use crate::steps::{Exhausted, Steps};
use crate::text::Text;
use crate::wildcard;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparator {
    Octet,
    /// Ignores the case of ASCII letters.
    Casemap,
    /// Compares the leading digits as numbers. A string without any is greater than every number (RFC 4790
    /// §9.1.1).
    Numeric,
}

impl Comparator {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "i;octet" => Some(Self::Octet),
            "i;ascii-casemap" => Some(Self::Casemap),
            "i;ascii-numeric" => Some(Self::Numeric),
            _ => None,
        }
    }

    pub(crate) fn compare(self, a: &str, b: &str) -> Ordering {
        match self {
            Self::Octet => a.cmp(b),
            Self::Casemap => a
                .bytes()
                .map(|byte| byte.to_ascii_lowercase())
                .cmp(b.bytes().map(|byte| byte.to_ascii_lowercase())),
            Self::Numeric => match (digits(a), digits(b)) {
                (Some(a), Some(b)) => a.len().cmp(&b.len()).then(a.cmp(b)),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => Ordering::Equal,
            },
        }
    }

    /// Folds case if the comparator ignores it, so that strings can be compared octet by octet.
    fn folded(self, text: &str) -> Cow<'_, str> {
        match self {
            Self::Casemap if text.bytes().any(|byte| byte.is_ascii_uppercase()) => {
                Cow::Owned(text.to_ascii_lowercase())
            }
            Self::Casemap | Self::Octet | Self::Numeric => Cow::Borrowed(text),
        }
    }
}

/// The digits at the start, without leading zeros.
fn digits(text: &str) -> Option<&str> {
    let len = text.bytes().take_while(u8::is_ascii_digit).count();
    let digits = text.get(..len).filter(|digits| !digits.is_empty())?;
    Some(digits.trim_start_matches('0'))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MatchType {
    Is,
    Contains,
    Matches,
    Regex,
    Value(Relation),
    Count(Relation),
}

/// The match type and comparator of a test.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matcher {
    pub(crate) kind: MatchType,
    pub(crate) comparator: Comparator,
}

/// The key list of a test.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) texts: Vec<Text>,
    /// For `:regex`, the compiled pattern of each key in `texts`, or `None` if the key contains variables.
    pub(crate) patterns: Vec<Option<Pattern>>,
}

/// The match variables: the whole match, then the text of each wildcard or group.
pub(crate) type MatchCaptures = Vec<String>;

impl Matcher {
    pub(crate) fn is_count(self) -> bool {
        matches!(self.kind, MatchType::Count(_))
    }

    pub(crate) fn ignores_case(self) -> bool {
        self.comparator == Comparator::Casemap
    }

    /// Returns the captures of the first match. For each value, the keys are tried in order.
    pub(crate) fn find(
        self,
        values: &[String],
        keys: &[String],
        compiled: &[Option<Pattern>],
        steps: &mut Steps,
    ) -> Result<Option<MatchCaptures>, Exhausted> {
        match self.kind {
            MatchType::Is => {
                self.any(values, keys, steps, |value, key| self.comparator.compare(value, key).is_eq())
            }
            MatchType::Value(relation) => self
                .any(values, keys, steps, |value, key| relation.holds(self.comparator.compare(value, key))),
            MatchType::Count(relation) => {
                let count = [values.len().to_string()];
                self.any(&count, keys, steps, |count, key| {
                    relation.holds(self.comparator.compare(count, key))
                })
            }
            MatchType::Contains => self.contains(values, keys, steps),
            MatchType::Matches => {
                let patterns: Vec<_> =
                    keys.iter().map(|key| wildcard::Pattern::new(key, self.ignores_case())).collect();
                first(values, &patterns, |value, pattern| pattern.find(value, steps))
            }
            MatchType::Regex => {
                let compiled = |at: usize| compiled.get(at)?.as_ref();
                let mut fresh = Vec::new();
                for (at, key) in keys.iter().enumerate() {
                    fresh.push(match compiled(at) {
                        Some(_) => None,
                        None => Pattern::at_run_time(key, self.ignores_case(), steps)?,
                    });
                }

                let patterns: Vec<_> = fresh
                    .iter()
                    .enumerate()
                    .filter_map(|(at, fresh)| fresh.as_ref().or(compiled(at)))
                    .collect();
                first(values, &patterns, |value, pattern| pattern.find(value, steps))
            }
        }
    }

    fn any(
        self,
        values: &[String],
        keys: &[String],
        steps: &mut Steps,
        holds: impl Fn(&str, &str) -> bool,
    ) -> Result<Option<MatchCaptures>, Exhausted> {
        first(values, keys, |value, key| {
            steps.charge_scan(value.len().min(key.len()))?;
            Ok(holds(value, key).then(MatchCaptures::new))
        })
    }

    fn contains(
        self,
        values: &[String],
        keys: &[String],
        steps: &mut Steps,
    ) -> Result<Option<MatchCaptures>, Exhausted> {
        let keys: Vec<_> = keys.iter().map(|key| self.comparator.folded(key)).collect();
        for value in values {
            steps.charge_scan(value.len())?;
            let value = self.comparator.folded(value);
            for key in &keys {
                steps.charge_scan(value.len() + key.len())?;
                if memchr::memmem::find(value.as_bytes(), key.as_bytes()).is_some() {
                    return Ok(Some(MatchCaptures::new()));
                }
            }
        }
        Ok(None)
    }
}

/// Tries each value against each key and returns the first match.
fn first<K>(
    values: &[String],
    keys: &[K],
    mut find: impl FnMut(&str, &K) -> Result<Option<MatchCaptures>, Exhausted>,
) -> Result<Option<MatchCaptures>, Exhausted> {
    for value in values {
        for key in keys {
            if let Some(found) = find(value, key)? {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_as_rfc_4790_says() {
        let compare = |a, b| Comparator::Numeric.compare(a, b);
        assert_eq!(compare("010", "10x"), Ordering::Equal);
        assert_eq!(compare("9", "10"), Ordering::Less);
        assert_eq!(compare("x", "99999999999999999999999999"), Ordering::Greater);
        assert_eq!(compare("x", ""), Ordering::Equal);
        assert_eq!(compare("0", "00"), Ordering::Equal);
    }
}
