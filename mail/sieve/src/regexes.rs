//! The `regex` extension (draft-ietf-sieve-regex): POSIX extended regular expressions, matched in linear
//! time.
//!
//! A constant pattern is compiled once and stored with its script. A pattern with variables is compiled at
//! each use. The costs of compiling and searching are estimated in advance from the pattern's text.

use regex_automata::Input;
use regex_automata::meta::Regex;
use regex_automata::util::syntax;

use crate::matching::MatchCaptures;
use crate::posix::TranslatedRegex;
use crate::steps::{Exhausted, Steps};
use crate::text::cut;

/// Maximum length of a pattern.
const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Maximum number of positions (characters and classes) in a pattern, after expanding repetitions.
const POSITIONS_MAX: usize = 100_000;
/// Maximum size of a compiled automaton. Each pattern has two.
const AUTOMATON_BYTES_MAX: usize = 8 << 20;

/// Maximum number of constant patterns in a script.
const REGEXES_MAX: usize = 4000;
/// Maximum memory for all constant patterns in a script.
const REGEXES_BYTES_MAX: usize = 64 << 20;
/// Step budget for compiling a script's constant patterns. It equals the budget of a run.
const REGEXES_STEPS_MAX: usize = 50_000_000;

/// Fixed cost of compiling a pattern, in addition to its positions and ranges.
const COMPILE_STEPS: usize = 1000;
/// Cost of compiling one position.
const STEPS_PER_POSITION: usize = 250;
/// Number of range characters that are case-folded in one step.
const CHARACTERS_PER_STEP: usize = 4;
/// Number of positions that a search processes in one step.
const POSITIONS_PER_STEP: usize = 16;
/// Approximate memory of a compiled pattern that the library does not report.
const OVERHEAD_BYTES: usize = 4 << 10;
/// Maximum number of capture groups kept.
const CAPTURES_MAX: usize = 100;

/// The resources used so far by a script's constant patterns.
#[derive(Default)]
pub(crate) struct RegexUsage {
    count: usize,
    /// Memory used by the compiled patterns.
    pub(crate) bytes: usize,
    steps: usize,
}

impl RegexUsage {
    /// Compiles a pattern and charges it against the script's limits.
    pub(crate) fn compile(&mut self, key: &str, ignore_case: bool) -> Result<Pattern, String> {
        self.count += 1;
        if self.count > REGEXES_MAX {
            return Err(format!("a script is limited to {REGEXES_MAX} regular expressions"));
        }

        let source = source(key)?;
        self.steps += compile_steps(&source);
        if self.steps <= REGEXES_STEPS_MAX && self.bytes <= REGEXES_BYTES_MAX {
            let pattern = Pattern::build(key, &source, ignore_case)?;
            self.bytes += OVERHEAD_BYTES + pattern.regex.memory_usage();
            if self.bytes <= REGEXES_BYTES_MAX {
                return Ok(pattern);
            }
        }
        Err(format!("with \"{}\" the regular expressions of this script are too large", cut(key, 40)))
    }
}

/// A compiled regular expression.
#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    positions: usize,
}

impl Pattern {
    /// Compiles a key that was made from variables. `None` if it is invalid or too large; it then matches nothing.
    pub(crate) fn at_run_time(
        key: &str,
        ignore_case: bool,
        steps: &mut Steps,
    ) -> Result<Option<Self>, Exhausted> {
        let Ok(source) = source(key) else { return Ok(None) };
        steps.take(compile_steps(&source))?;
        Ok(Self::build(key, &source, ignore_case).ok())
    }

    fn build(key: &str, source: &TranslatedRegex, ignore_case: bool) -> Result<Self, String> {
        // `.` matches newlines and `^` only the start of the value, as in regcomp(3) without REG_NEWLINE.
        let syntax = syntax::Config::new().case_insensitive(ignore_case).dot_matches_new_line(true);
        // The full DFA and the one-pass DFA are not worth their memory.
        let config = Regex::config().nfa_size_limit(Some(AUTOMATON_BYTES_MAX)).dfa(false).onepass(false);
        match Regex::builder().syntax(syntax).configure(config).build(&source.text) {
            Ok(regex) => Ok(Self { regex, positions: source.positions }),
            Err(error) => Err(error.syntax_error().map_or_else(
                || too_large(key),
                |error| {
                    invalid(
                        key,
                        error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: "),
                    )
                },
            )),
        }
    }

    pub(crate) fn find(&self, value: &str, steps: &mut Steps) -> Result<Option<MatchCaptures>, Exhausted> {
        steps.take((1 + value.len()) * (1 + self.positions / POSITIONS_PER_STEP))?;

        // The search has its own scratch space. The library's pool would keep megabytes with each pattern.
        let mut scratch = self.regex.create_cache();
        let mut groups = self.regex.create_captures();
        self.regex.search_captures_with(&mut scratch, &Input::new(value), &mut groups);
        if !groups.is_match() {
            return Ok(None);
        }

        let mut found = MatchCaptures::new();
        for group in groups.iter().take(CAPTURES_MAX) {
            let text = group.and_then(|group| value.get(group.range())).unwrap_or_default();
            // Groups can nest, so each one may copy the whole value.
            steps.charge_memory(text.len())?;
            found.push(text.to_owned());
        }
        Ok(Some(found))
    }
}

