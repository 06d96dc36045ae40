//! `%{if;VARIABLE;OPERATOR;VALUE;THEN;ELSE}` of Dovecot 2.3, and the filter `if` of 2.4. Only the first operand can
//! be a variable.

use std::cmp::Ordering::{self, Equal, Greater, Less};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Condition {
    test: Test,
    operand: String,
    then: String,
    otherwise: String,
}

/// A comparison holds for the orderings that it lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    Text(&'static [Ordering]),
    Number(&'static [Ordering]),
    Matches,
    DoesNotMatch,
}

const COMPARISONS: [(&str, &str, &[Ordering]); 6] = [
    ("eq", "==", &[Equal]),
    ("ne", "!=", &[Less, Greater]),
    ("lt", "<", &[Less]),
    ("le", "<=", &[Less, Equal]),
    ("gt", ">", &[Greater]),
    ("ge", ">=", &[Greater, Equal]),
];

impl Condition {
    pub(super) fn new(parts: &[&str]) -> Option<Self> {
        let [operator, operand, then, otherwise] = *parts else { return None };
        if parts.iter().any(|part| part.contains(['%', '\\'])) {
            return None;
        }

        let test = match operator {
            "*" => Test::Matches,
            "!*" => Test::DoesNotMatch,
            _ => {
                let is_named = |(word, sign, _): &(&str, &str, _)| [*word, *sign].contains(&operator);
                let (word, _, orderings) = COMPARISONS.into_iter().find(is_named)?;
                if word == operator { Test::Text(orderings) } else { Test::Number(orderings) }
            }
        };
        Some(Self { test, operand: operand.into(), then: then.into(), otherwise: otherwise.into() })
    }

    /// Parses the arguments of the filter. One without quotes is a variable, unless it is a number.
    pub(super) fn of_call(arguments: &str) -> Option<Self> {
        let constants = arguments.split(',').map(str::trim).map(|text| {
            let quoted =
                ['\'', '"'].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
            quoted.or_else(|| text.parse::<i64>().is_ok().then_some(text))
        });
        Self::new(&constants.collect::<Option<Vec<_>>>()?)
    }

    pub(super) fn choose(&self, value: &str) -> &str {
        let holds = match self.test {
            Test::Text(orderings) => orderings.contains(&value.cmp(&self.operand)),
            Test::Number(orderings) => {
                let numbers = value.parse::<i64>().ok().zip(self.operand.parse().ok());
                numbers.is_some_and(|(value, operand)| orderings.contains(&value.cmp(&operand)))
            }
            Test::Matches => model::wildcard::matches(&self.operand, value),
            Test::DoesNotMatch => !model::wildcard::matches(&self.operand, value),
        };
        if holds { &self.then } else { &self.otherwise }
    }
}
