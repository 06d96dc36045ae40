//! Carries out a request on a virtual mailbox as requests on its sources.

use std::collections::BTreeMap;

use model::{MailboxName, Uid};

use super::VirtualMailbox;
use crate::api::{AccountResponse, Change, EditFlags, Expunge, MailboxRef, Refused, Reply, Request};
use crate::snapshot::MailboxView;

type Outcome = Result<AccountResponse, Refused>;
/// Changes nothing, and returns the current snapshot.
const SNAPSHOT: Request = Request::Change(Change::Annotate { mailbox: None, changes: Vec::new() });

impl Request {
    /// The mailbox that the request names by id, and those that it names by name.
    fn mailboxes(&self) -> (Option<MailboxRef>, Vec<&MailboxName>) {
        if let Self::Translate { mailbox, .. } = self {
            return (Some((*mailbox).into()), Vec::new());
        }
        let Self::Change(change) = self else { return (None, Vec::new()) };

        match change {
            Change::Append(append) | Change::Discard(append) => (None, vec![&append.mailbox]),
            Change::Replace { from, append, .. } => (Some(*from), vec![&append.mailbox]),
            Change::Copy { from, to, .. } | Change::Move { from, to, .. } => (Some(*from), vec![to]),
            Change::EditFlags(EditFlags { mailbox, .. }) | Change::Expunge { mailbox, .. } => {
                (Some(*mailbox), Vec::new())
            }
            Change::Create { name, .. } | Change::Delete { name } | Change::Grant { mailbox: name, .. } => {
                (None, vec![name])
            }
            Change::Rename { from, to } => (None, vec![from, to]),
            Change::Annotate { mailbox, .. } => (None, mailbox.iter().collect()),
            Change::Subscribe { .. }
            | Change::PrivateSeen { .. }
            | Change::EditScript(_)
            | Change::RecordSieveHistory(_) => (None, Vec::new()),
        }
    }
}

impl VirtualMailbox {
    /// Refuses a request that would add to this mailbox or change the mailbox itself. Others pass.
    pub fn guard(&self, request: Request) -> Result<Request, Refused> {
        let name = &self.definition.name;
        if !request.mailboxes().1.contains(&name) {
            return Ok(request);
        }
        if matches!(&request, Request::Change(Change::Annotate { changes, .. }) if changes.is_empty())
            || matches!(&request, Request::Change(Change::Grant { grants, .. }) if grants.is_empty())
        {
            return Ok(SNAPSHOT);
        }
        Err(if matches!(request, Request::Change(Change::Create { .. })) {
            Refused::MailboxExists(name.clone())
        } else {
            Refused::CannotDo {
                name: name.clone(),
                why: "a virtual mailbox only shows the messages of other mailboxes",
            }
        })
    }

    /// Whether the request is about messages in this mailbox.
    pub fn is_subject_of(&self, request: &Request) -> bool {
        request.mailboxes().0.is_some_and(|subject| subject.mailbox == self.id)
    }

    /// Carries out such a request. `send` passes a request to the account's owner.
    pub async fn execute<F: Future<Output = Outcome>>(
        &self,
        request: Request,
        send: impl Fn(Request) -> F,
    ) -> Outcome {
        let known = request.mailboxes().0.and_then(|subject| subject.uid_validity);
        let view = self
            .view()
            .filter(|view| known.is_none_or(|known| known == view.uid_validity))
            .ok_or(Refused::MailboxGone)?;

        let reply = if let Request::Change(Change::EditFlags(edit)) = request {
            self.edit_flags(&view, edit, &send).await?
        } else if let Request::Change(Change::Expunge { which, .. }) = request {
            self.expunge(&view, which, &send).await?
        } else if let Request::Change(Change::Copy { uids, to, .. } | Change::Move { uids, to, .. }) =
            &request
        {
            self.copy(uids, to, matches!(request, Request::Change(Change::Move { .. })), &send).await?
        } else if let Request::Change(Change::Replace { uid, append, .. }) = request {
            let (from, uid) = self.origin(uid).ok_or(Refused::MailboxGone)?;
            return send(Request::Change(Change::Replace { from, uid, append })).await;
        } else {
            Reply::Translated { known_to: None }
        };
        Ok(AccountResponse { reply, ..send(SNAPSHOT).await? })
    }

