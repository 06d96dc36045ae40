//! Evaluates a compiled script and collects its actions. No action takes effect unless the whole run
//! succeeds.

use std::sync::Arc;

use model::MailboxName;

use crate::include::IncludeTarget;
use crate::matching::{Keys, Matcher};
use crate::old_notify::QueuedNotification;
use crate::outcome::{Action, ExpiringKey, Outcome, RunDiagnostic, Store};
use crate::parts::FlatPart;
use crate::program::{Block, Statement, Test};
use crate::programs::ProgramState;
use crate::steps::{Exhausted, Steps};
use crate::text::Text;
use crate::variables::VariableScope;
use crate::{Account, Delivery, GeneratedMail, Mail, RunOptions, Script, SieveError, flags, foreverypart};

/// Where execution continues after a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    Next,
    /// Resume after the calling `include`, or end a top-level script.
    Return,
    Stop,
    /// Exit the innermost loop and this many enclosing loops.
    Break(usize),
}

pub(crate) struct Run<'a> {
    pub(crate) mail: Mail<'a>,
    pub(crate) delivery: Delivery<'a>,
    pub(crate) account: &'a dyn Account,
    pub(crate) steps: Steps,
    /// The line of the current statement.
    pub(crate) line: u32,
    pub(crate) scope: VariableScope,
    /// The edited header, if the script has changed it.
    pub(crate) changed_header: Option<Arc<[u8]>>,
    /// The size of the message, including header edits.
    pub(crate) size: u64,
    /// The MIME parts, parsed on first use.
    pub(crate) parts: Option<Arc<[FlatPart]>>,
    /// The index of the current part of the innermost `foreverypart`.
    pub(crate) part: Option<usize>,
    /// imap4flags' internal variable.
    pub(crate) flags: Vec<String>,
    /// Every script included so far. `within` is the stack of includes that are still running.
    pub(crate) included: Vec<IncludeTarget>,
    pub(crate) within: Vec<IncludeTarget>,
    /// The index of the current script in the sequence.
    pub(crate) script: usize,
    /// The index of the script that produced a vacation reply.
    pub(crate) answered: Option<usize>,
    pub(crate) programs: ProgramState,
    /// Notifications of the old `notify`, which `denotify` can still cancel.
    pub(crate) notifications: Vec<QueuedNotification>,
    pub(crate) is_kept: bool,
    /// `Some` if another script follows. An explicit `keep` then sets it to `true` and leaves the decision to
    /// that script.
    deferred: Option<bool>,
    actions: Vec<Action>,
    remember: Vec<ExpiringKey>,
    diagnostics: Vec<RunDiagnostic>,
}

impl<'a> Run<'a> {
    pub(crate) fn new(mail: Mail<'a>, delivery: Delivery<'a>, account: &'a dyn Account) -> Self {
        Self {
            mail,
            delivery,
            account,
            steps: Steps::new(),
            line: 1,
            scope: VariableScope::default(),
            changed_header: None,
            size: mail.size,
            parts: None,
            part: None,
            flags: account.imap_event().map(|event| event.flags.clone()).unwrap_or_default(),
            programs: ProgramState::default(),
            notifications: Vec::new(),
            included: Vec::new(),
            within: Vec::new(),
            script: 0,
            answered: None,
            is_kept: true,
            deferred: None,
            actions: Vec::new(),
            remember: Vec::new(),
            diagnostics: Vec::new(),
        }
    }

