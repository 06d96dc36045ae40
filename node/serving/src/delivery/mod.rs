//! Local delivery with Sieve. The actions of the account's active script run before the MTA gets its 250
//! reply.
//!
//! Invariants:
//! - Without an active script or global scripts, the only cost is a check of the account's snapshot.
//! - A faulty script never loses a message. If it is missing, invalid, fails or requests an impossible
//!   action, the message goes to INBOX and the problem is logged.
//! - If the MTA misses the 250 and resends a message, each mailbox still has one copy, because each has its
//!   own delivery key. A shared mailbox has none, so the copy is recorded in the history right after it is stored.
//! - A message is stored, then redirected, and auto-replies are sent last. The steps that are safe to repeat
//!   come first.
//! - After a temporary failure, completed steps are not repeated for as long as the MTA retries.
//! - History entries (`vacation`, `duplicate`) are committed before any mail is sent. Only this delivery
//!   waits for the outgoing MTA; the account's other messages are evaluated in the meantime.

pub(crate) mod edit_header;
pub(crate) mod evaluate;
pub mod global_scripts;
mod hook;
mod imap_events;
pub(crate) mod log_limit;
pub(crate) mod progress;
mod report;
pub mod rules;
pub mod run_scripts;
mod script_cache;
mod shared_mailbox;

use std::sync::{Arc, Weak};
use std::time::Duration;

use account::access::Sharing;
use account::api::{Append, NewMessage};
use account::handle::AccountHandle;
use account::snapshot::sieve_history::{SieveHistoryEntry, SieveHistoryKey};
use account::{Change, Refused};
use anyhow::Result;
use codec::imap::MailboxNaming;
use model::{DeliveryKey, Flag, MailboxName};
use nfs_compat::Fs;
use session::Envelope;
use session::refused::{self, LmtpReply};
use sieve::{Action, GeneratedMail, Store};
use store::spool::Spool;
use tokio::sync::Semaphore;

use crate::accounts::Account;
use crate::accounts::sieve_lock::EvaluationGuard;
use crate::integrations::dicts::Dicts;
use crate::integrations::programs::Programs;
use crate::relay::outgoing::{Outgoing, REDIRECT_FIELD};
use crate::relay::{Letter, Relay, SendError};
use crate::telemetry::deferrals::ClientOutcome;
use crate::time;
use crate::volume::io_pool::IoPool;
use edit_header::EditedCopies;
use evaluate::{ScriptStep, ScriptWarning, SieveEvaluation};
use log_limit::SieveLogLimiter;
use progress::{HistoryClaims, StepKeys, done, forgotten};
use rules::DeliveryRules;
use script_cache::ScriptCache;

pub use report::DeliveryReport;
pub(crate) use shared_mailbox::OtherAccounts;

/// Time limit for all redirects of one message. A node that forwarded the delivery waits five minutes.
const REDIRECTS_TIMEOUT: Duration = Duration::from_secs(240);
/// Time limit for all auto-replies and notifications for one message. The delivering MTA waits for them.
const AUTO_REPLIES_TIMEOUT: Duration = Duration::from_secs(10);

/// Messages of IMAP events that are handled at the same time. Deliveries need the other program slots.
const IMAP_EVENTS_MAX: usize = 8;

/// Node-wide Sieve settings and caches.
pub struct Filter {
    pub hooks: Option<Arc<crate::integrations::hooks::Hooks>>,
    config: config::Sieve,
    options: Arc<sieve::RunOptions>,
    dicts: Dicts,
    programs: Programs,
    imap_events: Semaphore,
    compiled: Arc<ScriptCache>,
    rules: parking_lot::RwLock<Arc<DeliveryRules>>,
    pub relay: Option<Relay>,
    log_limiter: SieveLogLimiter,
    delimiter: Arc<str>,
    lmtp: config::Lmtp,
    names: MailboxNaming,
    host: Arc<str>,
    /// Header fields that scripts may not edit.
    protected: Arc<[String]>,
    sharing: Arc<Sharing>,
    pub(crate) other_accounts: Option<Weak<dyn OtherAccounts>>,
    spool: Arc<Spool>,
    threads: Arc<IoPool>,
}

