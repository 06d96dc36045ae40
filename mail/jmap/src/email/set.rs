//! `Email/set`: updating and destroying.
//!
//! Adding a mailbox is a copy, removing one is an expunge, and replacing one is a move, so that the rules for conflicts
//! between sites are those of IMAP. The same step of many Emails is one request.
//!
//! An Email's steps are not one commit. The steps that a quota or a limit can refuse come first, and the last copy never
//! goes before the new one is durable. If a later step fails, the call ends with `serverPartialFail`.

use std::collections::{BTreeMap, BTreeSet};

use account::api::{EditFlags, Expunge, FlagEdit, MailboxRef};
use account::{Change, Reply};
use model::rights::Right;
use model::{Flag, MailboxId, MailboxName, MessageId, Uid};
use serde_json::Value;

use super::{flag_of, is_of_message, keyword_of};
use crate::index::{Email, Placement};
use crate::scope::Scope;
use crate::standard::set::{SetArguments, SetOutcome, check_settable};
use crate::standard::{email_id, mailbox_id, unescape};
use crate::{Account, Error, ErrorKind, Object, Result};

pub(super) const REMOVAL_RIGHTS: [Right; 2] = [Right::Trash, Right::Expunge];

/// The changes to `keywords` or `mailboxIds`.
#[derive(Default)]
struct SetPatch {
    /// Whether all members that are not named go.
    replaces: bool,
    /// Whether each one is to be a member.
    members: BTreeMap<String, bool>,
}

/// What an Email is to become.
#[derive(Default)]
struct Goal {
    /// Empty to destroy the Email.
    mailboxes: BTreeSet<MailboxId>,
    set: Vec<Flag>,
    cleared: Vec<Flag>,
}

/// What is done to entries of one mailbox. Steps run in the order of the variants.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Copy { to: MailboxId },
    SetFlags(Vec<String>),
    ClearFlags(Vec<String>),
    Move { to: MailboxId },
    Expunge,
}

type Steps = BTreeMap<(Step, MailboxId), Vec<(MessageId, Uid)>>;

impl SetPatch {
    fn of(patch: &Object, name: &str) -> Result<Self> {
        let mut changes = Self::default();
        for (path, value) in patch {
            let Some(member) = path.strip_prefix(name).and_then(|rest| rest.strip_prefix('/')) else {
                continue;
            };
            if member.contains('/') || patch.contains_key(name) {
                return Err(ErrorKind::InvalidPatch.because(format!("{path} cannot be patched")));
            }
            // Some clients remove a member with false.
            let is_member = if value.is_null() { Some(false) } else { value.as_bool() };
            changes.members.insert(unescape(member), is_member.ok_or_else(|| not_a_set(name))?);
        }

        if patch.contains_key(name) {
            changes = Self {
                replaces: true,
                members: members_of(patch, name)?.map(|member| (member, true)).collect(),
            };
        }
        Ok(changes)
    }
}

fn not_a_set(name: &str) -> Error {
    Error::invalid_property(name, "each member needs the value true")
}

/// Reads a property such as `keywords`.
pub(super) fn members_of(object: &Object, name: &str) -> Result<impl Iterator<Item = String> + use<>> {
    let members: BTreeMap<String, bool> = crate::standard::property(object, name)?.unwrap_or_default();
    if members.values().all(|is_member| *is_member) { Ok(members.into_keys()) } else { Err(not_a_set(name)) }
}

pub(super) fn valid_flag(keyword: &str) -> Result<Flag> {
    flag_of(keyword).ok_or_else(|| Error::invalid_property("keywords", "a keyword is invalid or too long"))
}