    pub(crate) fn evaluate(mut self, scripts: &[Script]) -> Outcome {
        let ended = self.run_scripts(scripts).and_then(|()| self.finish());
        match ended {
            Ok(()) => Outcome {
                actions: self.actions,
                remember: self.remember,
                pending: None,
                filtered: self.programs.filtered,
                diagnostics: self.diagnostics,
            },
            Err(error) => {
                // "An implementation MUST do an implicit keep" (RFC 5228 §2.10.6). Drop all other actions.
                self.diagnostics.push(RunDiagnostic { script: self.script, error });
                let keep = Action::Store(match self.account.imap_event() {
                    Some(event) => flags::store(self.account.default_mailbox(), false, &event.flags),
                    None => flags::store(MailboxName::inbox(), false, &[]),
                });
                Outcome {
                    actions: vec![keep],
                    pending: self.programs.pending,
                    filtered: None,
                    remember: Vec::new(),
                    diagnostics: self.diagnostics,
                }
            }
        }
    }

    /// Runs the scripts in order, until one of them does not keep the message.
    fn run_scripts(&mut self, scripts: &[Script]) -> Result<(), SieveError> {
        for (index, script) in scripts.iter().enumerate() {
            self.script = index;
            self.deferred = (index + 1 < scripts.len()).then_some(false);
            let earlier = self.actions.len();
            self.block(script.block())?;
            self.drop_replies_if_rejected(earlier);
            self.is_kept |= self.deferred == Some(true);
            if !self.is_kept {
                break;
            }
            self.scope = VariableScope::default();
        }
        Ok(())
    }

    /// A rejection replaces the vacation replies among the first `earlier` actions, of which its script knows nothing.
    fn drop_replies_if_rejected(&mut self, earlier: usize) {
        if self.actions.iter().any(|action| matches!(action, Action::Reject(_))) {
            let is_reply = |action: &mut Action| {
                matches!(action, Action::Write(GeneratedMail { remembered: Some(_), .. }))
            };
            self.actions.extract_if(..earlier, is_reply).for_each(drop);
        }
    }

    /// Applies the implicit keep (RFC 5228 §2.10.2) and checks for incompatible actions.
    fn finish(&mut self) -> Result<(), SieveError> {
        self.send_notifications()?;
        self.run_pipes()?;
        if self.is_kept {
            let flags = self.flags.clone();
            self.store(flags::store(self.account.default_mailbox(), false, &flags))?;
        }
        let is_reject = |action: &Action| matches!(action, Action::Reject(_));
        if self.actions.len() > 1 && self.actions.iter().any(is_reject) {
            // RFC 5429 §2.2: a rejected message must not also be delivered.
            return Err(self.failure("a rejected message cannot also be kept, filed, redirected or answered"));
        }
        Ok(())
    }

    pub(crate) fn failure(&self, text: impl Into<String>) -> SieveError {
        SieveError::new(self.line, text)
    }

    pub(crate) fn warn(&mut self, text: impl Into<String>) {
        let error = self.failure(text);
        self.diagnostics.push(RunDiagnostic { script: self.script, error });
    }

    pub(crate) fn bounded<T>(&self, result: Result<T, Exhausted>) -> Result<T, SieveError> {
        result.map_err(|Exhausted| self.failure("the script takes too long for this message"))
    }

    /// Charges the step budget for scanning this many octets.
    pub(crate) fn charge_scan(&mut self, bytes: usize) -> Result<(), SieveError> {
        let passed = self.steps.charge_scan(bytes);
        self.bounded(passed)
    }

    /// Charges the step budget for keeping a value of this size in memory.
    pub(crate) fn charge_memory(&mut self, bytes: usize) -> Result<(), SieveError> {
        let held = self.steps.charge_memory(bytes);
        self.bounded(held)
    }

    pub(crate) fn cancel_keep(&mut self) {
        self.is_kept = false;
    }

    pub(crate) fn add_action(&mut self, action: Action) -> Result<(), SieveError> {
        if self.actions.contains(&action) {
            return Ok(());
        }

        let is_reply =
            matches!(&action, Action::Reject(_) | Action::Write(GeneratedMail { remembered: Some(_), .. }));
        if is_reply && self.account.imap_event().is_some() {
            return Err(self.failure("reject and vacation cannot be used on an IMAP event"));
        }

        let RunOptions { actions_max, redirects_max, .. } = *self.delivery.options;
        let is_redirect = |action: &&Action| matches!(action, Action::Redirect { .. });
        if is_redirect(&&action) && self.actions.iter().filter(is_redirect).count() >= redirects_max {
            return Err(self.failure(format!("too many redirects; the limit is {redirects_max}")));
        }
        if self.actions.len() >= actions_max {
            return Err(self.failure(format!("too many actions; the limit is {actions_max}")));
        }

        self.actions.push(action);
        Ok(())
    }