/// Why a message was not accepted.
pub enum DeliveryError {
    Refused(Refused),
    /// The LMTP reply that a script or a setting has chosen.
    Reply(LmtpReply),
    /// A hook or a redirect has failed. The reply does not name the cause.
    Failed(LmtpReply, ClientOutcome),
}

impl DeliveryError {
    /// Turns an over-quota error into a temporary failure if `full_tempfail` is set.
    fn with_tempfail(self, full_tempfail: bool) -> Self {
        match self {
            Self::Refused(Refused::OverQuota { .. }) if full_tempfail => {
                let text = "Quota exceeded, try again later".to_owned();
                Self::Reply(LmtpReply { code: 452, enhanced: "4.2.2", text })
            }
            why @ (Self::Refused(_) | Self::Reply(_) | Self::Failed(..)) => why,
        }
    }

    pub fn reply(&self) -> LmtpReply {
        match self {
            Self::Refused(why) => refused::lmtp(why),
            Self::Reply(reply) | Self::Failed(reply, _) => reply.clone(),
        }
    }
}

impl From<&DeliveryError> for ClientOutcome {
    fn from(error: &DeliveryError) -> Self {
        match error {
            DeliveryError::Refused(why) => why.into(),
            DeliveryError::Reply(_) => Self::Neutral,
            DeliveryError::Failed(_, outcome) => outcome.clone(),
        }
    }
}

impl From<Refused> for DeliveryError {
    fn from(why: Refused) -> Self {
        Self::Refused(why)
    }
}

/// The state of one message's delivery to one account.
struct DeliveryContext<'a> {
    account: &'a Arc<Account>,
    append: Append,
    envelope: &'a Envelope,
    steps: StepKeys,
    changed: EditedCopies,
    /// The name of the active script, for logging.
    script: Option<String>,
    report: &'a DeliveryReport,
    /// True if the message is in a mailbox already. An action that fails then does not store it in INBOX.
    is_stored: bool,
}

impl<'a> DeliveryContext<'a> {
    fn new(
        account: &'a Arc<Account>,
        append: Append,
        envelope: &'a Envelope,
        script: Option<String>,
        report: &'a DeliveryReport,
    ) -> Self {
        let steps = StepKeys::of(&append, envelope);
        Self {
            account,
            append,
            envelope,
            steps,
            changed: EditedCopies::default(),
            script,
            report,
            is_stored: false,
        }
    }

    /// Fails if INBOX must not take the message in place of a failed action.
    fn check_fallback(&self) -> Result<(), Refused> {
        if self.is_stored { Err(run_scripts::unavailable("an action of the script failed")) } else { Ok(()) }
    }

    fn is_done(&self, step: SieveHistoryKey) -> bool {
        let snapshot = self.account.snapshot();
        snapshot.is_some_and(|snapshot| snapshot.scripts.sieve_history.contains(step, time::unix_s()))
    }
}

/// A redirect address, with the edited header if there is one.
struct RedirectTarget {
    to: String,
    header: Option<Arc<[u8]>>,
}

/// The actions to execute for a message.
struct DeliveryPlan {
    stores: Vec<Store>,
    redirects: Vec<RedirectTarget>,
    generated: Vec<GeneratedMail>,
    claims: HistoryClaims,
}

impl Filter {
    pub fn upload_rules(&self) -> sieve::UploadRules {
        sieve::UploadRules {
            granted: Arc::clone(&self.compiled.user_extensions),
            can_send: self.relay.is_some(),
        }
    }

