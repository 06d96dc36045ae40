//! A source that is an account on an IMAP server.
//!
//! Invariants:
//! - The source is never modified. Mailboxes are opened read-only, and fetches do not set `\Seen`.
//! - Every request can be repeated after a lost connection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::connection::{Connection, SourceEndpoint};
use super::spool::{FetchedMessage, ImportSpool, PendingSpoolSync, SourceDates};
use super::survey::{ServerLists, SourceSurvey};
use crate::brain::views::{Identities, MessageIdentity};
use crate::imap::{
    Command, Event, FetchedBody, FetchedItems, Namespace, Response, SourceListEntry, is_temporary,
};
use crate::listing::{
    DateAndSize, SourceListing, SourceMailbox, SourceMessage, SourceStatus, UnlistedMessages,
};
use crate::run::SyncError;
use crate::sync_state::{SyncState, SyncedModSeq};

/// Maximum number of pipelined STATUS commands. The limit keeps both sides from blocking on full socket
/// buffers.
const STATUS_PIPELINE_MAX: usize = 50;

pub(crate) struct ImapSource {
    endpoint: SourceEndpoint,
    /// Identifies this server in the sync state, because mod-sequences are specific to a server.
    id: u64,
    connection: Option<Connection>,
    /// The wire name and status of the selected mailbox.
    open: Option<(Vec<u8>, SourceStatus)>,
    /// The prefetch of the next batch.
    prefetch: Option<BodyFetch>,
}

/// An outstanding FETCH of message bodies.
struct BodyFetch {
    ticket: u32,
    uids: Vec<u32>,
    arriving: Vec<(u32, SourceDates, PendingSpoolSync)>,
    /// `Some` once the command has completed. The inner value is the server's error text, if any.
    done: Option<Option<String>>,
}

impl BodyFetch {
    fn start(connection: &mut Connection, uids: &[u32]) -> Self {
        let ticket = connection.client.send_command(&Command::Bodies(uids.to_vec()));
        Self { ticket, uids: uids.to_vec(), arriving: Vec::new(), done: None }
    }
}

impl ImapSource {
    pub(crate) fn new(endpoint: SourceEndpoint) -> Self {
        let id = crate::sync_state::server_id(&format!("{}:{}", endpoint.server.host, endpoint.server.port));
        Self { endpoint, id, connection: None, open: None, prefetch: None }
    }