impl Account {
    pub(crate) async fn set_emails(&self, arguments: SetArguments) -> Result<Value> {
        arguments.check_count()?;
        self.check_state(arguments.if_in_state.as_deref(), is_of_message).await?;
        let old_state = self.scope()?.state();

        let mut outcome = SetOutcome::default();
        for (creation_id, new) in arguments.create {
            outcome.create(self, creation_id, self.create_email(new).await)?;
        }

        let destroy = self.without_repeats(&arguments.destroy);
        let update: BTreeMap<String, Object> =
            arguments.update.into_iter().map(|(id, patch)| (self.resolve(&id), patch)).collect();
        let (scope, emails) =
            self.current(update.keys().chain(&destroy).filter_map(|id| email_id(id)).collect()).await?;
        let find =
            |id: &str| email_id(id).and_then(|id| emails.get_key_value(&id)).ok_or_else(Error::not_found);

        let mut goals = BTreeMap::new();
        let mut updates = Vec::new();
        for (id, patch) in update {
            let goal = match find(&id) {
                Ok(_) if destroy.contains(&id) => {
                    Err(ErrorKind::WillDestroy.because("the call destroys this Email"))
                }
                Ok((id, email)) => self.goal_of(&scope, *id, email, patch).await.map(|goal| (*id, goal)),
                Err(error) => Err(error),
            };
            match goal {
                Ok((known, goal)) => {
                    goals.insert(known, goal);
                    updates.push(known);
                }
                Err(error) => outcome.update(id, Err(error))?,
            }
        }
        for id in destroy {
            let may_remove = |email: &Email| {
                email.mailboxes().try_for_each(|mailbox| scope.require(mailbox, &REMOVAL_RIGHTS))
            };
            match find(&id).and_then(|(known, email)| may_remove(email).map(|()| *known)) {
                Ok(known) => drop(goals.insert(known, Goal::default())),
                Err(error) => outcome.destroy(id, Err(error))?,
            }
        }

        let mut refused = self.reach(scope, emails, &goals).await?;
        for id in goals.keys() {
            let result = refused.remove(id).map_or(Ok(()), Err);
            if updates.contains(id) {
                outcome.update(id.to_string(), result)
            } else {
                outcome.destroy(id.to_string(), result)
            }?;
        }
        Ok(outcome.into_response(old_state, self.scope()?.state()))
    }

    /// Those of the Emails that exist, and the moment at which they were so.
    pub(super) async fn current(&self, ids: Vec<MessageId>) -> Result<(Scope, BTreeMap<MessageId, Email>)> {
        if ids.is_empty() {
            return Ok((self.scope()?, BTreeMap::new()));
        }

        let found = self.with_index(move |_, scope, index| {
            let emails = ids.into_iter().filter_map(|id| Some((id, index.emails.email(id)?)));
            Ok((std::sync::Arc::clone(&scope.whole), emails.collect()))
        });
        let (snapshot, emails) = found.await?;
        Ok((self.scope_of(snapshot)?, emails))
    }

    /// A mailbox to which the user may add Emails.
    pub(super) fn destination(&self, scope: &Scope, id: &str) -> Result<MailboxId> {
        let known =
            mailbox_id(&self.resolve(id)).filter(|id| scope.node(*id).is_some_and(|node| node.exists));
        let id = known.ok_or_else(|| {
            Error::invalid_property("mailboxIds", "there is no such mailbox, or it holds no Emails")
        })?;
        scope.require(id, &[Right::Insert]).map(|()| id)
    }

    async fn goal_of(&self, scope: &Scope, id: MessageId, email: &Email, patch: Object) -> Result<Goal> {
        let keywords = SetPatch::of(&patch, "keywords")?;
        let mailboxes = SetPatch::of(&patch, "mailboxIds")?;
        self.check_unchanged(id, patch).await?;

        let mut goal = Goal {
            mailboxes: email.mailboxes().filter(|_| !mailboxes.replaces).collect(),
            ..Goal::default()
        };
        for (member, is_member) in &mailboxes.members {
            match mailbox_id(&self.resolve(member)).filter(|mailbox| email.is_in(*mailbox)) {
                Some(present) if *is_member => drop(goal.mailboxes.insert(present)),
                Some(present) => drop(goal.mailboxes.remove(&present)),
                None if *is_member => drop(goal.mailboxes.insert(self.destination(scope, member)?)),
                None => {}
            }
        }
        if goal.mailboxes.is_empty() {
            return Err(Error::invalid_property("mailboxIds", "an Email needs a mailbox"));
        }

        for (keyword, is_member) in &keywords.members {
            if *is_member { &mut goal.set } else { &mut goal.cleared }.push(valid_flag(keyword)?);
        }
        if keywords.replaces {
            let present = email.placements.iter().flat_map(Placement::flags);
            goal.cleared =
                present.filter(|flag| keyword_of(flag).is_some() && !goal.set.contains(flag)).collect();
        }
        goal.check_rights(scope, email)?;
        Ok(goal)
    }