    /// Adds a redirect. A repeated address is ignored, even if the header was edited in between (RFC 5293
    /// §7).
    pub(crate) fn add_redirect(&mut self, to: String) -> Result<(), SieveError> {
        if self
            .actions
            .iter()
            .any(|action| matches!(action, Action::Redirect { to: known, .. } if *known == to))
        {
            return Ok(());
        }
        self.add_action(Action::Redirect { to, header: self.changed_header.clone() })
    }

    /// Adds a store action. If the mailbox already has one, only the flags are merged.
    pub(crate) fn store(&mut self, mut store: Store) -> Result<(), SieveError> {
        let before = self.actions.iter_mut().find_map(|action| match action {
            Action::Store(before) if before.mailbox == store.mailbox => Some(before),
            Action::Store(_) | Action::Redirect { .. } | Action::Reject(_) | Action::Write(_) => None,
        });
        let Some(before) = before else {
            store.header = self.changed_header.clone();
            return self.add_action(Action::Store(store));
        };

        before.flags = before.flags.iter().chain(store.flags.iter()).collect();
        for keyword in store.keywords {
            if !before.keywords.contains(&keyword) {
                before.keywords.push(keyword);
            }
        }
        Ok(())
    }

    /// Continues with a filter's output. It contains the header edits, and replaces the message in earlier
    /// actions too.
    pub(crate) fn replace_message(&mut self, octets: &'a [u8]) {
        self.mail = Mail { octets, size: octets.len() as u64 };
        self.size = self.mail.size;
        self.changed_header = None;
        self.parts = None;
        for action in &mut self.actions {
            if let Action::Store(Store { header, .. }) | Action::Redirect { header, .. } = action {
                *header = None;
            }
        }
    }

    pub(crate) fn remember(&mut self, remembered: ExpiringKey) {
        self.remember.push(remembered);
    }

    pub(crate) fn text(&mut self, text: &Text) -> Result<String, SieveError> {
        let pieces = text.pieces();
        let text = text.expand(self);
        self.charge_memory(text.len() + pieces)?;
        Ok(text)
    }

    pub(crate) fn texts(&mut self, texts: &[Text]) -> Result<Vec<String>, SieveError> {
        texts.iter().map(|text| self.text(text)).collect()
    }

    /// Returns whether any value matches any key, and stores the captures in the match variables.
    pub(crate) fn matches(
        &mut self,
        matcher: Matcher,
        values: &[String],
        keys: &Keys,
    ) -> Result<bool, SieveError> {
        let found = self.find(matcher, values, keys)?;
        let is_found = found.is_some();
        if let Some(found) = found.filter(|found| !found.is_empty()) {
            self.scope.found = found;
        }
        Ok(is_found)
    }

    pub(crate) fn find(
        &mut self,
        matcher: Matcher,
        values: &[String],
        keys: &Keys,
    ) -> Result<Option<Vec<String>>, SieveError> {
        let texts = self.texts(&keys.texts)?;
        let found = matcher.find(values, &texts, &keys.patterns, &mut self.steps);
        self.bounded(found)
    }

    pub(crate) fn block(&mut self, block: &Block) -> Result<Flow, SieveError> {
        for (line, statement) in block {
            self.line = *line;
            self.charge_scan(0)?;
            let flow = self.statement(statement)?;
            if flow != Flow::Next {
                return Ok(flow);
            }
        }
        Ok(Flow::Next)
    }

