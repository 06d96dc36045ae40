//! An account's Sieve scripts as readers see them, and the syntax of their names.

use std::sync::Arc;

use model::AccountState;
use model::state::ShownScript;

use crate::snapshot::sieve_history::SieveHistory;

/// Maximum name length of a new script: 128 characters of four bytes each (RFC 5804 §1.6).
pub const SCRIPT_NAME_BYTES_MAX: usize = 512;
/// Maximum name length of an existing script. Conflict copies have longer names.
const EXISTING_NAME_BYTES_MAX: usize = 2 * SCRIPT_NAME_BYTES_MAX;

/// A script name that is not empty and has no control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptName(String);

/// Why a string is not a valid script name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptNameError {
    #[error("script name is empty")]
    Empty,
    #[error("script name has a control character")]
    Control,
    #[error("script name is longer than {SCRIPT_NAME_BYTES_MAX} octets")]
    TooLong,
}

impl ScriptName {
    pub fn new(text: &str) -> Result<Self, ScriptNameError> {
        // RFC 5804 §1.6 also forbids the line and paragraph separators.
        let is_control = |letter: char| letter.is_control() || matches!(letter, '\u{2028}' | '\u{2029}');
        match text {
            "" => Err(ScriptNameError::Empty),
            _ if text.len() > EXISTING_NAME_BYTES_MAX => Err(ScriptNameError::TooLong),
            _ if text.chars().any(is_control) => Err(ScriptNameError::Control),
            _ => Ok(Self(text.to_owned())),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A snapshot of an account's scripts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scripts {
    /// Sorted by name, without duplicates.
    pub all: Vec<ShownScript>,
    /// The name activated last. After concurrent changes at two sites, no script may have it. Mail is then
    /// kept, and the user should be notified (conflict table row 38).
    pub activated: Option<String>,
    /// The actions of earlier script runs.
    pub sieve_history: Arc<SieveHistory>,
}

impl Scripts {
    pub(crate) fn of(state: &AccountState) -> Self {
        let mut all = state.scripts();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        // A script with the same name as a conflict copy hides that copy until it is renamed.
        all.dedup_by(|one, before| one.name == before.name);
        let activated = state.active_script().map(str::to_owned);
        Self { all, activated, sieve_history: Arc::new(SieveHistory::of(state)) }
    }

    pub fn get(&self, name: &str) -> Option<&ShownScript> {
        let at = self.all.binary_search_by(|script| script.name.as_str().cmp(name)).ok()?;
        self.all.get(at)
    }

    /// The script that runs at delivery.
    pub fn active(&self) -> Option<&ShownScript> {
        self.all.iter().find(|script| script.active)
    }
}