    pub fn new(
        config: &config::Config,
        host: &str,
        names: MailboxNaming,
        sharing: Arc<Sharing>,
        (fs, spool, threads): (Arc<dyn Fs>, Arc<Spool>, Arc<IoPool>),
        dicts: Dicts,
        programs: Programs,
    ) -> Result<Self> {
        Ok(Self {
            sharing,
            other_accounts: None,
            hooks: None,
            spool,
            threads,
            lmtp: config.lmtp.clone(),
            config: config.sieve.clone(),
            options: Arc::new(run_scripts::options(config)?),
            dicts,
            programs,
            imap_events: Semaphore::new(IMAP_EVENTS_MAX),
            compiled: Arc::new(ScriptCache::new(&config.sieve.user_extensions)),
            rules: Arc::new(DeliveryRules::read(config, fs)?).into(),
            relay: None,
            log_limiter: SieveLogLimiter::default(),
            delimiter: config.mail.recipient_delimiter.as_str().into(),
            names,
            host: host.into(),
            // Protect the redirect field, or a loop between two users could go undetected.
            protected: config
                .sieve
                .protected_headers
                .iter()
                .cloned()
                .chain([REDIRECT_FIELD.into()])
                .collect(),
        })
    }

    /// Delivers a message to an open account, running its Sieve scripts. Without an envelope no script runs,
    /// because it would see a null sender.
    pub async fn deliver_filtered(
        &self,
        account: &Arc<Account>,
        append: Append,
        envelope: Option<&Envelope>,
        report: &DeliveryReport,
    ) -> Result<(), DeliveryError> {
        let append = Append { ignores_quota: append.ignores_quota || !self.rules().enforces_quota, ..append };
        self.filter_and_store(account, append, envelope, report)
            .await
            .map_err(|why| why.with_tempfail(self.rules().full_tempfail))
    }

    async fn filter_and_store(
        &self,
        account: &Arc<Account>,
        append: Append,
        envelope: Option<&Envelope>,
        report: &DeliveryReport,
    ) -> Result<(), DeliveryError> {
        let snapshot = account.snapshot();
        let exists = |name: &MailboxName| {
            snapshot
                .as_ref()
                .and_then(|snapshot| snapshot.by_name(name))
                .is_some_and(|entry| entry.view.is_some())
        };
        let may_create =
            self.lmtp.create_mailboxes && (self.lmtp.create_detail_mailboxes || !append.mailbox.is_inbox());
        let requested = if append.mailbox.is_inbox() {
            envelope
                .filter(|envelope| !envelope.ignores_detail)
                .and_then(|envelope| self.detail_mailbox(envelope, &account.user))
        } else {
            Some(append.mailbox)
        };
        let mailbox = match requested {
            Some(name) if exists(&name) || (may_create && self.create_mailbox(account, &name).await?) => name,
            Some(_) | None => MailboxName::inbox(),
        };

        let offered = Append { mailbox, ..append };
        let Some(append) = self.apply_hook(account, offered.clone(), envelope).await? else {
            report.action("discard");
            return Ok(retain_if_held(account, &offered).await?);
        };

        let script = snapshot.as_ref().and_then(|snapshot| snapshot.scripts.activated.clone());
        let script = script.filter(|_| self.config.run_personal);
        let rules = self.rules();
        let mut scripts = self.steps_of(&rules.before, account).await?;
        let vacation = snapshot.as_ref().and_then(|snapshot| jmap::vacation_script(snapshot, time::unix_s()));
        scripts
            .extend(vacation.map(|text| {
                ScriptStep::Fetched("JMAP's vacation response".into(), text.into_bytes().into())
            }));
        match &script {
            Some(name) => scripts.push(ScriptStep::Own(name.clone())),
            None => scripts.extend(self.steps_of(rules.default.as_slice(), account).await?),
        }
        scripts.extend(self.steps_of(&rules.after, account).await?);

        let envelope = match envelope {
            Some(envelope) if !scripts.is_empty() => envelope,
            Some(_) | None => {
                let mailbox = append.mailbox.clone();
                account.change(Change::Append(append)).await?;
                report.stored(&mailbox);
                return Ok(());
            }
        };

        let mut arrival = DeliveryContext::new(account, append, envelope, script, report);
        let input = self.sieve_input(&arrival, snapshot, scripts)?;
        let (judged, mut input) = self.evaluate_scripts(&mut arrival, input).await?;
        if !judged.depends_on_history() {
            return self.apply_actions(&arrival, judged, None).await;
        }

        // The MTA may resend this message during a redirect, or two copies may arrive at once. Evaluate again
        // under the locks, so that the second sees the history that the first has committed.
        let _in_hand = account.locks.sieve.lock_message(arrival.steps.message()).await;
        let turn = account.locks.sieve.lock_evaluation().await;
        input.snapshot =
            account.snapshot().ok_or_else(|| run_scripts::unavailable("the account was closed"))?;
        let (judged, _) = self.evaluate_scripts(&mut arrival, input).await?;
        self.apply_actions(&arrival, judged, Some(turn)).await
    }