    /// Drops the connection. The next request reconnects.
    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
        self.open = None;
        self.prefetch = None;
    }

    async fn connection(&mut self) -> Result<&mut Connection, SyncError> {
        if self.connection.is_none() {
            self.connection = Some(Connection::open(&self.endpoint).await?);
        }
        self.connection.as_mut().ok_or_else(|| SyncError::Lost("hung up".into()))
    }

    /// Runs one command. Returns its untagged responses and, if it failed, the server's error text.
    async fn execute(&mut self, command: &Command) -> Result<(Vec<Response>, Option<String>), SyncError> {
        let connection = self.connection().await?;
        let ticket = connection.client.send_command(command);
        let mut responses = Vec::new();
        loop {
            match connection.next().await? {
                Event::Response(response) => responses.push(response),
                Event::Done(done, refused) if done == ticket => return Ok((responses, refused)),
                Event::Done(..) | Event::Octets(_) | Event::StartTls | Event::Ready => {}
            }
        }
    }

    async fn execute_ok(&mut self, command: &Command) -> Result<Vec<Response>, SyncError> {
        let (responses, refused) = self.execute(command).await?;
        refused.map_or(Ok(responses), |why| {
            Err(SyncError::Mailbox(format!("the server refuses to read it: {why}")))
        })
    }

    /// Lists the mailboxes and fetches the status of each.
    pub(crate) async fn survey(&mut self, takes_undeclared: bool) -> Result<SourceSurvey, SyncError> {
        let mut namespace = Namespace::default();
        if self.connection().await?.client.has_namespaces() {
            for response in self.list(&Command::Namespace, "namespaces").await? {
                if let Response::Namespace(told) = response {
                    namespace = told;
                }
            }
        }

        let mailboxes = names(self.list(&Command::List, "mailboxes").await?);
        let (subscribed, refused) = self.execute(&Command::Subscriptions).await?;
        let subscriptions = refused.is_none().then(|| names(subscribed));
        let utf8 = self.connection().await?.client.has_utf8_names();
        let mut survey = ServerLists { namespace, mailboxes, subscriptions, utf8 }.survey(takes_undeclared);

        for some in std::mem::take(&mut survey.mailboxes).chunks(STATUS_PIPELINE_MAX) {
            let wires: Vec<_> = some.iter().map(|mailbox| mailbox.wire.clone()).collect();
            for (mailbox, status) in some.iter().cloned().zip(self.statuses(&wires).await?) {
                match status {
                    Ok(status) => survey.mailboxes.push(SourceMailbox { status, ..mailbox }),
                    Err(why) => survey.refused.push((mailbox, why)),
                }
            }
        }
        Ok(survey)
    }

    /// Runs NAMESPACE or LIST. A refusal fails the whole survey, because mailbox names depend on both.
    async fn list(&mut self, command: &Command, what: &str) -> Result<Vec<Response>, SyncError> {
        let (responses, refused) = self.execute(command).await?;
        let Some(why) = refused else { return Ok(responses) };
        let error = if is_temporary(&why) { SyncError::Lost } else { SyncError::Refused };
        Err(error(format!("the server does not list its {what}: {why}")))
    }

    async fn statuses(&mut self, wires: &[Vec<u8>]) -> Result<Vec<Result<SourceStatus, String>>, SyncError> {
        let connection = self.connection().await?;
        let tickets: Vec<_> =
            wires.iter().map(|wire| connection.client.send_command(&Command::Status(wire.clone()))).collect();

        let mut told: Vec<Result<SourceStatus, String>> =
            vec![Err("the server returned no STATUS for it".into()); wires.len()];
        let mut waiting = tickets.len();
        while waiting > 0 {
            match connection.next().await? {
                Event::Response(Response::Status(name, items)) => {
                    // The name INBOX is case-insensitive.
                    let same = |wire: &Vec<u8>| {
                        *wire == name
                            || (name.eq_ignore_ascii_case(b"INBOX") && wire.eq_ignore_ascii_case(&name))
                    };
                    if let Some(place) = wires.iter().position(same).and_then(|at| told.get_mut(at)) {
                        *place = status(&items).ok_or_else(|| "it has no UIDVALIDITY".into());
                    }
                }
                Event::Done(ticket, refused) => {
                    waiting -= 1;
                    let place = tickets.iter().position(|known| *known == ticket);
                    if let (Some(why), Some(place)) = (refused, place.and_then(|at| told.get_mut(at))) {
                        *place = Err(why);
                    }
                }
                Event::Response(_) | Event::Octets(_) | Event::StartTls | Event::Ready => {}
            }
        }
        Ok(told)
    }

    /// Whether the mailbox is known to be unchanged since its last complete sync.
    pub(crate) fn is_unchanged(&self, mailbox: &SourceMailbox, sync_state: &SyncState) -> bool {
        let SourceStatus { modseq, uid_next, .. } = mailbox.status;
        let settled = sync_state.head.settled.filter(|settled| settled.server == self.id);
        settled.is_some_and(|settled| Some(settled.modseq) == modseq && uid_next == sync_state.head.next)
    }

    /// The mod-sequence to save after a complete sync of a mailbox.
    pub(crate) fn synced_modseq(&self, status: &SourceStatus) -> Option<SyncedModSeq> {
        status.modseq.map(|modseq| SyncedModSeq { server: self.id, modseq })
    }

    /// Opens a mailbox read-only, unless it is already open, and returns its status.
    async fn examine(&mut self, mailbox: &SourceMailbox) -> Result<SourceStatus, SyncError> {
        if let Some((wire, status)) = &self.open
            && *wire == mailbox.wire
        {
            return Ok(*status);
        }

        self.open = None;
        let responses = self.execute_ok(&Command::Examine(mailbox.wire.clone())).await?;
        let mut status = SourceStatus { uid_validity: 0, modseq: None, ..mailbox.status };
        for response in responses {
            if let Response::Exists(messages) = response {
                status.messages = messages;
            } else if let Response::Code(name, number) = response {
                match name.as_str() {
                    "UIDVALIDITY" => status.uid_validity = u32::try_from(number).unwrap_or(0),
                    "UIDNEXT" => status.uid_next = u32::try_from(number).unwrap_or(0),
                    "HIGHESTMODSEQ" => status.modseq = Some(number),
                    _ => {}
                }
            }
        }

        if status.uid_validity != mailbox.status.uid_validity {
            return Err(SyncError::Lost(format!(
                "the UIDVALIDITY of {} changed during the run",
                mailbox.path
            )));
        }
        self.open = Some((mailbox.wire.clone(), status));
        Ok(status)
    }

    /// Lists the changes since the saved sync state. Lists all messages if there is no usable state or
    /// `whole` is set.
    pub(crate) async fn listing(
        &mut self,
        mailbox: &SourceMailbox,
        sync_state: &SyncState,
        whole: bool,
    ) -> Result<(SourceListing, SourceStatus), SyncError> {
        // Reopen the mailbox for a fresh status. The next run handles any later changes.
        self.open = None;
        let status = self.examine(mailbox).await?;
        if status.messages == 0 {
            return Ok((SourceListing::default(), status));
        }

        let next = sync_state.head.next.max(1);
        let since = match sync_state.head.settled {
            Some(settled) if settled.server == self.id && !whole && status.modseq.is_some() => {
                Some(settled.modseq)
            }
            Some(_) | None => None,
        };
        let mut messages: BTreeMap<u32, SourceMessage> = BTreeMap::new();
        let mut missing = UnlistedMessages::AreGone;
        // For an incremental listing, the number of synced messages that are assumed to still exist.
        let mut remaining = None;

        if next > 1 {
            let responses = self.execute_ok(&Command::Flags { first: 1, last: next - 1, since }).await?;
            let mut vanished = Vec::new();
            for response in responses {
                if let Response::Fetched(fetched) = response {
                    messages.extend(listed(fetched).filter(|(uid, _)| *uid < next));
                } else if let Response::Vanished(runs) = response {
                    vanished.extend(runs);
                }
            }

            if since.is_some() {
                let is_vanished =
                    |uid: u32| vanished.iter().any(|(first, last)| (*first..=*last).contains(&uid));
                let gone = sync_state.iter().map(|(uid, _)| uid).filter(|uid| is_vanished(*uid));
                let gone: Vec<u32> = gone.collect();
                remaining = Some(sync_state.len() - gone.len());
                missing = UnlistedMessages::AreGoneIf(gone);
            }
        }

        let responses = self.execute_ok(&Command::New { first: next }).await?;
        let mut new = 0;
        for response in responses {
            // `N:*` names the last message, whatever its UID.
            if let Response::Fetched(fetched) = response
                && let Some((uid, message)) = listed(fetched).filter(|(uid, _)| *uid >= next)
            {
                new += usize::from(messages.insert(uid, message).is_none());
            }
        }

        // Some servers cannot tell what vanished, and some silently omit a message whose file they cannot open.
        if remaining.map_or(messages.len(), |remaining| remaining + new) != status.messages as usize {
            let present = self.search().await?;
            // A message that arrived after EXAMINE waits for the next run.
            for uid in present.iter().copied().filter(|uid| status.uid_next == 0 || *uid < status.uid_next) {
                let known = sync_state.get(uid);
                if known.is_none() || remaining.is_none() {
                    let flags = known.map(|known| known.flags.clone()).unwrap_or_default();
                    messages.entry(uid).or_insert(SourceMessage { uid, flags, facts: None });
                }
            }
            missing = UnlistedMessages::AreGoneBut(present.into_iter().collect());
        }

        Ok((SourceListing { messages: messages.into_values().collect(), missing }, status))
    }

    /// The UIDs that a mailbox has now.
    pub(crate) async fn present(&mut self, mailbox: &SourceMailbox) -> Result<BTreeSet<u32>, SyncError> {
        // A session can go on showing a message that another has expunged, until it opens the mailbox again.
        self.open = None;
        self.prefetch = None;
        if self.examine(mailbox).await?.messages == 0 { Ok(BTreeSet::new()) } else { self.search().await }
    }

    /// The UIDs of the open mailbox, which is not empty.
    async fn search(&mut self) -> Result<BTreeSet<u32>, SyncError> {
        let mut present: Option<BTreeSet<u32>> = None;
        for response in self.execute_ok(&Command::Present).await? {
            if let Response::Found(uids) = response {
                present.get_or_insert_default().extend(uids);
            }
        }
        present.ok_or_else(|| SyncError::Mailbox("the server returned no result for UID SEARCH".into()))
    }

    /// Fetches the identity of each message in a mailbox.
    pub(crate) async fn identities(&mut self, mailbox: &SourceMailbox) -> Result<Identities, SyncError> {
        if self.examine(mailbox).await?.messages == 0 {
            return Ok(Identities::new());
        }
        let responses = match self.execute(&Command::Identities).await? {
            (responses, None) => responses,
            (_, Some(why)) if is_temporary(&why) => return Err(SyncError::Mailbox(why)),
            // Fall back to dates and sizes.
            (_, Some(_)) => self.execute_ok(&Command::New { first: 1 }).await?,
        };
        let identities = responses.into_iter().filter_map(|response| {
            let Response::Fetched(fetched) = response else { return None };
            Some((fetched.uid?, MessageIdentity { facts: facts(&fetched)?, id: fetched.id }))
        });
        Ok(identities.collect())
    }

    /// Fetches messages into the spool and returns them in UID order, with the server's error text if the
    /// FETCH failed.
    ///
    /// Also requests the `next` batch, so that the server keeps working while this one is stored.
    pub(crate) async fn fetch(
        &mut self,
        mailbox: &SourceMailbox,
        uids: &[u32],
        next: &[u32],
        spooling: &ImportSpool,
    ) -> Result<(Vec<FetchedMessage>, Option<String>), SyncError> {
        self.examine(mailbox).await?;
        let ahead = self.prefetch.take().filter(|ahead| ahead.uids == uids);
        let connection = self.connection().await?;

        // A server may run both commands concurrently and interleave their responses.
        let mut asked = vec![ahead.unwrap_or_else(|| BodyFetch::start(connection, uids))];
        if !next.is_empty() {
            asked.push(BodyFetch::start(connection, next));
        }

        let mut coming = spooling.begin();
        while asked.first().is_some_and(|bringing| bringing.done.is_none()) {
            match connection.next().await? {
                Event::Octets(octets) => coming = spooling.write(coming, octets).await?,
                Event::Response(Response::Fetched(FetchedItems {
                    uid: Some(uid),
                    text: Some(text),
                    internal_date,
                    save_date,
                    ..
                })) => {
                    let mut complete = std::mem::replace(&mut coming, spooling.begin());
                    if let FetchedBody::Inline(text) = text {
                        complete = spooling.write(complete, text.into()).await?;
                    }

                    let wanted = asked.iter_mut().find(|bringing| bringing.uids.binary_search(&uid).is_ok());
                    if let Some(bringing) = wanted {
                        let dates = SourceDates { internal: internal_date, saved: save_date };
                        bringing.arriving.push((uid, dates, spooling.finish(complete)?));
                    }
                }
                Event::Done(done, refused) => {
                    if let Some(bringing) = asked.iter_mut().find(|bringing| bringing.ticket == done) {
                        bringing.done = Some(refused);
                    }
                }
                Event::Response(_) | Event::StartTls | Event::Ready => {}
            }
        }

        let mut asked = asked.into_iter();
        let complete = asked.next();
        self.prefetch = asked.next();
        let (arriving, refused) =
            complete.map_or_else(Default::default, |bringing| (bringing.arriving, bringing.done.flatten()));

        let mut arrived = Vec::with_capacity(arriving.len());
        for (uid, dates, finishing) in arriving {
            let body = Arc::new(finishing.wait().await?);
            arrived.push(FetchedMessage { uid, dates, body, uidl: None });
        }
        arrived.sort_by_key(|arrived| arrived.uid);
        arrived.dedup_by_key(|arrived| arrived.uid);
        Ok((arrived, refused))
    }

    /// Logs out and closes the connection.
    pub(crate) async fn log_out(&mut self) {
        if self.prefetch.is_none() && self.connection.is_some() {
            // The connection is closed even if LOGOUT fails.
            let _ = self.execute(&Command::Logout).await;
        }
        self.disconnect();
    }
}

