//! Imports Pigeonhole's script files: at the adoption, and again if the active one is later than the account's scripts.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use model::{Op, Stamp};
use nfs_compat::ErrorKind;
use store::dovecot::legacy_scripts;

use super::adopt_dbox::ADOPTING_STORE;
use crate::api::Refused;
use crate::api::now::Now;
use crate::api::scripts::{SCRIPT_BYTES_MAX, ScriptRefused};
use crate::owner::Owner;
use crate::owner::ops::append::refused_by_disk;
use crate::snapshot::scripts::{ScriptName, Scripts};

impl Owner {
    /// Uses a single commit, because it is not repeated for an existing account. Two sites that find the same scripts
    /// get the same result (R-ID2).
    pub(crate) fn adopt_scripts(&mut self, now: Now) -> Result<(), Refused> {
        self.import_scripts(now, None)
    }

    /// Takes what Dovecot or a control panel has changed since the adoption, and since the last change in Roost.
    pub(crate) fn follow_script_files(&mut self, now: Now) -> Result<(), Refused> {
        let state = &self.image.state;
        let edits = state.scripts().into_iter().map(|script| script.stamp).chain(state.activation_stamp());
        let adoption = state.metadata_stamp(ADOPTING_STORE);
        if (adoption.is_none() && !edits.clone().any(|edit| edit == Stamp::ZERO))
            || self.setup.sites.is_standby()
        {
            return Ok(());
        }

        let last_ms =
            edits.chain(adoption).filter(|stamp| *stamp != Stamp::ZERO).max().map_or(0, Stamp::unix_ms);
        let since = system_time(last_ms);
        let active = self.setup.fs.metadata(&self.setup.home.scripts().active);
        if active.is_ok_and(|file| is_between(file.modified, since, now)) {
            self.import_scripts(now, Some(since))
        } else {
            Ok(())
        }
    }

    /// With `since`, only the files that have changed after that time count, as the user's edits.
    fn import_scripts(&mut self, now: Now, since: Option<SystemTime>) -> Result<(), Refused> {
        let fs = Arc::clone(&self.setup.fs);
        let legacy = match legacy_scripts(&*fs, self.setup.home.scripts()) {
            // The files belong to another system user.
            Err(error) if error.kind == ErrorKind::NotPermitted => {
                self.report_skipped(&error.path, &error.source, "the scripts of the former server");
                return Ok(());
            }
            legacy => legacy.map_err(|error| refused_by_disk(&error))?,
        };

        for path in legacy.passed_over.iter().filter(|_| since.is_none()) {
            self.report_skipped(path, "it is a link or not a regular file", "a script of the former server");
        }
        if legacy.scripts.is_empty() {
            return Ok(());
        }

        let stamp = self.stamp(now);
        let mut has_changed = since.is_none();
        for (name, path) in legacy.scripts {
            if let Some(since) = since
                && !fs.metadata(&path).is_ok_and(|file| is_between(file.modified, since, now))
            {
                continue;
            }

            // Without a time to compare with, a script that the account lacks may be one that the user has deleted.
            let is_unknown = Scripts::of(&self.image.state).get(&name).is_none();
            if since == Some(SystemTime::UNIX_EPOCH) && is_unknown && legacy.active.as_ref() != Some(&name) {
                continue;
            }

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
            } else if since.is_none() {
                self.issue_at(Stamp::ZERO, stamp.into(), Op::ScriptPut { name, text, observed: None });
            } else if known.get(&name).is_none_or(|script| *script.text != *text) {
                tracing::info!(user = self.setup.user, file = %path.display(), "a changed script is imported");
                self.put_script(stamp, &name, &text, known.get(&name).map(|script| script.stamp));
                has_changed = true;
            }
        }

        let active = legacy.active.filter(|name| Scripts::of(&self.image.state).get(name).is_some());
        if active.is_some() && has_changed {
            let activated = if since.is_some() { stamp } else { Stamp::ZERO };
            self.issue_at(activated, stamp.into(), Op::ScriptActivate { name: active });
        }
        self.commit_now(now)
    }
}

/// A file that is dated in the future would otherwise replace the user's edits at each open.
fn is_between(modified: SystemTime, since: SystemTime, now: Now) -> bool {
    since < modified && modified <= system_time(now.unix_ms())
}

fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
