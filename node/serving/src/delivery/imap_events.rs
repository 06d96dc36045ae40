//! IMAPSIEVE (RFC 6785): runs scripts and programs after a client has appended, copied, moved or flagged mail.
//!
//! Invariants:
//! - Only a client's own command is an event. Replication and a script's actions are not, so a spam filter
//!   learns each move once.
//! - The command is committed first, and nothing that happens here can make it fail.
//! - The original message is marked `\Deleted` only after all other actions have succeeded.

use std::collections::BTreeSet;
use std::sync::Arc;

use account::api::{AccountResponse, Append, EditFlags, FlagEdit, NewMessage, Reply};
use account::handle::AccountHandle;
use account::{Change, MailboxView, MessageView, Refused, Request, Snapshot};
use config::{ImapCause, ImapSieve};
use model::{EntryId, Flag, MailboxName, SystemFlag, Uid};
use session::Envelope;
use sieve::ImapEvent;
use store::spool::Spooled;

use super::evaluate::{ScriptStep, metadata};
use super::run_scripts::unavailable;
use super::{DeliveryContext, DeliveryError, DeliveryReport, Filter};
use crate::accounts::Account;
use crate::volume::io_pool::IoClass;

/// The metadata entry in which a user names a script.
const SCRIPT_ENTRY: &str = "/shared/imapsieve/script";
const UID_WAIT: std::time::Duration = std::time::Duration::from_secs(60);
const CHUNK_BYTES: usize = 128 << 10;

/// A request for which something has to run.
pub struct ImapTrigger {
    cause: ImapCause,
    mailbox: MailboxName,
    rules: Vec<ImapSieve>,
    own_script: Option<String>,
    /// The messages whose flags were edited.
    uids: Vec<Uid>,
    /// The messages that were added.
    entries: BTreeSet<EntryId>,
    /// The account before the request, and after it.
    before: Arc<Snapshot>,
    after: Arc<Snapshot>,
}

impl ImapTrigger {
    pub fn completed(mut self, response: &AccountResponse) -> Self {
        if let Reply::Appended { entries, .. } | Reply::Copied { entries, .. } = &response.reply {
            self.entries.extend(entries);
        }
        Self { after: Arc::clone(&response.snapshot), ..self }
    }

    /// The messages of the event that are visible in a snapshot.
    fn messages(&self, snapshot: &Snapshot) -> Vec<MessageView> {
        let Some(view) = self.view(snapshot) else { return Vec::new() };
        let first = self.view(&self.before).map_or(Uid::FIRST, |old| old.uid_next);
        let added = view
            .iter_from(view.rank_of(first).unwrap_or_else(|rank| rank))
            .filter(|message| self.entries.contains(&message.entry));
        added.chain(self.uids.iter().filter_map(|uid| view.by_uid(*uid))).collect()
    }

    /// Waits until the added messages are visible. Their UIDs may have to come from another site.
    async fn visible_in(&self, account: &Account) -> Option<Arc<Snapshot>> {
        let is_ready = |snapshot: &Arc<Snapshot>| {
            snapshot.pending_uids == 0 || self.messages(snapshot).len() >= self.entries.len()
        };
        if is_ready(&self.after) {
            return Some(Arc::clone(&self.after));
        }
        let mut changes = account.watch();
        let ready = changes.wait_for(|snapshot| snapshot.as_ref().is_some_and(is_ready));
        tokio::time::timeout(UID_WAIT, ready).await.ok()?.ok()?.clone()
    }

    fn view<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a MailboxView> {
        snapshot.by_name(&snapshot.mailboxes.spelling(&self.mailbox))?.view.as_deref()
    }
}

impl Filter {
    /// Call this before sending the request.
    pub fn imap_trigger(&self, account: &Account, request: &Request) -> Option<ImapTrigger> {
        if self.rules().imap.is_empty() && self.config.imap_url.is_none() {
            return None;
        }
        let before = account.snapshot()?;
        let name_of = |id| before.by_id(id).map(|(name, _)| name);
        let (cause, mailbox, source, uids) =
            if let Request::Change(Change::Copy { from, to, .. } | Change::Move { from, to, .. }) = request {
                (ImapCause::Copy, to, name_of(from.mailbox), &[][..])
            } else if let Request::Change(Change::EditFlags(edit)) = request {
                (ImapCause::Flag, name_of(edit.mailbox.mailbox)?, None, &edit.uids[..])
            } else {
                (ImapCause::Append, &request.added()?.mailbox, None, &[][..])
            };

        let is = |pattern: &String, name: &MailboxName| model::wildcard::matches(pattern, name.as_str());
        let applies = |rule: &&ImapSieve| {
            rule.causes.contains(&cause)
                && is(&rule.mailbox, mailbox)
                && !rule.except.iter().any(|pattern| is(pattern, mailbox))
                && rule.from.as_ref().is_none_or(|pattern| source.is_some_and(|source| is(pattern, source)))
        };
        let rules: Vec<ImapSieve> = self.rules().imap.iter().filter(applies).cloned().collect();
        let own_script = if self.config.imap_url.is_some() {
            [Some(mailbox), None].into_iter().find_map(|of| metadata(&before, of, SCRIPT_ENTRY))
        } else {
            None
        };

        let mut entries = BTreeSet::new();
        // A moved message keeps its entry, so the reply does not name it.
        if let Request::Change(Change::Move { from, uids, .. }) = request {
            let source = before.by_id(from.mailbox)?.1.view.as_ref()?;
            entries.extend(uids.iter().filter_map(|uid| Some(source.by_known_uid(*uid)?.entry)));
        }

        let mailbox = mailbox.clone();
        let after = Arc::clone(&before);
        (!rules.is_empty() || own_script.is_some()).then(|| ImapTrigger {
            cause,
            mailbox,
            rules,
            own_script,
            uids: uids.to_vec(),
            entries,
            before,
            after,
        })
    }