    /// Creates a mailbox for a delivery. Returns whether it exists afterwards.
    async fn create_mailbox(&self, account: &Account, name: &MailboxName) -> Result<bool, Refused> {
        if self.sharing.reserves(name) {
            return Ok(false);
        }
        match account.change(Change::Create { name: name.clone(), special_use: None }).await {
            Ok(_) if self.lmtp.subscribe_mailboxes => {
                account.change(Change::Subscribe { name: name.clone(), on: true }).await.map(|_| true)
            }
            Ok(_) | Err(Refused::MailboxExists(_)) => Ok(true),
            Err(refused) if is_mailbox_error(&refused) => Ok(false),
            Err(refused) => Err(refused),
        }
    }

    /// The mailbox that `user+folder@domain` names, if `lmtp.detail_mailbox` is on.
    fn detail_mailbox(&self, Envelope { recipient, .. }: &Envelope, user: &str) -> Option<MailboxName> {
        if !self.lmtp.detail_mailbox || self.delimiter.is_empty() || recipient.eq_ignore_ascii_case(user) {
            return None;
        }
        let local = recipient.rsplit_once('@').map_or(&**recipient, |(local, _)| local);
        let (_, detail) = local.trim_matches('"').split_once(&*self.delimiter)?;
        MailboxName::new(&self.names.resolve_script_name(detail)).ok()
    }

    /// Executes the actions in order: store, commit the history, release the evaluation lock, redirect, send
    /// auto-replies.
    async fn apply_actions(
        &self,
        arrival: &DeliveryContext<'_>,
        judged: SieveEvaluation,
        turn: Option<EvaluationGuard<'_>>,
    ) -> Result<(), DeliveryError> {
        let DeliveryPlan { stores, redirects, generated, claims } = self.plan_actions(arrival, judged)?;
        let stored = self.store_copies(arrival, &stores).await?;
        if !arrival.is_stored && stores.iter().all(|store| self.is_in_other_account(arrival, store)) {
            retain_if_held(arrival.account, &arrival.append).await?;
        }

        let is_sent_on = !redirects.is_empty();
        let states = if is_sent_on { claims.with_markers(&arrival.steps) } else { claims.all() };
        let written = self.record_history(arrival, states).await;
        drop(turn);

        // Without a history entry, the sender would get an auto-reply to every message.
        let generated = if written.is_ok() { generated } else { Vec::new() };
        if is_sent_on {
            written?;
            let sent = self.send_redirects(arrival, &stores, &redirects).await;
            let states: Vec<SieveHistoryEntry> = match &sent {
                // A crash after this update can lose an auto-reply but cannot duplicate one.
                Ok(last) => {
                    let last = if generated.is_empty() { None } else { *last };
                    claims.clear_markers(&arrival.steps).into_iter().chain(last.map(done)).collect()
                }
                // The MTA may retry after the delivery keys have expired, so record the completed stores.
                Err(_) => {
                    let stored = stored.into_iter().map(done);
                    claims.roll_back(&arrival.steps).into_iter().chain(stored).collect()
                }
            };
            self.record_history_best_effort(arrival, states).await;
            sent?;
        }

        let mut states = self.send_auto_replies(arrival, generated).await;
        if arrival.append.delivery.is_none() {
            // Without a delivery key, a later message with the same bytes would look like a retry. Clear the
            // recorded steps.
            let steps = stores.iter().map(|store| arrival.steps.stored(store));
            let steps = steps.chain(redirects.iter().map(|redirect| arrival.steps.redirected(&redirect.to)));
            states.extend(steps.filter(|step| arrival.is_done(*step)).map(forgotten));
        }
        self.record_history_best_effort(arrival, states).await;
        Ok(())
    }