    fn statement(&mut self, statement: &Statement) -> Result<Flow, SieveError> {
        match statement {
            Statement::If(branches) => return self.branches(branches),
            Statement::Stop => return Ok(Flow::Stop),
            Statement::Return => return Ok(Flow::Return),
            Statement::Include(include) => return include.run(self),
            Statement::ForEveryPart(block) => return foreverypart::run(block, self),
            Statement::Break(others) => return Ok(Flow::Break(*others)),
            Statement::ExtractText(extract) => extract.run(self)?,
            Statement::Discard => self.cancel_keep(),
            Statement::Keep(list) => {
                let flags = flags::for_store(self, list.as_ref())?;
                if let Some(is_kept) = &mut self.deferred {
                    *is_kept = true;
                    self.flags = flags;
                } else {
                    self.cancel_keep();
                    self.store(flags::store(self.account.default_mailbox(), false, &flags))?;
                }
            }
            Statement::FileInto(fileinto) => fileinto.run(self)?,
            Statement::Redirect(redirect) => redirect.run(self)?,
            Statement::Reject(reason) => {
                let reason = self.text(reason)?;
                self.cancel_keep();
                self.add_action(Action::Reject(reason))?;
            }
            Statement::AddHeader(add) => add.run(self)?,
            Statement::DeleteHeader(delete) => delete.run(self)?,
            Statement::Flags(change) => change.run(self)?,
            Statement::Set(set) => set.run(self)?,
            Statement::Vacation(vacation) => vacation.run(self)?,
            Statement::Notify(notify) => notify.run(self)?,
            Statement::OldNotify(notify) => notify.run(self)?,
            Statement::Denotify(denotify) => denotify.run(self)?,
            Statement::Program(program) => _ = program.run(self)?,
            Statement::Global(names) => self.scope.share(names),
            Statement::Fail(text) => {
                let text = self.text(text)?;
                return Err(self.failure(text));
            }
            Statement::Unknown(error) => return Err(error.clone()),
        }

        Ok(Flow::Next)
    }

    fn branches(&mut self, branches: &[(Option<Test>, Block)]) -> Result<Flow, SieveError> {
        for (test, block) in branches {
            let is_true = match test {
                Some(test) => self.test(test)?,
                None => true,
            };
            if is_true {
                return self.block(block);
            }
        }
        Ok(Flow::Next)
    }

    /// Evaluates a test from left to right with short-circuiting, as RFC 5229 §3.2 requires.
    fn test(&mut self, test: &Test) -> Result<bool, SieveError> {
        self.charge_scan(0)?;

        match test {
            Test::Is(value) => Ok(*value),
            Test::Not(test) => Ok(!self.test(test)?),
            Test::All(tests) => {
                for test in tests {
                    if !self.test(test)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Test::Any(tests) => {
                for test in tests {
                    if self.test(test)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Test::Exists(test) => test.run(self),
            Test::Over(limit) => Ok(self.size > *limit),
            Test::Under(limit) => Ok(self.size < *limit),
            Test::Header(test) => test.run(self),
            Test::Address(test) => test.run(self),
            Test::Envelope(test) => test.run(self),
            Test::HasFlag(test) => test.run(self),
            Test::Text(test) => test.run(self),
            Test::Body(test) => test.run(self),
            Test::Date(test) => test.run(self),
            Test::Environment(test) => test.run(self),
            Test::Duplicate(test) => test.run(self),
            Test::MailboxExists(names) => crate::mailbox::all_exist(self, names),
            Test::ValidNotifyMethod(methods) => crate::notify::all_valid(self, methods),
            Test::NotifyCapability(test) => test.run(self),
            Test::SpecialUseExists(test) => test.run(self),
            Test::Program(test) => test.run(self),
            Test::Score(test) => test.run(self),
            Test::Metadata(test) => test.run(self),
            Test::Unknown(error) => Err(error.clone()),
        }
    }
}
