//! Adds the missing mailboxes, messages and Sieve scripts to an account that is in use.
//!
//! Invariants:
//! - Nothing that the account has is changed, and no right, app password or hold returns.
//! - Each message is a new entry, which no earlier removal at any site can affect. Two sites that make the same
//!   restore during a partition choose the same entries.

use std::sync::Arc;

use account::api::import::{ImportChanges, ImportedMessage, SourceUids};
use account::api::metadata::Annotation;
use account::api::scripts::EditScript;
use account::handle::AccountHandle;
use account::snapshot::scripts::ScriptName;
use account::{Change, MessageView, Refused};
use backup::BodyId;
use model::state::ShownScript;
use model::{AccountState, Flag, MailboxId, MailboxName, SystemFlag, uid_allocation};
use store::spool::Spooled;

use super::at_owner::AccountRestore;
use super::missing::{self, MissingMail};
use super::remainder::subfolder_notes;
use super::source::{BATCH_MESSAGES, Fetched, blocking};
use crate::admin::{AdminError, ErrorKind};
use crate::services::lifecycle::transfer::import_batch;
use crate::time;

impl AccountRestore<'_> {
    pub(super) async fn add_missing(&mut self) -> Result<(), AdminError> {
        self.check_patterns().await?;

        let snapshot = self.one.account.rescan().await?;
        let state: Arc<AccountState> = self.one.account.state().await?.into();
        let source = Arc::clone(&self.source);
        let options = self.options.clone();
        let compared = Arc::clone(&state);
        let mut mailboxes =
            blocking(self.context, move || missing::find(&source, &compared, &snapshot, &options)).await?;

        let below = mailboxes.extract_if(.., |missing| !self.options.selects(&missing.saved_name));
        let left_out: Vec<_> =
            below.filter(|missing| !missing.is_empty()).map(|missing| missing.saved_name).collect();
        self.report.notes.extend(subfolder_notes(self.options, left_out.iter().map(MailboxName::as_str)));
        self.report.elsewhere = mailboxes.iter().map(|missing| missing.elsewhere).sum();
        mailboxes.retain(|missing| !missing.is_empty());
        let scripts = self.missing_scripts()?;

        if self.options.dry_run {
            for missing in &mailboxes {
                self.report.mailboxes += u64::from(missing.local.is_none());
                self.count_added(missing, missing.messages.len());
            }
            self.report.scripts = scripts.into_iter().map(|script| script.name).collect();
            return Ok(());
        }
        if self.one.services.standby.reason().is_some() {
            if mailboxes.is_empty() && scripts.is_empty() {
                return Ok(());
            }
            return Err(AdminError::try_again(
                "a standby adds no mail: restore at the active site, or promote this one",
            ));
        }

        self.skip_lost_uids(&state).await?;
        for missing in &mailboxes {
            let added = match self.add_mail(missing, missing.local, &state).await {
                // The user has deleted the mailbox meanwhile.
                Err(error) if error.kind == ErrorKind::NotFound => self.add_mail(missing, None, &state).await,
                added => added,
            };
            self.note_refusal(missing.name.as_str(), added)?;
        }
        for script in &scripts {
            let added = self.add_script(script).await;
            self.note_refusal(&format!("script {}", script.name), added)?;
        }
        Ok(())
    }

    /// A name or a limit that stops one mailbox or script does not stop the others.
    fn note_refusal(&mut self, what: &str, result: Result<(), AdminError>) -> Result<(), AdminError> {
        use ErrorKind::{CannotCreate, Data, NotFound, Usage};
        match result {
            Err(error)
                if matches!(error.kind, CannotCreate | Data | NotFound | Usage)
                    && !self.one.account.volumes.is_full() =>
            {
                self.report.problems.push(format!("{what}: {error}"));
                Ok(())
            }
            result => result,
        }
    }

    fn count_added(&mut self, missing: &MissingMail, count: usize) {
        self.report.messages += count as u64;
        *self.report.added.entry(missing.name.to_string()).or_default() += count as u64;
    }

    /// An account that was set back to an older copy must not reuse the UIDs that its backup has.
    async fn skip_lost_uids(&self, state: &AccountState) -> Result<(), AdminError> {
        let newest = &self.source.newest;
        let age_ms = time::wall().unix_ms().saturating_sub(newest.newest_stamp().unix_ms());
        for (id, local) in state.mailboxes() {
            let Some(uid_validity) = local.uid_validity() else { continue };
            let saved = newest.mailbox(id).filter(|saved| saved.uid_validity() == Some(uid_validity));
            let greatest = saved.map_or(0, |saved| saved.greatest_uid(uid_validity));

            if greatest > local.greatest_uid(uid_validity) {
                let skipped = uid_allocation::after_restore(greatest, state.clock().site(), age_ms);
                let numbers =
                    SourceUids { uid_validity, uid_next: skipped.unwrap_or(greatest.saturating_add(1)) };
                let changes = ImportChanges { uid_next: Some((id, numbers)), ..ImportChanges::default() };
                self.one.account.import_changes(changes).await?;
            }
        }
        Ok(())
    }

    /// Creates the mailbox unless `local` names it.
    async fn add_mail(
        &mut self,
        missing: &MissingMail,
        local: Option<MailboxId>,
        state: &AccountState,
    ) -> Result<(), AdminError> {
        let mailbox = match local {
            Some(mailbox) => mailbox,
            None => self.create(missing).await?,
        };

        let mut done = 0;
        while done < missing.messages.len() {
            let uids = missing.messages[done..].iter().take(BATCH_MESSAGES).map(|(uid, _)| *uid);
            let messages: Vec<_> = uids.filter_map(missing.saved.finder()).collect();
            let ids =
                messages.iter().map(|one| BodyId { content: one.content.id(), size: one.size }).collect();
            let fetched = self.source.fetch(self.context, self.one, ids).await?;
            done += fetched.len();

            let mut batch = Vec::new();
            for (message, fetched) in messages.iter().zip(fetched) {
                match fetched {
                    Fetched::Body(body) => batch.push(self.to_import(message, body, state)),
                    Fetched::Damaged(error) => {
                        self.report
                            .problems
                            .push(format!("{}, UID {}: {error}", missing.saved_name, message.uid));
                    }
                }
            }

            let count = batch.len();
            import_batch(&self.one.account, mailbox, batch).await?;
            self.count_added(missing, count);
            self.progress(done, missing.messages.len()).await?;
        }
        Ok(())
    }

    /// Unlike a client's CREATE, this does not copy the parent's ACL.
    async fn create(&mut self, missing: &MissingMail) -> Result<MailboxId, AdminError> {
        let account = &self.one.account;
        let saved = &self.source.snapshot;
        let name = &missing.name;
        let is_in_place = self.options.into.is_none();

        let special_use = saved.by_name(&missing.saved_name).and_then(|entry| entry.special_use);
        let is_taken = self.one.snapshot()?.mailboxes.values().any(|entry| entry.special_use == special_use);
        let special_use = if is_in_place && !is_taken { special_use } else { None };
        let mailbox =
            account.import_mailbox(name.clone(), special_use, None).await?.ok_or(Refused::Unknown)?;

        if !is_in_place || saved.is_subscribed(&missing.saved_name) {
            account.change(Change::Subscribe { name: name.clone(), on: true }).await?;
        }
        let values = saved.metadata.values(Some(missing.saved.id));
        let changes = values
            .map(|(key, value)| Annotation::Value { key: key.clone(), value: Some(value.to_vec()) })
            .collect();
        let annotated = account.change(Change::Annotate { mailbox: Some(name.clone()), changes }).await;
        self.note_refusal(name.as_str(), annotated.map(drop).map_err(AdminError::from))?;

        self.report.mailboxes += 1;
        self.count_added(missing, 0);
        Ok(mailbox)
    }

    /// With `\Deleted` or its old save date, the message would go again at the next EXPUNGE or autoexpunge.
    fn to_import(&self, message: &MessageView, body: Arc<Spooled>, state: &AccountState) -> ImportedMessage {
        let system = message.flags.iter().filter(|flag| *flag != SystemFlag::Deleted).map(Flag::System);
        let keywords = message.keywords.as_deref().unwrap_or_default().iter().cloned().map(Flag::Keyword);
        ImportedMessage {
            entry: state.returning_entry(message.entry, self.options.into.as_deref().unwrap_or_default()),
            body,
            flags: system.chain(keywords).collect(),
            internal_date: message.internal_date,
            save_date: None,
            number: None,
            uidl: None,
            even_if_removed: true,
        }
    }

    /// A script that was only renamed is not missing.
    fn missing_scripts(&self) -> Result<Vec<ShownScript>, AdminError> {
        if !self.is_complete() {
            return Ok(Vec::new());
        }
        let local = Arc::clone(&self.one.snapshot()?.scripts);
        let saved = &self.source.snapshot.scripts;
        let is_here = |script: &ShownScript| {
            let is_renamed = |own: &ShownScript| own.text == script.text && saved.get(&own.name).is_none();
            local.get(&script.name).is_some() || local.all.iter().any(is_renamed)
        };
        Ok(saved.all.iter().filter(|script| !is_here(script)).cloned().collect())
    }

    /// It stays inactive, because it may forward or discard new mail.
    async fn add_script(&mut self, script: &ShownScript) -> Result<(), AdminError> {
        let account = &self.one.account;
        let name = ScriptName::new(&script.name).map_err(|error| AdminError::usage(error.to_string()))?;
        let put = EditScript::Put { name, text: script.text[..].into() };
        account.change(Change::EditScript(put)).await?;

        self.report.scripts.push(script.name.clone());
        Ok(())
    }
}