/// Translates a pattern and checks the per-pattern limits.
fn source(key: &str) -> Result<TranslatedRegex, String> {
    if key.len() > PATTERN_BYTES_MAX {
        let start = cut(key, 40);
        return Err(format!(
            "the regular expression \"{start}...\" is longer than {PATTERN_BYTES_MAX} octets; write several"
        ));
    }
    let source = TranslatedRegex::read(key).map_err(|reason| invalid(key, reason))?;
    if source.positions > POSITIONS_MAX { Err(too_large(key)) } else { Ok(source) }
}

fn compile_steps(source: &TranslatedRegex) -> usize {
    COMPILE_STEPS + STEPS_PER_POSITION * source.positions + source.characters / CHARACTERS_PER_STEP
}

fn invalid(key: &str, reason: &str) -> String {
    format!("\"{}\" is no regular expression: {reason}", cut(key, 200))
}

fn too_large(key: &str) -> String {
    format!("the regular expression \"{}\" is too large", cut(key, 200))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(key: &str) -> Pattern {
        RegexUsage::default().compile(key, true).unwrap()
    }

    fn find_in(key: &str, value: &str) -> Option<MatchCaptures> {
        pattern(key).find(value, &mut Steps::new()).unwrap()
    }

    #[test]
    fn patterns_use_posix_syntax() {
        assert_eq!(find_in("^(re|fwd): (.*)$", "Re: x").unwrap(), ["Re: x", "Re", "x"]);
        assert!(find_in(r"^[]\[&&a]+$", r"]\[&a").is_some());
        assert!(find_in("[^[:alpha:]_-]", "abc_-").is_none());
        assert!(find_in(r"\[x\]\.", "[x].").is_some());
    }

    #[test]
    fn patterns_that_glibc_accepts_match_as_they_do_there() {
        for (key, value, expected) in [
            ("xo{,3}", "xoooo", "xooo"),
            ("xo{,}", "xoo", "xoo"),
            ("1) (a)", "1) a", "1) a"),
            ("a}]", "a}]", "a}]"),
            ("xo+?", "xoo", "xoo"),
            ("xo+?y", "xy", "xy"),
            ("xo**", "xoo", "xoo"),
            (r"\<b\w*\>", "ab bc_1-", "bc_1"),
            (r"\bb\S*\s\W", "ab bü ü", "bü ü"),
            (r"\`a.\'", "ab", "ab"),
            (r"\ü\-\@\ \_\P", "ü-@ _P", "ü-@ _P"),
            ("[[.-.][=a=]<]+", "x-a<", "-a<"),
            ("[+--]+[--/]", "a,-.", ",-."),
            (r"[\w-]+", r"a\w-", r"\w-"),
            ("()a||b", "x", ""),
        ] {
            assert_eq!(find_in(key, value).unwrap()[0], expected, "{key}");
        }
    }

    fn compile_error_of(key: &str) -> String {
        RegexUsage::default().compile(key, true).unwrap_err()
    }

    #[test]
    fn invalid_patterns_report_the_reason() {
        assert!(compile_error_of("(").contains("unclosed group"));
        assert!(compile_error_of("(?i)a").contains("'?' cannot follow '('"));
        assert!(compile_error_of("[]").contains("has no ']'"));
        assert!(compile_error_of("a{").contains("has no '}'"));
        assert!(compile_error_of(r"(a)\1").contains("back references"));
        assert!(compile_error_of(r"(((\w{1,100}){100}){100})").contains("too large"));
        assert!(compile_error_of(".{90000}").contains("too large"));
        assert!(compile_error_of(&"a".repeat(PATTERN_BYTES_MAX + 1)).contains("longer than 65536 octets"));
    }

    #[test]
    fn the_patterns_of_a_script_share_limits() {
        let last = |mut total: RegexUsage| {
            total.compile("a", true).unwrap();
            total.compile("a", true).unwrap_err()
        };
        assert!(
            last(RegexUsage { count: REGEXES_MAX - 1, ..RegexUsage::default() })
                .contains("4000 regular expressions")
        );
        let mut one = RegexUsage::default();
        one.compile("a", true).unwrap();
        assert!(
            last(RegexUsage { bytes: REGEXES_BYTES_MAX - one.bytes, ..RegexUsage::default() })
                .contains("too large")
        );
        assert!(
            last(RegexUsage { steps: REGEXES_STEPS_MAX - one.steps, ..RegexUsage::default() })
                .contains("too large")
        );
        // This range covers all of Unicode, and each character must be case-folded.
        assert!(compile_steps(&source("[\u{1}-\u{10ffff}]").unwrap()) > REGEXES_STEPS_MAX / 200);
    }

    #[test]
    fn search_cost_grows_with_repetitions() {
        let ends = |key: &str| pattern(key).find(&"b".repeat(1_000_000), &mut Steps::new()).is_ok();
        assert!(ends("a{100}"));
        assert!(!ends("a{1000}"));
    }

    #[test]
    fn each_nested_capture_is_charged() {
        let pattern = pattern(&("(".repeat(90) + ".*" + &")".repeat(90)));
        let found = |steps_left: usize| {
            let mut steps = Steps::new();
            steps.take(50_000_000 - steps_left).unwrap();
            pattern.find(&"a".repeat(10_000), &mut steps).map(|found| found.unwrap().len())
        };
        assert_eq!(found(1_000_000), Ok(91));
        assert_eq!(found(200_000), Err(Exhausted));
    }
}
