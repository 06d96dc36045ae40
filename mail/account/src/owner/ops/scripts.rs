//! An account's Sieve scripts, with ManageSieve semantics (RFC 5804).
//!
//! Invariants:
//! - An edit, deletion or rename records the version that it saw, so a concurrent edit at another site
//!   survives (conflict table rows 36 and 37).
//! - The losing edit of a conflict is kept as a copy (`s.conflict-0-…`). It keeps that name whatever happens
//!   to the original.
//! - The active script cannot be deleted (RFC 5804 §2.10). It can go missing only through concurrent changes
//!   at two sites.

use model::{Op, Stamp};

use crate::api::now::Now;
use crate::api::scripts::{EditScript, ScriptRefused};
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::snapshot::scripts::{SCRIPT_NAME_BYTES_MAX, ScriptName, ScriptNameError, Scripts};

pub use model::state::ShownScript;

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
        let name = script.name.clone();
        let observed = Some(script.stamp);
        self.note_replaced(stamp, &name, observed);
        self.issue(stamp, Op::ScriptDelete { name, observed });
    }

    pub(crate) fn put_script(&mut self, stamp: Stamp, name: &str, text: &[u8], observed: Option<Stamp>) {
        self.note_replaced(stamp, name, observed);
        self.issue(stamp, Op::ScriptPut { name: name.to_owned(), text: text.to_owned(), observed });
    }

    fn note_replaced(&mut self, stamp: Stamp, name: &str, observed: Option<Stamp>) {
        if observed == Some(Stamp::ZERO) {
            let key = model::state::replaced_script_key(name);
            self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(Vec::new()) });
        }
    }
}
