//! Merges the streamed JSON output of the steps of a multi-user command into one value.

use serde_json::{Value, json};

use crate::admin::{AdminError, wire};

/// Strips the outer brackets from each step's value and encloses all entries in one pair.
pub(crate) struct JsonMerger {
    open: char,
    close: char,
    /// True once the merged value's opening bracket has been written.
    started: bool,
    /// True once the current step's opening bracket has been read. `entered` is set once content after it has
    /// been written.
    opened: bool,
    entered: bool,
    /// Trailing bytes, held back because they may be the step's closing bracket.
    held: Vec<u8>,
}

impl JsonMerger {
    pub(crate) fn new(open: char, close: char) -> Self {
        Self { open, close, started: false, opened: false, entered: false, held: Vec::new() }
    }

    /// Consumes a chunk of the current step's output and returns the bytes to print.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.held.extend_from_slice(bytes);
        if !self.opened {
            let Some(at) = self.held.iter().position(|byte| !byte.is_ascii_whitespace()) else {
                return Vec::new();
            };
            self.held.drain(..=at);
            self.opened = true;
        }

        let Some(last) = self.held.iter().rposition(|byte| !byte.is_ascii_whitespace()) else {
            return Vec::new();
        };
        let ready: Vec<u8> = self.held.drain(..last).collect();
        if ready.iter().all(u8::is_ascii_whitespace) && !self.entered {
            return Vec::new();
        }

        let mut text = Vec::new();
        if !std::mem::replace(&mut self.entered, true) {
            text = self.next_separator().into_bytes();
        }
        text.extend_from_slice(&ready);
        text
    }

    /// Ends the current step and discards its closing bracket.
    pub(crate) fn end_step(&mut self) {
        self.opened = false;
        self.entered = false;
        self.held.clear();
    }

    /// Returns the text that adds one entry, for a step that runs on this node.
    pub(crate) fn entry(&mut self, entry: &str) -> String {
        format!("{}\n{entry}", self.next_separator())
    }

    /// Returns the entry for a user whose step failed, or `None` if the merged value is an array.
    pub(crate) fn error_entry(&mut self, user: &str, error: &AdminError) -> Option<String> {
        if self.open != '{' {
            return None;
        }
        Some(self.entry(&object_entry(user, &wire::error_value(error))))
    }

    fn next_separator(&mut self) -> String {
        if std::mem::replace(&mut self.started, true) { ",".to_owned() } else { self.open.to_string() }
    }

    pub(crate) fn end(&mut self) -> String {
        if self.started {
            return format!("\n{}\n", self.close);
        }
        format!("{}{}\n", self.next_separator(), self.close)
    }
}

/// Formats an entry of a pretty-printed object.
pub(crate) fn object_entry(key: &str, value: &Value) -> String {
    format!("  {}: {value:#}", json!(key)).replace('\n', "\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(open: char, close: char, turns: &[&str], step: usize) -> Value {
        let mut pieces = JsonMerger::new(open, close);
        let mut text = Vec::new();
        for turn in turns {
            for piece in turn.as_bytes().chunks(step) {
                text.extend(pieces.push(piece));
            }
            pieces.end_step();
        }
        text.extend(pieces.end().into_bytes());
        serde_json::from_slice(&text)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&text)))
    }

    #[test]
    fn steps_merge_into_one_value_for_any_chunk_size() {
        for step in [1, 2, 3, 1000] {
            let lists = ["[\n  {\"a\": [1]},\n  {}\n]\n", "[]\n", "[]", "[2, []]\n"];
            assert_eq!(joined('[', ']', &lists, step), json!([{"a": [1]}, {}, 2, []]));
            let maps = ["{}\n", "{\n  \"ada\": { \"x\": {} }\n}\n", "{\"bob\":{}}"];
            assert_eq!(joined('{', '}', &maps, step), json!({"ada": {"x": {}}, "bob": {}}));
            assert_eq!(joined('[', ']', &[], step), json!([]));
            assert_eq!(joined('{', '}', &["{ }"], step), json!({}));
        }
    }

    #[test]
    fn a_failed_step_becomes_an_error_entry() {
        let mut pieces = JsonMerger::new('{', '}');
        let mut text = pieces.error_entry("ada", &AdminError::try_again("gone")).unwrap();
        text.push_str(&String::from_utf8(pieces.push(b"{\"bob\": 1}\n")).unwrap());
        pieces.end_step();
        text.push_str(&pieces.end());
        let value: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(value, json!({"ada": {"error": "gone", "exit": 75}, "bob": 1}));
        assert!(JsonMerger::new('[', ']').error_entry("ada", &AdminError::usage("x")).is_none());
    }
}
