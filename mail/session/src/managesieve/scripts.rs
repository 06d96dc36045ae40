//! Script commands, available after login (RFC 5804 §2.5 to §2.12).

use std::sync::Arc;

use account::api::metadata::Annotation;
use account::api::scripts::{EditScript, ScriptRefused};
use account::snapshot::scripts::{ScriptName, Scripts};
use account::{Change, Refused, Request, Snapshot, api};
use codec::managesieve::{Code, Command, script_line, script_text};

use super::{ManageSieve, State};
use crate::{BackendRequest, CloseReason, refused};

/// How to continue a command when the account replies.
pub(super) enum OnScriptReply {
    /// Respond OK with this text.
    RespondOk(&'static str),
    List,
    Get(ScriptName),
    HaveSpace {
        name: ScriptName,
        bytes: u64,
    },
    /// Validate the script and then activate it. It may have been stored without validation.
    Activate(ScriptName),
}

/// How to continue a command once its script is found valid.
pub(super) enum AfterCheck {
    /// Respond OK.
    RespondOk,
    Edit(EditScript, &'static str),
}

impl OnScriptReply {
    pub(super) fn is_change(&self) -> bool {
        match self {
            Self::RespondOk(_) => true,
            Self::List | Self::Get(_) | Self::HaveSpace { .. } | Self::Activate(_) => false,
        }
    }
}

impl ManageSieve {
    pub(super) fn after_login(&mut self, command: Command) {
        self.errors = 0;
        if let Err(text) = self.begin(command) {
            self.no(None, &text);
        }
    }

    /// Starts a command. An error holds the text for the NO response.
    fn begin(&mut self, command: Command) -> Result<(), String> {
        let name = |name: &str| ScriptName::new(name).map_err(|error| error.to_string());

        match command {
            Command::Capability => {
                self.capabilities();
                self.ok("Capability completed");
            }
            Command::Noop(tag) => self.noop(tag),
            Command::Logout => {
                self.ok("Logout completed");
                self.close(CloseReason::LoggedOut);
            }
            Command::ListScripts => self.refresh(OnScriptReply::List),
            Command::GetScript(script) => self.refresh(OnScriptReply::Get(name(&script)?)),
            Command::HaveSpace { name: script, bytes } => {
                self.refresh(OnScriptReply::HaveSpace { name: name(&script)?, bytes });
            }
            Command::CheckScript(text) => {
                self.check(text.into(), AfterCheck::RespondOk);
            }
            Command::PutScript { name: script, text } => {
                let name = name(&script)?;
                let text: Arc<[u8]> = text.into();
                let edit = EditScript::Put { name, text: Arc::clone(&text) };
                if text.len() as u64 > self.options.script_bytes_max {
                    self.too_large();
                } else {
                    self.check(text, AfterCheck::Edit(edit, "Script stored"));
                }
            }
            Command::SetActive(script) if script.is_empty() => {
                self.edit(EditScript::Activate { name: None }, "No script is active");
            }
            Command::SetActive(script) => self.refresh(OnScriptReply::Activate(name(&script)?)),
            Command::DeleteScript(script) => {
                self.edit(EditScript::Delete { name: name(&script)? }, "Script deleted");
            }
            Command::RenameScript { from, to } => {
                self.edit(EditScript::Rename { from: name(&from)?, to: name(&to)? }, "Script renamed");
            }
            Command::StartTls | Command::Authenticate(_) => self.bad_command("You are logged in already."),
        }
        Ok(())
    }

    /// NOOP echoes the client's tag (RFC 5804 §2.13).
    pub(super) fn noop(&mut self, tag: Option<String>) {
        let code = tag.map(Code::Tag);
        self.ok_with(code.as_ref(), "Done");
    }

    fn check(&mut self, text: Arc<[u8]>, then: AfterCheck) {
        let ticket = self.out.request(BackendRequest::CheckScript(text));
        self.state = State::Checking(ticket, then);
    }

