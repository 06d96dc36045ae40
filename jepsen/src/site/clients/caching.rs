//! Clients that cache INBOX and roam between nodes and sites. Like phones, they fetch only the changes, with
//! QRESYNC (RFC 7162 §3.2.5).
//!
//! Invariants:
//! - Only a complete resync updates the cache. An interrupted one leaves it unchanged.
//! - At the end of a run, a resynced cache matches what every node shows to a client without a cache.
//!
//! Refetched messages are counted but are not violations. A lagging site cannot show messages that the client
//! saw at its peer, and says so. During a partition, both sites may also assign their own UIDs to new mail.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use testkit::client::imap::{Imap, Reply};
use testkit::client::imap_value::{Fetched, Value};
use testkit::client::{Failure, Result};

use super::{FINAL_READ_TIMEOUT, SiteClients, Worker};
use crate::history::{Op, Outcome, UidLocation};
use crate::server::user;
use crate::workload::kill::message::token_of;

const HEADER: &str = "(UID FLAGS BODY.PEEK[HEADER.FIELDS (X-Token)])";

/// A client's cached copy of an INBOX.
#[derive(Clone, Debug, Default)]
pub(super) struct InboxCache {
    uidvalidity: u32,
    modseq: u64,
    messages: BTreeMap<u32, Message>,
    /// The tokens of all messages fetched under this UIDVALIDITY.
    fetched: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Message {
    token: String,
    flags: BTreeSet<String>,
}

impl InboxCache {
    /// Selects INBOX and updates the cache. Returns the UIDs and tokens of the messages that it had to fetch.
    fn resync(&mut self, imap: &mut Imap) -> Result<Vec<(u32, String)>> {
        imap.command("ENABLE QRESYNC")?;
        let since = (self.uidvalidity > 0).then_some((self.uidvalidity, self.modseq));
        let (selected, reply) = imap.select_since("INBOX", since)?;
        let is_same = self.uidvalidity == selected.uidvalidity;
        if !is_same {
            *self = Self { uidvalidity: selected.uidvalidity, ..Self::default() };
        }
        self.modseq =
            selected.modseq.ok_or_else(|| Failure::Broken("SELECT without HIGHESTMODSEQ".to_owned()))?;
        let new = if is_same { self.apply_changes(reply)? } else { vec!["1:*".to_owned()] };
        let mut fetched = Vec::new();
        if selected.exists > 0 && !new.is_empty() {
            let reply = imap.command(&format!("UID FETCH {} {HEADER}", new.join(",")))?;
            self.apply_vanished(&reply)?;
            for one in reply.fetched() {
                let (Some(uid), Some(token)) = (one.uid(), one.body().and_then(token_of)) else { continue };
                let message = Message { token: token.clone(), flags: flags(&one) };
                self.messages.insert(uid, message);
                fetched.push((uid, token));
            }
        }
        Ok(fetched)
    }

    /// Applies flag changes and expunges. Returns the UIDs that are not cached yet.
    fn apply_changes(&mut self, reply: Reply) -> Result<Vec<String>> {
        self.apply_vanished(&reply)?;
        let mut new = Vec::new();
        for one in reply.fetched() {
            let uid =
                one.uid().ok_or_else(|| Failure::Broken(format!("FETCH without UID to QRESYNC: {one:?}")))?;
            match self.messages.get_mut(&uid) {
                Some(message) => message.flags = flags(&one),
                None => new.push(uid.to_string()),
            }
        }
        Ok(new)
    }

    fn apply_vanished(&mut self, reply: &Reply) -> Result<()> {
        for gone in reply.responses("VANISHED") {
            let set = gone.last().and_then(Value::bytes).and_then(uids);
            let set = set.ok_or_else(|| Failure::Broken(format!("VANISHED {gone:?}")))?;
            self.messages.retain(|uid, _| !set.iter().any(|range| range.contains(uid)));
        }
        Ok(())
    }