    pub async fn run_imap_trigger(&self, account: &Arc<Account>, trigger: &ImapTrigger) {
        // Keeps the account open after the client has left.
        let _in_use = account.activity.join();
        let snapshot = trigger.visible_in(account).await.unwrap_or_else(|| Arc::clone(&trigger.after));
        let Some(view) = trigger.view(&snapshot) else { return };

        for message in trigger.messages(&snapshot) {
            let _permit = self.imap_events.acquire().await;
            if let Err(error) = self.run_for_message(account, trigger, view, &message).await {
                tracing::warn!(
                    user = account.user,
                    uid = message.uid.get(),
                    why = error.reply().text,
                    "cannot run the scripts for an IMAP event"
                );
            }
        }
    }

    async fn run_for_message(
        &self,
        account: &Arc<Account>,
        trigger: &ImapTrigger,
        view: &MailboxView,
        message: &MessageView,
    ) -> Result<(), DeliveryError> {
        let flags = flags_of(message);
        let old = trigger.view(&trigger.before).and_then(|view| view.by_uid(message.uid));
        let changed: Vec<String> =
            old.iter().flat_map(|old| &flags_of(old) ^ &flags).map(|flag| flag.to_string()).collect();
        if trigger.cause == ImapCause::Flag && changed.is_empty() {
            return Ok(());
        }

        let body = Arc::new(self.spool_stored(account, view, message.clone()).await?);
        let mut scripts = Vec::new();
        let mut after = Vec::new();
        for rule in &trigger.rules {
            if !rule.command.is_empty() {
                self.programs
                    .run_configured(
                        &rule.command,
                        &account.dict_user(),
                        &self.read_whole(Arc::clone(&body)).await?,
                    )
                    .await;
            }
            scripts.extend(self.steps_of(rule.before.as_slice(), account).await?);
            after.extend(self.steps_of(rule.after.as_slice(), account).await?);
        }
        scripts.extend(trigger.own_script.clone().map(ScriptStep::Own).into_iter().chain(after));

        let messages =
            vec![NewMessage { body, flags: Vec::new(), internal_date: Some(message.internal_date) }];
        let append = Append {
            mailbox: trigger.mailbox.clone(),
            create: false,
            messages,
            delivery: None,
            ignores_quota: false,
        };
        let user: Arc<str> = account.user.as_str().into();
        let envelope = Envelope {
            sender: Arc::clone(&user),
            recipient: user,
            message_id: "".into(),
            author: "".into(),
            ignores_detail: false,
            original_recipient: None,
        };
        let report = DeliveryReport::default();
        let mut arrival =
            DeliveryContext::new(account, append, &envelope, trigger.own_script.clone(), &report);
        arrival.is_stored = true;

        let mut input = self.sieve_input(&arrival, account.snapshot(), scripts)?;
        let mailbox = self.names.visible_name(trigger.mailbox.as_str());
        input.event = Some(ImapEvent {
            cause: trigger.cause.name(),
            mailbox,
            flags: flags.iter().map(Flag::to_string).collect(),
            changed_flags: changed.join(" "),
        });
        let (mut evaluation, _) = self.evaluate_scripts(&mut arrival, input).await?;

        let mut wanted = &flags | &BTreeSet::from([Flag::System(SystemFlag::Deleted)]);
        evaluation.actions.retain(|action| {
            let sieve::Action::Store(store) = action else { return true };
            if store.mailbox == trigger.mailbox {
                wanted = super::flags_of(store).collect();
            }
            store.mailbox != trigger.mailbox
        });
        self.apply_actions(&arrival, evaluation, None).await?;

        for (edit, flags) in [(FlagEdit::Add, &wanted - &flags), (FlagEdit::Remove, &flags - &wanted)] {
            if !flags.is_empty() {
                let uids = vec![message.uid];
                let flags = flags.into_iter().collect();
                account
                    .change(Change::EditFlags(EditFlags {
                        mailbox: view.into(),
                        uids,
                        edit,
                        flags,
                        unchanged_since: None,
                    }))
                    .await?;
            }
        }
        Ok(())
    }

    /// Copies a stored message into the spool, so that it can be handled like a delivered one.
    async fn spool_stored(
        &self,
        account: &Account,
        view: &MailboxView,
        message: MessageView,
    ) -> Result<Spooled, Refused> {
        let reader = account.reader().ok_or(Refused::NotOwner)?;
        let mailbox = view.id;
        let opened = account.run_io(IoClass::Session, move || reader.open(mailbox, &message)).await;
        let mut body = opened.map_err(unavailable)?.map_err(unavailable)?;

        let mut incoming = self.spool.begin();
        self.read_or_defer(move || {
            loop {
                let octets = body.read_wire(incoming.size(), CHUNK_BYTES)?;
                if octets.is_empty() {
                    return incoming.complete();
                }
                incoming.write(&octets)?;
            }
        })
        .await
    }
}

fn flags_of(message: &MessageView) -> BTreeSet<Flag> {
    message
        .flags
        .iter()
        .map(Flag::System)
        .chain(message.keywords.as_deref().unwrap_or_default().iter().cloned().map(Flag::Keyword))
        .collect()
}