    /// A patch may repeat immutable properties (RFC 8620 §5.3).
    async fn check_unchanged(&self, id: MessageId, mut patch: Object) -> Result<()> {
        patch.retain(|path, _| !matches!(path.split('/').next(), Some("keywords" | "mailboxIds")));
        if patch.is_empty() {
            return Ok(());
        }

        match self.email_properties(id, patch.keys().cloned().collect()).await {
            Ok(present) => patch.retain(|name, value| present.get(name) != Some(value)),
            Err(error) if error.ends_call() => return Err(error),
            Err(_) => {}
        }
        check_settable(&patch, &[])
    }

    /// Takes the Emails to their goals. Returns the errors of those that stay as they were.
    async fn reach(
        &self,
        scope: Scope,
        emails: BTreeMap<MessageId, Email>,
        goals: &BTreeMap<MessageId, Goal>,
    ) -> Result<BTreeMap<MessageId, Error>> {
        let mut progress = Progress::default();
        let (copies, mut others): (Steps, Steps) =
            plan(&emails, goals).into_iter().partition(|((step, _), _)| matches!(step, Step::Copy { .. }));
        let mut scope = scope;

        if !copies.is_empty() {
            self.take_steps(&scope, copies, &mut progress).await?;
            // The copies need the new flags too.
            let (now, emails) = self.current(goals.keys().copied().collect()).await?;
            let is_of_flags = |step: &Step| matches!(step, Step::SetFlags(_) | Step::ClearFlags(_));
            others.retain(|(step, _), _| !is_of_flags(step));
            others.extend(plan(&emails, goals).into_iter().filter(|((step, _), _)| is_of_flags(step)));
            if others.keys().any(|(_, mailbox)| {
                now.view(*mailbox)
                    .zip(scope.view(*mailbox))
                    .is_some_and(|(is, was)| is.uid_validity != was.uid_validity)
            }) {
                return Err(interfered());
            }
            scope = now;
        }

        self.take_steps(&scope, others, &mut progress).await?;
        Ok(progress.refused)
    }

    async fn take_steps(&self, scope: &Scope, steps: Steps, progress: &mut Progress) -> Result<()> {
        for ((step, mailbox), mut entries) in steps {
            entries.retain(|(id, _)| !progress.refused.contains_key(id));
            let mut uids: Vec<Uid> = entries.iter().map(|(_, uid)| *uid).collect();
            uids.sort_unstable();
            if uids.is_empty() {
                continue;
            }

            let ids = entries.into_iter().map(|(id, _)| id);
            match self.take_step(scope, &step, mailbox, uids).await {
                Ok(()) => progress.changed.extend(ids),
                Err(error) if error.ends_call() => return Err(error),
                Err(error) if ids.clone().any(|id| progress.changed.contains(&id)) => {
                    return Err(error.partly_done());
                }
                Err(error) => progress.refused.extend(ids.map(|id| (id, error.clone()))),
            }
        }
        Ok(())
    }

