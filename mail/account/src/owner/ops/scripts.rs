//! An account's Sieve scripts, with ManageSieve semantics (RFC 5804).
//!
//! Invariants:
//! - An edit, deletion or rename records the version that it saw, so a concurrent edit at another site
//!   survives (conflict table rows 36 and 37).
//! - The losing edit of a conflict is kept as a copy (`s.conflict-0-…`). It keeps that name whatever happens
//!   to the original.
//! - The active script cannot be deleted (RFC 5804 §2.10). It can go missing only through concurrent changes
//!   at two sites.

use std::sync::Arc;

pub use model::state::ShownScript;
use model::{AccountState, Op, Stamp};
use nfs_compat::ErrorKind;
use store::dovecot::legacy_scripts;

use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::owner::ops::sieve_history::SieveHistory;
use crate::owner::setup::Now;

/// Maximum size of one script, matching the limits of `sieve` and of Pigeonhole.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Maximum total size of an account's scripts. They are held in memory and written to every checkpoint.
pub const SCRIPTS_BYTES_MAX: usize = 4 << 20;
/// Maximum scripts of one account, including conflict copies.
pub const SCRIPTS_MAX: usize = 64;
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

/// A snapshot of an account's scripts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scripts {
    /// Sorted by name, without duplicates.
    pub all: Vec<ShownScript>,
    /// The name activated last. After concurrent changes at two sites, no script may have it. Mail is then
    /// kept, and the user should be notified (conflict table row 38).
    pub activated: Option<String>,
    /// The actions of earlier script runs.
    pub remembered: Arc<SieveHistory>,
}

impl Scripts {
    pub(crate) fn of(state: &AccountState) -> Self {
        let mut all = state.scripts();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        // A script with the same name as a conflict copy hides that copy until it is renamed.
        all.dedup_by(|one, before| one.name == before.name);
        let activated = state.active_script().map(str::to_owned);
        Self { all, activated, remembered: Arc::new(SieveHistory::of(state)) }
    }

    pub fn get(&self, name: &str) -> Option<&ShownScript> {
        let at = self.all.binary_search_by(|script| script.name.as_str().cmp(name)).ok()?;
        self.all.get(at)
    }

    /// The script that runs at delivery.
    pub fn active(&self) -> Option<&ShownScript> {
        self.all.iter().find(|script| script.active)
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

    fn existing(&self, name: &ScriptName) -> Result<&ShownScript, Refused> {
        self.get(name.as_str()).ok_or(Refused::Script(ScriptRefused::Missing))
    }
}

impl Owner {
    pub(crate) fn edit_script(&mut self, now: Now, edit: EditScript) -> Result<Reply, Refused> {
        let scripts = Scripts::of(&self.image.state);
        match edit {
            EditScript::Put { name, text } => {
                scripts.check_limits(&name, text.len() as u64).map_err(Refused::Script)?;
                self.check_space()?;
                let observed = scripts.get(name.as_str()).map(|script| script.stamp);
                let stamp = self.stamp(now);
                self.put_script(stamp, name.as_str(), &text, observed);
            }
            EditScript::Delete { name } => {
                let script = scripts.existing(&name)?;
                if script.active {
                    return Err(Refused::Script(ScriptRefused::Active));
                }
                let stamp = self.stamp(now);
                self.delete_script(stamp, &scripts, script);
            }
            EditScript::Rename { from, to } => self.rename_script(now, &scripts, &from, &to)?,
            EditScript::Activate { name } => {
                let script = name.as_ref().map(|name| scripts.existing(name)).transpose()?;
                let stamp = self.stamp(now);
                if let Some(copy) = script.filter(|script| script.copy_of.is_some()) {
                    self.put_script(stamp, &copy.name, &copy.text, Some(copy.stamp));
                }
                let name = script.map(|script| script.name.clone());
                self.issue(stamp, Op::ScriptActivate { name });
            }
        }
        Ok(Reply::Done)
    }

    fn rename_script(
        &mut self,
        now: Now,
        scripts: &Scripts,
        from: &ScriptName,
        to: &ScriptName,
    ) -> Result<(), Refused> {
        let script = scripts.existing(from)?;
        if scripts.get(to.as_str()).is_some() {
            return Err(Refused::Script(ScriptRefused::Exists));
        }
        if to.as_str().len() > SCRIPT_NAME_BYTES_MAX {
            return Err(Refused::Script(ScriptRefused::Name(ScriptNameError::TooLong)));
        }
        let stamp = self.stamp(now);
        self.put_script(stamp, to.as_str(), &script.text, None);
        self.delete_script(stamp, scripts, script);
        if script.active {
            self.issue(stamp, Op::ScriptActivate { name: Some(to.as_str().to_owned()) });
        }
        Ok(())
    }

    /// Deletes a script. Its conflict copies are first stored under their own names, because they would
    /// otherwise take its name.
    fn delete_script(&mut self, stamp: Stamp, scripts: &Scripts, script: &ShownScript) {
        let copies = scripts.all.iter().filter(|other| other.copy_of.as_deref() == Some(&script.name));
        for copy in copies {
            self.put_script(stamp, &copy.name, &copy.text, Some(copy.stamp));
        }
        let (name, observed) = (script.name.clone(), Some(script.stamp));
        self.issue(stamp, Op::ScriptDelete { name, observed });
    }

    /// Adopts Pigeonhole's scripts from the home directory. This uses a single commit, because it is not
    /// repeated for an existing account. Two sites that find the same scripts get the same result (R-ID2).
    pub(crate) fn adopt_scripts(&mut self, now: Now) -> Result<(), Refused> {
        let (fs, home) = (Arc::clone(&self.setup.fs), self.setup.home.home().to_owned());
        let former = match legacy_scripts(&*fs, &home) {
            // The files belong to another system user.
            Err(error) if error.kind == ErrorKind::NotPermitted => {
                self.report_skipped(&error.path, &error.source, "the scripts of the former server");
                return Ok(());
            }
            former => former.map_err(|error| refused_by_disk(&error))?,
        };
        for path in &former.passed_over {
            self.report_skipped(path, "it is a link or not a regular file", "a script of the former server");
        }
        if former.scripts.is_empty() {
            return Ok(());
        }
        let modseq = self.stamp(now).into();
        for (name, path) in former.scripts {
            let text = match fs.read(&path, SCRIPT_BYTES_MAX as u64 + 1) {
                // The file belongs to another system user, or was just deleted.
                Err(error) if error.kind == ErrorKind::NotPermitted || error.is_not_found() => {
                    self.report_skipped(&path, &error.source, "a script of the former server");
                    continue;
                }
                text => text.map_err(|error| refused_by_disk(&error))?,
            };
            let known = Scripts::of(&self.image.state);
            let room = ScriptName::new(&name).map_err(ScriptRefused::Name);
            if let Err(why) = room.and_then(|name| known.check_limits(&name, text.len() as u64)) {
                self.report_skipped(&path, why, "a script of the former server");
                continue;
            }
            self.issue_at(Stamp::ZERO, modseq, Op::ScriptPut { name, text, observed: None });
        }
        let active = former.active.filter(|name| Scripts::of(&self.image.state).get(name).is_some());
        if active.is_some() {
            self.issue_at(Stamp::ZERO, modseq, Op::ScriptActivate { name: active });
        }
        self.finish_batch(now, Vec::new());
        self.check_healthy()
    }

    fn put_script(&mut self, stamp: Stamp, name: &str, text: &[u8], observed: Option<Stamp>) {
        self.issue(stamp, Op::ScriptPut { name: name.to_owned(), text: text.to_owned(), observed });
    }
}