    /// Builds the plan from the script's actions. Logs and drops those that cannot be executed.
    fn plan_actions(
        &self,
        arrival: &DeliveryContext<'_>,
        judged: SieveEvaluation,
    ) -> Result<DeliveryPlan, DeliveryError> {
        let SieveEvaluation { actions, mut claims, warnings, was_sent_on, .. } = judged;
        for ScriptWarning { path, text } in warnings {
            match path {
                Some(path) => {
                    let script = format!("Sieve script {} for {}", path.display(), arrival.account.user);
                    self.warn_script(arrival, &script, &text);
                }
                None => self.warn_active_script(arrival, &text),
            }
        }

        let mut stores = Vec::new();
        let mut redirects = Vec::new();
        let mut generated = Vec::new();
        for action in actions {
            match action {
                Action::Store(store) => {
                    let is_kept = store.mailbox.is_inbox();
                    arrival.report.action(if is_kept {
                        "keep".into()
                    } else {
                        format!("fileinto {}", store.mailbox)
                    });
                    stores.push(store);
                }
                Action::Redirect { to, header } => redirects.push(RedirectTarget { to, header }),
                Action::Write(letter) => generated.push(letter),
                Action::Reject(reason) => {
                    arrival.report.action("reject");
                    return Err(DeliveryError::Reply(rejected(&reason)));
                }
            }
        }
        if stores.is_empty() && redirects.is_empty() {
            arrival.report.action("discard");
        }

        let stays = match &self.relay {
            _ if redirects.is_empty() => None,
            None => Some("cannot redirect: [sieve] has no submission, and [relay] has no MTA"),
            Some(_) if was_sent_on => {
                Some("redirect loop: this message was redirected before, and it came back")
            }
            Some(_) => None,
        };
        if let Some(why) = stays {
            self.warn_active_script(arrival, &format!("{why}; messages stay in INBOX"));
            arrival.check_fallback()?;
            redirects.clear();
            keep(&mut stores);
        }

        if self.relay.is_none() && !generated.is_empty() {
            self.warn_active_script(
                arrival,
                "cannot send auto-replies or notifications: [sieve] has no submission, and [relay] has no MTA",
            );
            generated.clear();
        }
        for answer in generated.iter().filter_map(|letter| letter.remembered) {
            claims.add(answer, true);
        }
        Ok(DeliveryPlan { stores, redirects, generated, claims })
    }

    /// Stores the message in each mailbox that does not have it yet, and returns the completed steps. Once
    /// one copy is stored, exceeding the quota does not bounce the message. It can still cause a temporary
    /// failure.
    async fn store_copies(
        &self,
        arrival: &DeliveryContext<'_>,
        stores: &[Store],
    ) -> Result<Vec<SieveHistoryKey>, Refused> {
        let mut stored = Vec::new();
        let mut is_there = false;
        for store in stores {
            let step = arrival.steps.stored(store);
            if arrival.is_done(step) {
                arrival.report.stored(&store.mailbox);
                is_there = true;
                continue;
            }

            match self.store_or_keep(arrival, store).await {
                Ok(()) => {
                    is_there = true;
                    stored.push(step);
                }
                Err(why @ Refused::OverQuota { .. }) if is_there && !self.rules().full_tempfail => {
                    let name = store.mailbox.as_str();
                    self.warn_active_script(
                        arrival,
                        &format!("a message was stored in another mailbox, but not in {name}: {why}"),
                    );
                }
                Err(why) => {
                    self.record_history_best_effort(arrival, stored.into_iter().map(done).collect()).await;
                    return Err(why);
                }
            }
        }
        Ok(stored)
    }