    async fn take_step(&self, scope: &Scope, step: &Step, mailbox: MailboxId, uids: Vec<Uid>) -> Result<()> {
        let from = MailboxRef::from(&**scope.view(mailbox).ok_or_else(Error::not_found)?);
        let edit = |edit, flags: &[String]| {
            let flags = flags.iter().filter_map(|flag| Flag::parse(flag)).collect();
            Change::EditFlags(EditFlags {
                mailbox: from,
                uids: uids.clone(),
                edit,
                flags,
                unchanged_since: None,
            })
        };
        let change = match step {
            Step::Copy { to } => Change::Copy { from, uids: uids.clone(), to: name_of(scope, *to)? },
            Step::SetFlags(flags) => edit(FlagEdit::Add, flags),
            Step::ClearFlags(flags) => edit(FlagEdit::Remove, flags),
            Step::Move { to } => Change::Move { from, uids: uids.clone(), to: name_of(scope, *to)? },
            Step::Expunge => Change::Expunge { mailbox: from, which: Expunge::Exactly(uids.clone()) },
        };

        // The owner skips the entries that another client has just moved or removed.
        let response = self.change(scope, change).await?;
        let done = if let Reply::Copied { uids, awaited, .. } = &response.reply {
            uids.len() + awaited.len()
        } else if let Reply::Expunged { uids } = &response.reply {
            uids.len()
        } else {
            let view = response.snapshot.by_id(mailbox).and_then(|(_, entry)| entry.view.as_ref());
            uids.iter().filter(|uid| view.is_some_and(|view| view.rank_of(**uid).is_ok())).count()
        };
        if done < uids.len() {
            return Err(interfered());
        }
        Ok(())
    }
}

fn interfered() -> Error {
    ErrorKind::ServerPartialFail.because("another client has changed these Emails at the same time")
}

pub(super) fn name_of(scope: &Scope, mailbox: MailboxId) -> Result<MailboxName> {
    scope.request_name(&scope.node(mailbox).ok_or_else(Error::not_found)?.name)
}

#[derive(Default)]
struct Progress {
    changed: BTreeSet<MessageId>,
    refused: BTreeMap<MessageId, Error>,
}

impl Goal {
    /// The flags that an entry lacks, and those that it must lose.
    fn differences<'a>(&'a self, placement: &Placement) -> [Vec<&'a Flag>; 2] {
        let missing = self.set.iter().filter(|flag| !placement.has(flag)).collect();
        [missing, self.cleared.iter().filter(|flag| placement.has(flag)).collect()]
    }

    fn check_rights(&self, scope: &Scope, email: &Email) -> Result<()> {
        let changed = email.placements.iter().flat_map(|placement| self.differences(placement)).flatten();
        let rights: Vec<Right> = changed.map(Right::to_change).collect();
        for mailbox in email.mailboxes().chain(self.mailboxes.iter().copied()) {
            scope.require(mailbox, &rights)?;
            if !self.mailboxes.contains(&mailbox) {
                scope.require(mailbox, &REMOVAL_RIGHTS)?;
            }
        }
        Ok(())
    }
}

fn plan(emails: &BTreeMap<MessageId, Email>, goals: &BTreeMap<MessageId, Goal>) -> Steps {
    let mut steps = Steps::new();
    for (id, goal, email) in goals.iter().filter_map(|(id, goal)| Some((*id, goal, emails.get(id)?))) {
        let mut add = |step, placement: &Placement| {
            steps.entry((step, placement.mailbox)).or_default().push((id, placement.uid))
        };
        let names = |flags: Vec<&Flag>| flags.iter().map(|flag| flag.as_str().to_owned()).collect();

        let mut destinations = goal.mailboxes.iter().copied().filter(|mailbox| !email.is_in(*mailbox));
        for placement in &email.placements {
            if !goal.mailboxes.contains(&placement.mailbox) {
                let Some(to) = destinations.next() else {
                    add(Step::Expunge, placement);
                    continue;
                };
                add(Step::Move { to }, placement);
            }

            let [missing, surplus] = goal.differences(placement);
            if !missing.is_empty() {
                add(Step::SetFlags(names(missing)), placement);
            }
            if !surplus.is_empty() {
                add(Step::ClearFlags(names(surplus)), placement);
            }
        }
        for to in destinations {
            add(Step::Copy { to }, &email.placements[0]);
        }
    }
    steps
}