    /// Describes the first difference between the cache and a full fetch, if any.
    fn first_difference(&self, imap: &mut Imap) -> Result<Option<String>> {
        let mut shown = BTreeMap::new();
        for one in imap.uid_fetch("1:*", "(UID FLAGS)")? {
            shown.insert(one.uid().unwrap_or_default(), flags(&one));
        }
        let kept = |uid: &u32| self.messages.get(uid).map(|message| &message.flags);
        let uids: BTreeSet<&u32> = self.messages.keys().chain(shown.keys()).collect();
        let different = uids.into_iter().find(|uid| kept(uid) != shown.get(uid));
        Ok(different.map(|uid| {
            let (count, at) = (self.messages.len(), self.modseq);
            format!(
                "{count} messages cached at modseq {at}, {} on the server; UID {uid} is cached as \
                 {:?} but the server shows {:?}",
                shown.len(),
                self.messages.get(uid),
                shown.get(uid)
            )
        }))
    }
}

/// Returns the flags without `\Recent`, which only the first session sees.
fn flags(one: &Fetched) -> BTreeSet<String> {
    let mut flags = one.flags().unwrap_or_default();
    flags.remove("\\Recent");
    flags
}

/// Parses a UID set without `*` (RFC 3501 §9, sequence-set).
fn uids(set: &[u8]) -> Option<Vec<RangeInclusive<u32>>> {
    let set = std::str::from_utf8(set).ok()?;
    let range = |part: &str| {
        let (first, last) = part.split_once(':').unwrap_or((part, part));
        let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
        Some(first.min(last)..=first.max(last))
    };
    set.split(',').map(range).collect()
}

impl Worker<'_> {
    /// Resyncs one of this client's caches against a random node.
    pub(super) fn resync_cache(&mut self) -> Result<()> {
        let (node, account, timeout) = (self.pick_node(), self.pick_account(), self.pick_timeout());
        let key = (self.client, account);
        let mut cache = self.arena.caches.lock().get(&key).cloned().unwrap_or_default();
        let mut imap = node.imap(account, timeout)?;
        let started = self.arena.recorder.now_us();
        let fetched = cache.resync(&mut imap)?;
        self.arena.check_uidvalidity(account, cache.uidvalidity);
        for (uid, token) in fetched {
            if !cache.fetched.insert(token.clone()) {
                self.arena.fetched_again.fetch_add(1, Ordering::AcqRel);
            }
            let location = UidLocation { mailbox: "INBOX".to_owned(), uidvalidity: cache.uidvalidity, uid };
            self.record(account, started, Outcome::Ok, Op::Met { token, place: location });
        }
        self.arena.caches.lock().insert(key, cache);
        self.rest(50, 500);
        imap.logout()
    }
}

fn client_label(client: u32, account: usize) -> String {
    format!("client {client} of {}", user(account))
}

impl SiteClients {
    /// Reports a violation if an INBOX has had more UIDVALIDITY values than there are sites. Each site may
    /// create the mailbox before first contact, but nothing else justifies invalidating caches.
    fn check_uidvalidity(&self, account: usize, uidvalidity: u32) {
        let mut seen = self.uidvalidities.lock();
        let seen = seen.entry(account).or_default();
        if seen.insert(uidvalidity) && seen.len() > usize::from(self.sites()) {
            self.report_violation(format!(
                "cache: the INBOX of {} has had UIDVALIDITY {seen:?}",
                user(account)
            ));
        }
    }

    pub(super) fn sites(&self) -> u8 {
        self.endpoints.iter().map(|endpoints| endpoints.site + 1).max().unwrap_or(1)
    }

    /// Checks that every cache resyncs correctly against every node. No other client may be active.
    pub(in crate::site) fn check_caches(&self) -> Vec<String> {
        let all = self.caches.lock();
        if all.is_empty() {
            return vec!["no Cache operation succeeded, so the run is inconclusive".to_owned()];
        }
        let mut wrong = Vec::new();
        for ((client, account), cache) in &*all {
            for (endpoints, node) in self.endpoints.iter().zip(1..) {
                let mut cache = cache.clone();
                let differs = endpoints.imap(*account, FINAL_READ_TIMEOUT).and_then(|mut imap| {
                    cache.resync(&mut imap)?;
                    cache.first_difference(&mut imap)
                });
                let differs = differs.unwrap_or_else(|failure| Some(failure.to_string()));
                wrong.extend(differs.map(|what| {
                    format!("cache: {} at node {node}: {what}", client_label(*client, *account))
                }));
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uid_sets_are_parsed() {
        assert_eq!(uids(b"1:3,7,9:8"), Some(vec![1..=3, 7..=7, 8..=9]));
        assert_eq!(uids(b"1:*"), None);
    }
}
