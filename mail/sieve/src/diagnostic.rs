//! Script errors, worded for the script's author.

use std::fmt;

/// Maximum number of errors reported for one script.
pub(crate) const ERRORS_MAX: usize = 20;

/// A compile-time or run-time error in a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SieveError {
    /// The line number, starting at 1.
    pub line: u32,
    /// A description of the error and how to fix it.
    pub text: String,
}

impl SieveError {
    pub(crate) fn new(line: u32, text: impl Into<String>) -> Self {
        Self { line, text: text.into() }
    }
}

impl fmt::Display for SieveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.text)
    }
}

/// One or more compile errors, sorted by line number. `Display` prints each on its own line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct SieveErrors(Vec<SieveError>);

impl SieveErrors {
    /// Sorts and truncates the errors. Returns `None` if there are none.
    pub(crate) fn of(mut found: Vec<SieveError>) -> Option<Self> {
        found.sort_by_key(|error| error.line);
        found.truncate(ERRORS_MAX);
        (!found.is_empty()).then_some(Self(found))
    }

    pub fn iter(&self) -> impl Iterator<Item = &SieveError> {
        self.0.iter()
    }
}

impl From<SieveError> for SieveErrors {
    fn from(error: SieveError) -> Self {
        Self(vec![error])
    }
}

impl fmt::Display for SieveErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            let between = if index == 0 { "" } else { "\r\n" };
            write!(f, "{between}{error}")?;
        }
        Ok(())
    }
}
