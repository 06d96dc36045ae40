//! Text log of the events in one simulation run. The same seed always produces the same text.

use std::fmt::Write;

#[derive(Default)]
pub struct History {
    text: String,
}

impl History {
    pub fn note(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _written = writeln!(self.text, "{line}");
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn tail(&self, lines: usize) -> String {
        let all: Vec<_> = self.text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}
