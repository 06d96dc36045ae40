//! `spamtest`, `spamtestplus` and `virustest` (RFC 5235), which read a scanner's result from a header field.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::regexes::{Pattern, RegexUsage};
use crate::run::Run;

/// Where a scanner puts its result.
#[derive(Debug)]
pub struct ScoreSource {
    value: FieldValue,
    kind: ScoreKind,
    max: ScoreMax,
}

#[derive(Debug)]
pub enum ScoreKind {
    Number,
    Length,
    /// The value for each result, starting with result 0.
    Texts(Vec<String>),
}

#[derive(Debug)]
enum ScoreMax {
    Fixed(f64),
    Field(FieldValue),
}

/// A header field, or the first group of a pattern in it.
#[derive(Debug)]
struct FieldValue(String, Option<Pattern>);

impl ScoreSource {
    /// `header` is `NAME` or `NAME: REGEX`. `max` is a number, or has that form too.
    pub fn new(header: &str, kind: ScoreKind, max: &str) -> Result<Self, String> {
        let max = max
            .trim()
            .parse()
            .map(ScoreMax::Fixed)
            .or_else(|_| FieldValue::parse(max).map(ScoreMax::Field))?;
        Ok(Self { value: FieldValue::parse(header)?, kind, max })
    }

    /// The result from 0 (clean) to 1, or `None` if the message was not tested. `top` is the highest result.
    fn ratio(&self, run: &mut Run<'_>, top: f64) -> Result<Option<f64>, SieveError> {
        let Some(value) = self.value.read(run)? else { return Ok(None) };
        let score = match &self.kind {
            ScoreKind::Number => value.parse().ok(),
            ScoreKind::Length => Some(value.len() as f64),
            ScoreKind::Texts(texts) => {
                return Ok(texts
                    .iter()
                    .skip(1)
                    .position(|text| *text == value)
                    .map(|at| at as f64 / (top - 1.0)));
            }
        };
        let max = match &self.max {
            ScoreMax::Fixed(max) => Some(*max),
            ScoreMax::Field(field) => field.read(run)?.and_then(|max| max.parse().ok()),
        };
        Ok(score.zip(max).map(|(score, max)| score / max).filter(|ratio| ratio.is_finite()))
    }
}

impl FieldValue {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, pattern) = text.split_once(':').unwrap_or((text, ""));
        let pattern = Some(pattern.trim()).filter(|pattern| !pattern.is_empty());
        Ok(Self(
            name.trim().to_owned(),
            pattern.map(|pattern| RegexUsage::default().compile(pattern, false)).transpose()?,
        ))
    }

    fn read(&self, run: &mut Run<'_>) -> Result<Option<String>, SieveError> {
        let value = run.field(&self.0)?.first().map(|value| String::from_utf8_lossy(value).trim().to_owned());
        let (Some(text), Some(pattern)) = (&value, &self.1) else { return Ok(value) };
        let found = pattern.find(text, &mut run.steps);
        Ok(run.bounded(found)?.and_then(|groups| groups.into_iter().nth(1)))
    }
}

#[derive(Debug)]
pub(crate) struct ScoreTest {
    is_spam: bool,
    percent: bool,
    matcher: Matcher,
    keys: Keys,
}

pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<ScoreTest, SieveError> {
    let is_spam = a.name == "spamtest";
    let percent = is_spam && a.tag("percent");
    checker.needs(if percent { "spamtestplus" } else { a.name }, &format!("'{}'", a.name), a.line)?;
    let matcher = checker.matcher(a)?;
    Ok(ScoreTest { is_spam, percent, matcher, keys: checker.keys(matcher, a)? })
}

impl ScoreTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let options = run.delivery.options;
        let (source, top) = if self.is_spam { (&options.spam, 10.0) } else { (&options.virus, 5.0) };
        let ratio = source.as_ref().map_or(Ok(None), |source| source.ratio(run, top))?;
        let (least, most) = if self.percent { (0.0, 100.0) } else { (1.0, top) };
        // The small addition keeps an exact result from being rounded down.
        let result =
            ratio.map(|ratio| (least + ratio.clamp(0.0, 1.0) * (most - least) + 0.001).floor().to_string());
        // An untested message has the result 0 and the count 0 (RFC 5235 §3.1).
        let result = result.or_else(|| (!self.matcher.is_count()).then(|| "0".to_owned()));
        run.matches(self.matcher, result.as_slice(), &self.keys)
    }
}