    fn is_in_other_account(&self, arrival: &DeliveryContext<'_>, store: &Store) -> bool {
        arrival.account.snapshot().is_some_and(|own| self.sharing.account_for(&own, &store.mailbox).is_some())
    }

    /// Stores the message in the requested mailbox, or in INBOX if that mailbox cannot take it.
    async fn store_or_keep(&self, arrival: &DeliveryContext<'_>, store: &Store) -> Result<(), Refused> {
        let refused = match self.store_in_mailbox(arrival, store).await {
            Ok(()) => return Ok(()),
            Err(refused) if is_mailbox_error(&refused) && !arrival.is_stored => refused,
            Err(refused) => return Err(refused),
        };
        let name = store.mailbox.as_str();
        self.warn_active_script(
            arrival,
            &format!("a message could not be put into {name}, and is in INBOX: {refused}"),
        );
        self.store_in_mailbox(arrival, &Store { header: store.header.clone(), ..implicit_keep() }).await
    }

    async fn store_in_mailbox(&self, arrival: &DeliveryContext<'_>, store: &Store) -> Result<(), Refused> {
        let mut delivery = append(&arrival.append, store);
        delivery.create &= !self.sharing.reserves(&store.mailbox);
        if store.create && self.lmtp.subscribe_mailboxes {
            self.create_mailbox(arrival.account, &store.mailbox).await?;
        }
        for message in &mut delivery.messages {
            message.body = self.with_header(arrival, &message.body, store.header.as_ref()).await?;
        }

        let own = arrival.account.snapshot();
        match own.and_then(|own| self.sharing.account_for(&own, &store.mailbox)) {
            Some(host) => self.store_shared(arrival, store, &host, delivery).await?,
            None => drop(arrival.account.change(Change::Append(delivery)).await?),
        }
        arrival.report.stored(&store.mailbox);
        Ok(())
    }

    /// Redirects the message, and keeps it in INBOX if an address is permanently refused. If the last
    /// redirect succeeds, returns its step, which is not yet recorded.
    async fn send_redirects(
        &self,
        arrival: &DeliveryContext<'_>,
        stores: &[Store],
        redirects: &[RedirectTarget],
    ) -> Result<Option<SieveHistoryKey>, DeliveryError> {
        let Some(relay) = &self.relay else { return Ok(None) };
        let Some(message) = arrival.append.messages.first() else { return Ok(None) };

        let mut stays = false;
        let mut last = None;
        let until = time::now() + REDIRECTS_TIMEOUT;
        for (index, RedirectTarget { to, header }) in redirects.iter().enumerate() {
            let step = arrival.steps.redirected(to);
            if arrival.is_done(step) {
                continue;
            }

            let body = self.with_header_to_send(arrival, &message.body, header.as_ref()).await?;
            let message = Outgoing::redirected(&self.threads, &arrival.account.user, &body);
            // A bounce keeps its null sender, or it could start a loop.
            let Envelope { sender, recipient, .. } = arrival.envelope;
            let sender =
                if self.config.redirect_from_recipient && !sender.is_empty() { recipient } else { sender };

            match relay.send(Letter { sender, recipients: &[to], message, client: None }, until).await {
                Ok(_) => {
                    arrival.report.action(format!("redirect {to}"));
                    if index + 1 < redirects.len() {
                        self.record_history_best_effort(arrival, vec![done(step)]).await;
                    } else {
                        last = Some(step);
                    }
                }
                Err(
                    why @ (SendError::Never(_)
                    | SendError::NoRecipients { .. }
                    | SendError::TooLarge { .. }
                    | SendError::TooManyRecipients { .. }),
                ) => {
                    arrival.check_fallback()?;
                    stays = true;
                    self.warn_active_script(
                        arrival,
                        &format!("a message could not be redirected to {to}, and is in INBOX: {why}"),
                    );
                }
                Err(SendError::Unavailable(why) | SendError::Later(why) | SendError::Unknown(why)) => {
                    tracing::warn!(
                        user = arrival.account.user,
                        to,
                        why,
                        "cannot redirect a message now; the delivery is deferred"
                    );
                    let text = "Message could not be sent on, try again".to_owned();
                    let reply = LmtpReply { code: 451, enhanced: "4.3.0", text };
                    return Err(DeliveryError::Failed(reply, ClientOutcome::of_relay(&why)));
                }
            }
        }

        if stays && !stores.iter().any(|store| store.mailbox.is_inbox()) {
            self.store_or_keep(arrival, &implicit_keep()).await?;
        }
        Ok(last)
    }

