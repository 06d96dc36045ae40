//! Changes to an account's Sieve scripts (RFC 5804), with their limits and errors.

use std::sync::Arc;

use model::state::ShownScript;

use super::Refused;
use crate::snapshot::scripts::{SCRIPT_NAME_BYTES_MAX, ScriptName, ScriptNameError, Scripts};

/// Maximum size of one script, matching the limit of `sieve`.
pub const SCRIPT_BYTES_MAX: usize = 2 << 20;
/// Maximum total size of an account's scripts. They are held in memory and written to every checkpoint.
pub const SCRIPTS_BYTES_MAX: usize = 8 << 20;
/// Maximum scripts of one account, including conflict copies.
pub const SCRIPTS_MAX: usize = 64;

/// A change to an account's scripts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EditScript {
    /// Creates or replaces a script. The caller must validate the text.
    Put {
        name: ScriptName,
        text: Arc<[u8]>,
    },
    Delete {
        name: ScriptName,
    },
    /// An active script stays active (RFC 5804 §2.11.1).
    Rename {
        from: ScriptName,
        to: ScriptName,
    },
    /// Makes this the only active script. `None` deactivates all scripts.
    Activate {
        name: Option<ScriptName>,
    },
}

/// Why a script change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptRefused {
    #[error("there is no such script")]
    Missing,
    #[error("a script of that name exists already")]
    Exists,
    #[error("the active script cannot be deleted")]
    Active,
    #[error("script is longer than {SCRIPT_BYTES_MAX} octets")]
    TooLarge,
    #[error("account has {SCRIPTS_MAX} scripts already")]
    TooMany,
    #[error("the account's scripts would have more than {SCRIPTS_BYTES_MAX} octets together")]
    TooMuch,
    #[error(transparent)]
    Name(ScriptNameError),
}

impl Scripts {
    pub(crate) fn existing(&self, name: &ScriptName) -> Result<&ShownScript, Refused> {
        self.get(name.as_str()).ok_or(Refused::Script(ScriptRefused::Missing))
    }

    /// Checks that a script of this size may be stored under `name`.
    pub fn check_limits(&self, name: &ScriptName, bytes: u64) -> Result<(), ScriptRefused> {
        if bytes > SCRIPT_BYTES_MAX as u64 {
            return Err(ScriptRefused::TooLarge);
        }

        let others = self.all.iter().filter(|script| script.name != name.as_str());
        let others: usize = others.map(|script| script.text.len()).sum();
        if others as u64 + bytes > SCRIPTS_BYTES_MAX as u64 {
            return Err(ScriptRefused::TooMuch);
        }

        if self.get(name.as_str()).is_some() {
            return Ok(());
        }
        if name.as_str().len() > SCRIPT_NAME_BYTES_MAX {
            return Err(ScriptRefused::Name(ScriptNameError::TooLong));
        }
        if self.all.len() >= SCRIPTS_MAX { Err(ScriptRefused::TooMany) } else { Ok(()) }
    }
}
