//! Gives the messages of an account their pending, lost or damaged bodies. They keep their UIDs.

use std::collections::HashSet;
use std::sync::Arc;

use account::api::reinstate::Reinstate;
use account::handle::AccountHandle;
use account::{MessageView, Snapshot};
use backup::BodyId;
use model::{AccountState, EntryId, MailboxId, Uid};

use super::RestoreOptions;
use super::at_owner::AccountRestore;
use super::source::{BATCH_MESSAGES, Fetched, Source, blocking};
use crate::admin::AdminError;

/// The order is that in which bodies are stored, because a message is shown only after those with lower UIDs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WantedBody {
    /// `None` for removed mail.
    mailbox: Option<MailboxId>,
    uid: Option<Uid>,
    entry: EntryId,
    body: BodyId,
}

impl AccountRestore<'_> {
    pub(super) async fn refill(&mut self) -> Result<(), AdminError> {
        let wanted = self.find_absent().await?;
        if self.options.dry_run {
            self.report.refilled = wanted.iter().filter(|wanted| wanted.mailbox.is_some()).count() as u64;
            return Ok(());
        }

        let mut done = 0;
        while done < wanted.len() {
            let ids = wanted[done..].iter().take(BATCH_MESSAGES).map(|wanted| wanted.body).collect();
            let mut bodies = Vec::new();
            for fetched in self.source.fetch(self.context, self.one, ids).await? {
                let wanted = &wanted[done];
                done += 1;
                match fetched {
                    Fetched::Body(body) => {
                        bodies.push((wanted.entry, body));
                        self.report.refilled += u64::from(wanted.mailbox.is_some() && !self.report.whole);
                    }
                    Fetched::Damaged(error) => self.note_damaged(wanted, &error)?,
                }
            }

            self.one.account.request(Reinstate::Bodies(bodies).into()).await?;
            self.progress(done, wanted.len()).await?;
        }
        Ok(())
    }

    fn note_damaged(&mut self, wanted: &WantedBody, error: &backup::Error) -> Result<(), AdminError> {
        let snapshot = self.one.snapshot()?;
        let which = match (wanted.mailbox.and_then(|id| snapshot.by_id(id)), wanted.uid) {
            (Some((name, _)), Some(uid)) => format!("{name}, UID {uid}"),
            (Some((name, _)), None) => format!("{name}, message {}", wanted.entry),
            (None, _) => format!("removed message {}", wanted.entry),
        };
        self.report.problems.push(format!("{which}: {error}"));
        if self.report.whole && wanted.mailbox.is_some() {
            self.report.messages = self.report.messages.saturating_sub(1);
        }
        Ok(())
    }

    async fn find_absent(&self) -> Result<Vec<WantedBody>, AdminError> {
        let account = &self.one.account;
        let state = account.state().await?;
        let source = Arc::clone(&self.source);
        let options = self.options.clone();
        let candidates = blocking(self.context, move || Ok(candidates(&state, &source, &options)));
        let mut wanted = candidates.await?;

        let mut present = HashSet::new();
        for some in wanted.chunks(BATCH_MESSAGES) {
            let removed: Vec<_> =
                some.iter().filter(|one| one.mailbox.is_none()).map(|one| one.entry).collect();
            if !removed.is_empty() && !self.options.dry_run && !self.report.whole {
                account.repair_kept(removed).await?;
            }
            let entries = some.iter().map(|one| one.entry).collect();
            present.extend(account.locate(entries).await?.into_iter().map(|body| body.entry));
        }

        let snapshot = self.one.snapshot()?;
        let reader = self.one.reader()?;
        blocking(self.context, move || {
            for (_, view) in snapshot.mailboxes.views() {
                for damaged in
                    reader.find_damaged(view, |message: &MessageView| present.contains(&message.entry))?
                {
                    present.remove(&damaged);
                }
            }
            wanted.retain(|one| !present.contains(&one.entry));
            Ok(wanted)
        })
        .await
    }
}

/// The account's messages for which the backup has a body, or ought to have one.
fn candidates(state: &AccountState, source: &Source, options: &RestoreOptions) -> Vec<WantedBody> {
    let mut wanted = Vec::new();
    for (entry, known) in state.entries() {
        let body = BodyId::of(known.header());
        let place = state.place_of(entry);
        let mailbox = place.map(|place| place.mailbox);
        let is_saved = match place {
            Some(_) => source.state.has_entry(entry) || source.has(body),
            None => source.state.has_entry(entry) && source.lists(body),
        };

        if is_saved && is_selected(mailbox, &source.snapshot, options) {
            let uid = place.and_then(|place| Some(place.uid?.1));
            wanted.push(WantedBody { mailbox, uid, entry, body });
        }
    }
    wanted.sort_unstable();
    wanted
}

fn is_selected(mailbox: Option<MailboxId>, saved: &Snapshot, options: &RestoreOptions) -> bool {
    options.mailbox.is_empty()
        || mailbox.and_then(|id| saved.by_id(id)).is_some_and(|(name, _)| options.selects(name))
}