    /// Sends auto-replies and notifications. Returns updates that remove the history of unsent replies, so
    /// that the next message triggers them again.
    async fn send_auto_replies(
        &self,
        arrival: &DeliveryContext<'_>,
        letters: Vec<GeneratedMail>,
    ) -> Vec<SieveHistoryEntry> {
        let mut unanswered = Vec::new();
        let Some(relay) = &self.relay else { return unanswered };

        let until = time::now() + AUTO_REPLIES_TIMEOUT;
        for GeneratedMail { to, message, remembered } in letters {
            let sender = if self.config.vacation_from_recipient && remembered.is_some() {
                &*arrival.envelope.recipient
            } else {
                ""
            };
            let message = Outgoing::generated(&self.threads, message);
            match relay.send(Letter { sender, recipients: &[&to], message, client: None }, until).await {
                Ok(_) => {
                    let action = if remembered.is_some() { "vacation" } else { "notify" };
                    arrival.report.action(format!("{action} {to}"));
                }
                Err(SendError::Unknown(why)) => {
                    self.warn_active_script(
                        arrival,
                        &format!("a message to {to} may not have been sent: {why}"),
                    );
                }
                Err(why) => {
                    self.warn_active_script(arrival, &format!("a message to {to} could not be sent: {why}"));
                    unanswered.extend(remembered.map(|answer| forgotten(answer.key.0)));
                }
            }
        }
        unanswered
    }

    /// Commits history updates. After a success, the next evaluation sees them.
    async fn record_history(
        &self,
        arrival: &DeliveryContext<'_>,
        states: Vec<SieveHistoryEntry>,
    ) -> Result<(), Refused> {
        if states.is_empty() {
            return Ok(());
        }
        let written = arrival.account.change(Change::RecordSieveHistory(states)).await.map(drop);
        if let Err(why) = &written {
            tracing::warn!(user = arrival.account.user, %why, "cannot record the Sieve history; the script's actions may be repeated");
        }
        written
    }

    /// Like [`Filter::record_history`], but ignores failure, because the message is already committed.
    async fn record_history_best_effort(
        &self,
        arrival: &DeliveryContext<'_>,
        states: Vec<SieveHistoryEntry>,
    ) {
        drop(self.record_history(arrival, states).await);
    }

    fn warn_active_script(&self, arrival: &DeliveryContext<'_>, what: &str) {
        let user = &arrival.account.user;
        let script = match &arrival.script {
            Some(script) => format!("Sieve script \"{script}\" of {user}"),
            None => format!("the operator's Sieve scripts for {user}"),
        };
        self.warn_script(arrival, &script, what);
    }

