//! Finds the messages that match a QUERY, grouped by mailbox.

use std::collections::HashSet;
use std::sync::Arc;

use account::api::admin::ExpungedMail;
use account::handle::AccountHandle;
use account::reader::Reader;
use account::snapshot::Snapshot;
use account::{MailboxView, MessageView};
use model::{MailboxName, Uid};

use super::namespaces::elsewhere;
use super::query::ParsedQuery;
use super::users::OpenAccount;
use super::{AdminContext, AdminError, ErrorKind};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// Messages per search call.
const BATCH: usize = 100;
/// Messages per change request.
pub const CHANGE_BATCH: usize = 1000;

/// The matching messages of one mailbox.
pub struct MailboxMatches {
    pub name: MailboxName,
    pub view: Arc<MailboxView>,
    /// In ascending UID order.
    pub messages: Vec<MessageView>,
}

impl MailboxMatches {
    pub fn uids(&self) -> Vec<Uid> {
        self.messages.iter().map(|message| message.uid).collect()
    }
}

/// The mailboxes to search: either the current views, or views of retained expunged messages.
pub type SearchedMailboxes = Vec<(MailboxName, Arc<MailboxView>)>;

pub fn current_mailboxes(one: &OpenAccount) -> Result<SearchedMailboxes, AdminError> {
    Ok(mailboxes_of(&*one.snapshot()?))
}

pub fn mailboxes_of(snapshot: &Snapshot) -> SearchedMailboxes {
    let all = snapshot.mailboxes.iter();
    all.filter_map(|(name, entry)| Some((name.clone(), Arc::clone(entry.view.as_ref()?)))).collect()
}

/// Returns the retained expunged messages, under their former mailbox names and UIDs.
pub async fn expunged(context: &AdminContext, one: &OpenAccount) -> Result<SearchedMailboxes, AdminError> {
    let ExpungedMail(mailboxes) = one.account.list_expunged().await?;
    if mailboxes.is_empty()
        && context.running.config.mail.hold_expunged.length.is_zero()
        && one.account.files().retention().is_zero()
    {
        return Err(AdminError::new(
            ErrorKind::NotFound,
            "expunged messages are not kept here: mail.hold_expunged is \"0s\". `roost undo` reaches five minutes back. If their files vanished here, try at another site",
        ));
    }
    Ok(mailboxes.into_iter().collect())
}

/// Searches the mailboxes, blocking the thread. If the query needs a message's content, a missing file is a
/// non-match and any other read failure is an error. So is a mailbox of another account, which would never match.
pub fn search(
    one: &OpenAccount,
    mailboxes: &SearchedMailboxes,
    reader: &Reader,
    typed: &ParsedQuery,
) -> Result<Vec<MailboxMatches>, AdminError> {
    for pattern in typed.mailboxes() {
        if let Some(other) = one.other_account(pattern)? {
            return Err(elsewhere(pattern, &other));
        }
    }

    let account = &one.account;
    let mut all = Vec::new();
    for (name, view) in mailboxes {
        let query = typed.for_mailbox(name, view, time::unix_s())?;
        // The index follows the current mailboxes, and expunged mail has views of its own.
        let is_current = account.snapshot().is_some_and(|snapshot| {
            snapshot
                .by_id(view.id)
                .and_then(|(_, entry)| entry.view.as_ref())
                .is_some_and(|current| Arc::ptr_eq(current, view))
        });
        let query = if is_current { account.narrow(view, &query).unwrap_or(query) } else { query };

        let mut messages = Vec::new();
        let mut unsure: Vec<MessageView> = Vec::new();
        for message in view.iter() {
            match query.decide(&message) {
                Some(true) => messages.push(message.clone()),
                Some(false) => {}
                None => unsure.push(message.clone()),
            }
        }

        for batch in unsure.chunks(BATCH) {
            let answers = reader.search(time::wall(), view.id, batch, &query);
            for (message, answer) in batch.iter().zip(answers) {
                match answer {
                    Ok(true) => messages.push(message.clone()),
                    Ok(false) | Err(account::ReadError::Gone) => {}
                    Err(error) => return Err(unreadable(name, message, error)),
                }
            }
        }

        if !messages.is_empty() {
            messages.sort_by_key(|message| message.uid);
            all.push(MailboxMatches { name: name.clone(), view: Arc::clone(view), messages });
        }
    }
    Ok(all)
}

/// Searches the account's current mailboxes on an I/O thread.
pub async fn search_account(
    one: &OpenAccount,
    typed: &ParsedQuery,
) -> Result<Vec<MailboxMatches>, AdminError> {
    search_in(one, current_mailboxes(one)?, typed).await
}

pub async fn search_in(
    one: &OpenAccount,
    mailboxes: SearchedMailboxes,
    typed: &ParsedQuery,
) -> Result<Vec<MailboxMatches>, AdminError> {
    let searched = one.clone();
    let reader = one.reader()?;
    let typed = typed.clone();
    one.services
        .threads
        .run(Whose::Node, IoClass::Command, move || search(&searched, &mailboxes, &reader, &typed))
        .await?
}

/// Like [`search_in`], but also returns the missing and damaged messages whose content would have decided.
pub async fn search_or_damaged(
    one: &OpenAccount,
    mailboxes: SearchedMailboxes,
    typed: &ParsedQuery,
) -> Result<Vec<MailboxMatches>, AdminError> {
    let found = search_in(one, mailboxes.clone(), typed).await?;
    let matching: HashSet<_> =
        found.iter().flat_map(|mailbox| &mailbox.messages).map(|message| message.entry).collect();

    let reader = one.reader()?;
    let typed = typed.clone();
    let add_damaged = move || -> Result<_, AdminError> {
        let mut all = Vec::new();
        for (name, view) in mailboxes {
            let query = typed.for_mailbox(&name, &view, time::unix_s())?;
            let mut messages = Vec::new();
            for message in view.iter() {
                let is_intact = || {
                    is_intact(&reader, &view, &message).map_err(|error| unreadable(&name, &message, error))
                };
                if matching.contains(&message.entry) || query.decide(&message).is_none() && !is_intact()? {
                    messages.push(message);
                }
            }
            all.push(MailboxMatches { name, view, messages });
        }
        Ok(all)
    };
    one.services.threads.run(Whose::Node, IoClass::Command, add_damaged).await?
}

fn is_intact(reader: &Reader, view: &MailboxView, message: &MessageView) -> Result<bool, account::ReadError> {
    match reader.open(view.id, message) {
        Err(account::ReadError::Gone) => Ok(false),
        body => Ok(store::format::examine(&body?, 0)?.content == message.content.id()),
    }
}

pub fn unreadable(name: &MailboxName, message: &MessageView, error: account::ReadError) -> AdminError {
    let failure = AdminError::from(error);
    AdminError::new(failure.kind, format!("{name}, UID {}: {failure}", message.uid))
}
