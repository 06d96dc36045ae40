//! Converts Dovecot's values, and copies the settings that have a direct equivalent.

use toml::Value;

use crate::Importer;
use crate::output::Put as _;

/// Returns `None` for a value that cannot be translated.
pub(crate) type Convert = fn(&str) -> Option<Value>;

/// Reads a size or a duration as a number.
type Measure = fn(&str) -> Option<u64>;

/// Roost's keys that allow less than Dovecot's settings, each with its least and its greatest value.
const RANGES: [(&str, Measure, &str, &str); 4] = [
    ("limits.message_size", bytes, "1K", "2G"),
    ("limits.imap_line", bytes, "8K", "16M"),
    ("sieve.program_timeout", milliseconds, "100ms", "120s"),
    ("auth.failure_delay", milliseconds, "0s", "15s"),
];

impl Importer {
    /// Replaces each value that would keep the node from starting by the nearest that it accepts.
    pub(crate) fn fit_ranges(&mut self) {
        for (key, measure, least, most) in RANGES {
            let nearest = match self.out.text_at(key).and_then(measure) {
                // In Dovecot, a program's timeout of 0 means none.
                Some(0) if measure(least) != Some(0) => most,
                Some(value) if Some(value) < measure(least) => least,
                Some(value) if Some(value) > measure(most) => most,
                Some(_) | None => continue,
            };
            self.out.put(key, nearest);
            self.note(key, format!("Dovecot's value is out of Roost's range, so it is now {nearest}"));
        }
    }

    /// Each row is Dovecot's key, Roost's key and the conversion. A value that does not convert stays behind.
    pub(crate) fn copy(&mut self, rows: &[(&str, &str, Convert)]) {
        for (from, to, convert) in rows {
            if let Some(value) = self.conf.get(from).and_then(convert) {
                self.conf.remove(from);
                self.out.put(to, value);
            }
        }
    }

    /// Takes `NAME`, `NAME2` and so on, up to the first gap, as Dovecot does.
    pub(crate) fn take_numbered(&mut self, name: &str) -> Vec<(String, String)> {
        let keys = std::iter::once(name.to_owned()).chain((2..).map(|number| format!("{name}{number}")));
        keys.map_while(|key| self.conf.take(&key).map(|value| (key, value))).collect()
    }

    /// Resolves a path that is relative to the configuration.
    pub(crate) fn absolute(&self, path: &str) -> String {
        if path.starts_with(['~', '%']) {
            path.to_owned()
        } else {
            self.directory.join(path).display().to_string()
        }
    }
}

pub(crate) fn text(value: &str) -> Option<Value> {
    (!value.is_empty()).then(|| value.into())
}

pub(crate) fn flag(value: &str) -> Option<Value> {
    ["no", "yes"].iter().position(|word| word.eq_ignore_ascii_case(value)).map(|index| (index == 1).into())
}

pub(crate) fn negated(value: &str) -> Option<Value> {
    Some((!flag(value)?.as_bool()?).into())
}

pub(crate) fn number(value: &str) -> Option<Value> {
    value.parse::<u32>().ok().map(Value::from)
}

/// 0 and `unlimited` have no translation.
pub(crate) fn size(value: &str) -> Option<Value> {
    bytes(value).filter(|bytes| *bytes > 0).map(|_| value.replace(' ', "").into())
}

pub(crate) fn bytes(value: &str) -> Option<u64> {
    let (number, unit) = with_unit(value)?;
    number.checked_mul(1 << (10 * "bkmgt".find(unit.chars().next().unwrap_or('b'))?))
}

pub(crate) fn duration(value: &str) -> Option<Value> {
    let millis = milliseconds(value)?;
    Some(if millis % 1000 == 0 { format!("{}s", millis / 1000) } else { format!("{millis}ms") }.into())
}

/// A period after which mail is removed. One without a unit or in months is not guessed at. To Dovecot, a plain `m`
/// means minutes.
pub(crate) fn mail_period(value: &str) -> Option<Value> {
    let (number, unit) = with_unit(value)?;
    match unit.as_str() {
        _ if number == 0 => duration(value),
        "m" => Some(format!("{number}min").into()),
        unit if unit.is_empty() || unit.starts_with("mo") => None,
        _ => duration(value),
    }
}

pub(crate) fn milliseconds(value: &str) -> Option<u64> {
    let units = [
        ("ms", 1),
        ("milli", 1),
        ("s", 1000),
        ("m", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
        ("w", 604_800_000),
    ];
    let (number, unit) = with_unit(value)?;
    number.checked_mul(if unit.is_empty() {
        1000
    } else {
        units.iter().find(|(name, _)| unit.starts_with(name))?.1
    })
}

fn with_unit(value: &str) -> Option<(u64, String)> {
    let (number, unit) = value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
    Some((number.parse().ok()?, unit.trim().to_ascii_lowercase()))
}

/// Splits at spaces, except inside `%{...}`.
pub(crate) fn words(text: &str) -> Vec<String> {
    let mut is_inside = false;
    let parts = text.split(|c: char| {
        is_inside = c == '{' || (is_inside && c != '}');
        c.is_whitespace() && !is_inside
    });
    parts.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Splits `a=1 b` into pairs. A word without a value means "yes".
pub(crate) fn pairs(text: &str) -> Vec<(String, String)> {
    words(text)
        .iter()
        .map(|word| word.split_once('=').unwrap_or((word, "yes")))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::mail_period;

    #[test]
    fn a_period_that_removes_mail_is_not_guessed_at() {
        for (typed, expected) in [
            ("2 days", Some("172800s")),
            ("0", Some("0s")),
            ("6M", Some("6min")),
            ("6 months", None),
            ("30", None),
        ] {
            assert_eq!(mail_period(typed), expected.map(Into::into), "{typed}");
        }
    }
}