    pub(super) fn checked(&mut self, then: AfterCheck) {
        match then {
            AfterCheck::RespondOk => self.ok("Script has no mistake"),
            AfterCheck::Edit(edit, done) => self.edit(edit, done),
        }
    }

    fn edit(&mut self, edit: EditScript, done: &'static str) {
        self.request(Request::Change(Change::EditScript(edit)), OnScriptReply::RespondOk(done));
    }

    /// Sends an empty change, which returns a snapshot that includes the changes of all sessions.
    fn refresh(&mut self, then: OnScriptReply) {
        let changes: Vec<Annotation> = Vec::new();
        self.request(Request::Change(Change::Annotate { mailbox: None, changes }), then);
    }

    fn request(&mut self, request: Request, then: OnScriptReply) {
        let ticket = self.out.request(BackendRequest::Account(request));
        self.state = State::AwaitingReply(ticket, then);
    }

    /// Stores the snapshot unless it is older than the current one.
    pub(super) fn update_snapshot(&mut self, snapshot: Arc<Snapshot>) {
        if let Some(user) = self.user.as_mut().filter(|user| snapshot.lsn >= user.snapshot.lsn) {
            user.snapshot = snapshot;
        }
    }

    pub(super) fn account_answered(
        &mut self,
        then: OnScriptReply,
        outcome: Result<api::AccountResponse, Refused>,
    ) {
        match outcome {
            Ok(response) => self.update_snapshot(response.snapshot),
            // Without quorum, serve reads from the last snapshot and mark them as possibly stale.
            Err(Refused::NoMajority) if !then.is_change() => {}
            Err(refused) => {
                return match refused::managesieve(&refused) {
                    Some(words) => self.no(words.code.as_ref(), &words.text),
                    None => self.close(CloseReason::UnknownFate),
                };
            }
        }

        let Some(user) = &self.user else { return };
        let scripts = Arc::clone(&user.snapshot.scripts);
        match then {
            OnScriptReply::RespondOk(text) => self.ok(text),
            OnScriptReply::List => {
                for script in &scripts.all {
                    script_line(&script.name, script.active, &mut self.out.text);
                }
                self.ok_marked("Listscripts completed");
            }
            OnScriptReply::Get(name) => match scripts.get(name.as_str()) {
                Some(script) => {
                    script_text(&script.text, &mut self.out.text);
                    self.ok_marked("Getscript completed");
                }
                None => self.missing(),
            },
            OnScriptReply::HaveSpace { name, bytes } => match scripts.check_limits(&name, bytes) {
                Ok(()) if bytes > self.options.script_bytes_max => self.too_large(),
                Ok(()) => self.ok("There is room"),
                Err(why) => {
                    let words = refused::script(why);
                    self.no(words.code.as_ref(), &words.text);
                }
            },
            OnScriptReply::Activate(name) => self.activate(&scripts, name),
        }
    }

    fn activate(&mut self, scripts: &Scripts, name: ScriptName) {
        let Some(script) = scripts.get(name.as_str()) else { return self.missing() };
        let edit = EditScript::Activate { name: Some(name) };
        self.check(Arc::clone(&script.text), AfterCheck::Edit(edit, "Script is active"));
    }

    fn missing(&mut self) {
        let words = refused::script(ScriptRefused::Missing);
        self.no(words.code.as_ref(), &words.text);
    }

    /// Responds OK, with a read-only notice if quorum is lost. ManageSieve has no other way to mark stale
    /// data.
    fn ok_marked(&mut self, text: &str) {
        let mark = if self.frozen { ", read-only for now" } else { "" };
        self.ok(&format!("{text}{mark}"));
    }
}

/// Validates a script, as the backend must for [`BackendRequest::CheckScript`]. The error has one line per problem.
pub fn check(text: &[u8], rules: &sieve::UploadRules) -> Result<(), String> {
    rules.check(text).map_err(|errors| {
        let lines: Vec<String> =
            errors.iter().map(|error| format!("line {}: {}", error.line, error.text)).collect();
        lines.join("\r\n")
    })
}