    /// Groups messages by source. Each group maps the UIDs there to the UIDs here.
    fn by_source(&self, uids: &[Uid]) -> Vec<(MailboxRef, BTreeMap<Uid, Uid>)> {
        let mut groups = BTreeMap::new();
        for uid in uids {
            if let Some((source, real)) = self.origin(*uid) {
                groups
                    .entry((source.mailbox, source.uid_validity))
                    .or_insert((source, BTreeMap::new()))
                    .1
                    .insert(real, *uid);
            }
        }
        groups.into_values().collect()
    }

    async fn edit_flags<F: Future<Output = Outcome>>(
        &self,
        view: &MailboxView,
        mut edit: EditFlags,
        send: impl Fn(Request) -> F,
    ) -> Result<Reply, Refused> {
        let is_newer = |uid: &Uid| {
            edit.unchanged_since
                .zip(view.flags_of(*uid))
                .is_some_and(|(since, message)| message.modseq > since)
        };
        let (mut failed, uids): (Vec<Uid>, Vec<Uid>) = std::mem::take(&mut edit.uids)
            .into_iter()
            .filter(|uid| view.rank_of(*uid).is_ok())
            .partition(is_newer);
        for (mailbox, group) in self.by_source(&uids) {
            let response = send(Request::Change(Change::EditFlags(EditFlags {
                mailbox,
                uids: group.keys().copied().collect(),
                ..edit.clone()
            })))
            .await?;
            if let Reply::FlagsEdited { modified } = response.reply {
                failed.extend(modified.iter().filter_map(|real| group.get(real)));
            }
        }
        Ok(Reply::FlagsEdited { modified: failed })
    }

    async fn expunge<F: Future<Output = Outcome>>(
        &self,
        view: &MailboxView,
        which: Expunge,
        send: impl Fn(Request) -> F,
    ) -> Result<Reply, Refused> {
        let (uids, among): (_, fn(Vec<Uid>) -> Expunge) = match which {
            Expunge::Deleted => (view.deleted().collect(), Expunge::DeletedAmong),
            Expunge::DeletedAmong(uids) => (uids, Expunge::DeletedAmong),
            Expunge::Exactly(uids) => (uids, Expunge::Exactly),
            Expunge::ByOperator(uids) => (uids, Expunge::ByOperator),
            Expunge::These(_) => return Err(Refused::MailboxGone),
        };
        let mut expunged = Vec::new();
        for (mailbox, group) in self.by_source(&uids) {
            let response = send(Request::Change(Change::Expunge {
                mailbox,
                which: among(group.keys().copied().collect()),
            }))
            .await?;
            if let Reply::Expunged { uids } = response.reply {
                expunged.extend(uids.iter().filter_map(|real| group.get(real)));
            }
        }
        Ok(Reply::Expunged { uids: expunged })
    }

    async fn copy<F: Future<Output = Outcome>>(
        &self,
        uids: &[Uid],
        to: &MailboxName,
        moves: bool,
        send: impl Fn(Request) -> F,
    ) -> Result<Reply, Refused> {
        let mut target = None;
        let mut pairs = Vec::new();
        let mut copies = Vec::new();
        for (from, group) in self.by_source(uids) {
            let uids = group.keys().copied().collect();
            let change = if moves {
                Change::Move { from, uids, to: to.clone() }
            } else {
                Change::Copy { from, uids, to: to.clone() }
            };

            match send(change.into()).await {
                Ok(AccountResponse { reply: Reply::Copied { uids, entries, .. }, snapshot }) => {
                    target =
                        snapshot.by_name(to).and_then(|entry| entry.view.as_deref()).map(MailboxRef::from);
                    pairs.extend(uids.iter().filter_map(|(real, copy)| Some((*group.get(real)?, *copy))));
                    copies.extend(entries);
                }
                Ok(_) => {}
                Err(refused) => {
                    // A failed COPY leaves no copies (RFC 3501 §6.4.7). A MOVE may stop halfway (RFC 6851 §3.3).
                    if !moves && let Some(mailbox) = target {
                        let undo = Change::Expunge { mailbox, which: Expunge::These(copies) };
                        send(undo.into()).await.or(Err(Refused::Unknown))?;
                    }
                    return Err(refused);
                }
            }
        }

        pairs.sort_unstable();
        let Some(MailboxRef { mailbox, uid_validity: Some(uid_validity) }) = target else {
            return Ok(Reply::Done);
        };
        Ok(Reply::Copied { mailbox, uid_validity, uids: pairs, awaited: Vec::new(), entries: copies })
    }
}