fn names(responses: Vec<Response>) -> Vec<SourceListEntry> {
    let listed = responses.into_iter().filter_map(|response| {
        let (Response::Listed(listed) | Response::Subscribed(listed)) = response else { return None };
        Some(listed)
    });
    listed.collect()
}

fn status(items: &[(String, u64)]) -> Option<SourceStatus> {
    let item = |wanted: &str| items.iter().find(|(name, _)| name == wanted).map(|(_, number)| *number);
    let small = |wanted: &str| item(wanted).and_then(|number| u32::try_from(number).ok());
    Some(SourceStatus {
        uid_validity: small("UIDVALIDITY").filter(|number| *number > 0)?,
        uid_next: small("UIDNEXT").unwrap_or(0),
        messages: small("MESSAGES").unwrap_or(0),
        modseq: item("HIGHESTMODSEQ").filter(|number| *number > 0),
    })
}

fn listed(fetched: FetchedItems) -> Option<(u32, SourceMessage)> {
    let uid = fetched.uid?;
    Some((uid, SourceMessage { uid, facts: facts(&fetched), flags: fetched.flags? }))
}

fn facts(fetched: &FetchedItems) -> Option<DateAndSize> {
    Some(DateAndSize { internal_date: fetched.internal_date?, size: fetched.size? })
}