    /// Logs a script warning, at most once an hour for the same account and text.
    fn warn_script(&self, arrival: &DeliveryContext<'_>, script: &str, what: &str) {
        if let Some(what) = self.log_limiter.admit(arrival.account.id, what, time::now()) {
            tracing::warn!("{script}: {what}");
        }
    }
}

/// Keeps a message that no mailbox of the account gets from escaping a legal hold or a retention period.
async fn retain_if_held(account: &Arc<Account>, delivered: &Append) -> Result<(), Refused> {
    // With the key of INBOX, a retry would be taken as stored there if the script had changed meanwhile.
    let delivery = delivered.delivery.map(|key| DeliveryKey::derive(&key.0.to_le_bytes(), "\0discard"));
    let append = Append { mailbox: MailboxName::inbox(), create: true, delivery, ..delivered.clone() };
    account.change(Change::Discard(append)).await.map(drop)
}

/// The default action: store in INBOX.
fn implicit_keep() -> Store {
    Store {
        mailbox: MailboxName::inbox(),
        create: true,
        flags: Default::default(),
        keywords: Default::default(),
        header: Default::default(),
    }
}

fn keep(stores: &mut Vec<Store>) {
    if !stores.iter().any(|store| store.mailbox.is_inbox()) {
        stores.push(implicit_keep());
    }
}

fn flags_of(store: &Store) -> impl Iterator<Item = Flag> {
    store.flags.iter().map(Flag::System).chain(store.keywords.iter().cloned().map(Flag::Keyword))
}

/// Builds the append request for one mailbox. INBOX uses the same delivery key as a delivery without a
/// script.
fn append(delivered: &Append, store: &Store) -> Append {
    let flags: Vec<Flag> = flags_of(store).collect();
    let key = |key: DeliveryKey| match store.mailbox.is_inbox() {
        true => key,
        false => DeliveryKey::derive(&key.0.to_le_bytes(), store.mailbox.as_str()),
    };
    Append {
        mailbox: store.mailbox.clone(),
        create: store.create || store.mailbox.is_inbox(),
        messages: delivered
            .messages
            .iter()
            .map(|message| NewMessage { flags: [&message.flags[..], &flags].concat(), ..message.clone() })
            .collect(),
        delivery: delivered.delivery.map(key),
        ignores_quota: delivered.ignores_quota,
    }
}

/// Whether another mailbox of the account might still accept the message.
fn is_mailbox_error(refused: &Refused) -> bool {
    match refused {
        Refused::NoMailbox(_)
        | Refused::MailboxGone
        | Refused::MailboxExists(_)
        | Refused::CannotDo { .. }
        | Refused::BadName(_)
        | Refused::Limit { .. } => true,
        Refused::Script(_)
        | Refused::Annotation(_)
        | Refused::Access(_)
        | Refused::OverQuota { .. }
        | Refused::NoSpace(_)
        | Refused::NotOwner
        | Refused::NoMajority
        | Refused::NotStored(_)
        | Refused::Unknown
        | Refused::Unavailable(_) => false,
    }
}

/// Builds the LMTP refusal for a Sieve `reject` (RFC 5429 §2.1). A reply is one line of ASCII, so a non-ASCII
/// reason can become unreadable and gets an explanatory prefix.
fn rejected(reason: &str) -> LmtpReply {
    let text = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    let text =
        if text.is_ascii() { text } else { format!("Rejected by the recipient's mail filter: {text}") };
    LmtpReply { code: 550, enhanced: "5.7.1", text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_tempfail_makes_over_quota_a_temporary_failure() {
        let over = || Refused::OverQuota { what: "bytes", used: 1, limit: 1, more: 1 };
        let code = |why, tempfail| DeliveryError::Refused(why).with_tempfail(tempfail).reply().code;
        assert_eq!(code(over(), false), 552);
        assert_eq!(code(over(), true), 452);
        assert_eq!(code(Refused::NotOwner, true), 451);
    }
}
