//! LIST of other users' mailboxes, which asks their accounts in turn.
//!
//! Invariants:
//! - LIST queries only the public accounts, those that share with the user, and those in the user's subscriptions.
//! - Each query has a new session, also beside a selected mailbox. It therefore has the present subscriptions, and
//!   can be abandoned.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::access::PublicNamespace;
use codec::imap::{Body, Code, Tag};
use model::MailboxName;

use super::{ForwardKind, ForwardedCommand, SharedAccount};
use crate::imap::list::PendingList;
use crate::imap::updates::UpdateMode;
use crate::imap::{CommandState, Imap, Modes, RunningCommand, no, ok};
use crate::{CloseReason, SharedRole, SharedSession};

/// How long a LIST waits for one account. Its subscribed mailboxes then stand in for it.
const LIST_WAIT: Duration = Duration::from_secs(5);
/// A LIST fails when it has waited in vain for this many accounts.
const LIST_TIMEOUTS_MAX: u8 = 3;
/// Maximum accounts that one LIST queries.
const LIST_HOSTS_MAX: usize = 10_000;

pub(in crate::imap) struct ForwardedList {
    /// The accounts that have not been asked yet.
    rest: Vec<SharedAccount>,
    listing: Box<PendingList>,
    until: Instant,
    timeouts: u8,
}

impl Imap {
    /// The other accounts that LIST shows: those that share with the user or are in the subscriptions, and the public ones.
    pub(in crate::imap) fn hosts(&self) -> Vec<SharedAccount> {
        let Some(sharing) = &self.options.sharing else { return Vec::new() };
        let Some(user) = &self.user else { return Vec::new() };
        if self.visitor.is_some() {
            return Vec::new();
        }

        let sharers = user.snapshot.sharers.iter().map(|sharer| &**sharer);
        let others =
            sharers.chain(sharing.public.iter().map(String::as_str)).filter(|host| **host != user.name);
        let public = sharing.namespaces.iter().map(|PublicNamespace { prefix, .. }| prefix.clone());
        let roots: Vec<MailboxName> = others.filter_map(|host| sharing.root_of(host)).chain(public).collect();

        let names = user.snapshot.subscriptions.iter().chain(&roots);
        let all: BTreeSet<SharedAccount> = names.filter_map(|name| self.host_of(name)).collect();
        all.into_iter().collect()
    }

    pub(in crate::imap) fn list_shared(
        &mut self,
        tag: &Tag,
        hosts: Vec<SharedAccount>,
        listing: Box<PendingList>,
    ) {
        if hosts.len() > LIST_HOSTS_MAX {
            let why =
                format!("One LIST covers at most {LIST_HOSTS_MAX} other accounts, use a narrower pattern");
            return self.finish(tag, no(Code::Limit, why), UpdateMode::Any);
        }
        self.list_next(tag, ForwardedList { rest: hosts, listing, until: self.now, timeouts: 0 });
    }

    /// The time at which a running LIST stops waiting for an account.
    pub(in crate::imap) fn list_deadline(&self) -> Option<Instant> {
        let Some(CommandState::Forwarded(forwarded)) = self.running.as_deref().map(|running| &running.what)
        else {
            return None;
        };
        if let ForwardKind::List(list) = &forwarded.kind { Some(list.until) } else { None }
    }

    /// Goes on with a LIST whose present account has not answered in time.
    pub(in crate::imap) fn skip_list_host(&mut self) {
        self.waiting = None;
        let Some(RunningCommand { tag, what: CommandState::Forwarded(forwarded), .. }) =
            self.running.take().map(|running| *running)
        else {
            return;
        };
        let ForwardedCommand { host, relayed, kind, .. } = *forwarded;

        if !relayed.is_between_responses() {
            self.out.discard();
            return self.end(CloseReason::Failed("shared LIST timed out mid-response".into()));
        }

        let ForwardKind::List(mut list) = kind else { return };
        list.timeouts += 1;
        if list.timeouts < LIST_TIMEOUTS_MAX {
            return self.host_not_listed(&tag, &host, list);
        }

        self.end_list_session(&host);
        self.finish(&tag, no(Code::Unavailable, "Shared mailboxes cannot be listed now"), UpdateMode::Any);
    }

    pub(super) fn host_listed(&mut self, tag: &Tag, host: &SharedAccount, list: ForwardedList) {
        self.end_list_session(host);
        self.list_next(tag, list);
    }

    /// The subscriptions stand in for an account that is out of reach.
    pub(super) fn host_not_listed(&mut self, tag: &Tag, host: &SharedAccount, list: ForwardedList) {
        self.list_known(std::slice::from_ref(host), &list.listing);
        self.host_listed(tag, host, list);
    }

    fn end_list_session(&mut self, host: &SharedAccount) {
        self.out.request(SharedRole::List.request(SharedSession::End { user: Arc::clone(&host.user) }));
    }

    /// Asks the next account for its mailboxes, or ends the LIST.
    fn list_next(&mut self, tag: &Tag, mut list: ForwardedList) {
        let Some(user) = &self.user else { return };
        let Some(host) = list.rest.pop() else {
            return self.finish(tag, ok("List completed"), UpdateMode::Any);
        };
        self.out.request(SharedRole::List.request(user.begin_at(&host, Modes::default())));

        list.until = self.now + LIST_WAIT;
        let body = Body::List(list.listing.command.clone());
        let state = self.send_command(tag, host, body, ForwardKind::List(list));
        self.suspend(tag.clone(), "LIST", state);
    }
}
