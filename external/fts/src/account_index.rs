//! Connects an account's mailboxes to its documents: narrows queries, and finds the messages to index.
//!
//! Documents are keyed by content. A copy, a move, a virtual mailbox and a restore from backup therefore need
//! no change to the index.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use account::reader::attachments::Coverage;
use account::reader::query::{Query, uid_ranges};
use account::{MailboxView, MessageView, Reader, Snapshot};
use message::search::Region;
use model::{MailboxId, Uid};
use parking_lot::Mutex;

use crate::grams::{TermSet, terms_of};
use crate::{Document, Documents, IndexError};

/// Further text keys of one query are left to the scan.
const LOOKUPS_MAX: usize = 32;
/// The documents of expunged messages are removed when they exceed one in this many.
const STALE_ONE_IN: usize = 10;
const BATCH_MESSAGES_MAX: usize = 20_000;

pub struct AccountIndex {
    documents: Box<dyn Documents>,
    /// A term that every document has, and that stands for the extractors of attachments.
    edition: Option<u64>,
    state: Mutex<IndexState>,
}

#[derive(Default)]
struct IndexState {
    indexed: HashSet<u64>,
    mailboxes: HashMap<MailboxId, MailboxKeys>,
    /// The lookups of the last query, which ESEARCH repeats for each mailbox. The keys ascend.
    lookups: HashMap<Vec<u64>, Vec<u64>>,
}

/// The keys of the messages in one view.
struct MailboxKeys {
    view: Arc<MailboxView>,
    indexed: BTreeSet<(u64, Uid)>,
    missing: BTreeMap<Uid, u64>,
}

/// The work that completes an index.
pub struct Backlog {
    missing: Vec<(Arc<MailboxView>, Uid)>,
    stale: Vec<u64>,
    /// The messages indexed so far, and those that could not be read.
    pub indexed: usize,
    pub unreadable: usize,
    /// The messages that are left out, because the text of an attachment is missing.
    pub unextracted: usize,
    /// The worst reason for that.
    pub coverage: Coverage,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.stale.is_empty()
    }
}

/// Identifies a message's content. Search clusters have signed integers, so a key has 63 bits.
pub fn key_of(message: &MessageView) -> u64 {
    let content = message.content.id();
    let words = content.as_bytes().as_chunks().0.iter().chain(message.message.as_bytes().as_chunks().0);
    words.fold(0, |key: u64, word| key.rotate_left(23) ^ u64::from_le_bytes(*word)) >> 1
}

impl MailboxKeys {
    fn of(view: &Arc<MailboxView>, known: &HashSet<u64>) -> Self {
        let (indexed, missing): (Vec<_>, Vec<_>) = view
            .scan()
            .map(|message| (key_of(&message), message.uid))
            .partition(|(key, _)| known.contains(key));
        Self {
            view: Arc::clone(view),
            indexed: indexed.into_iter().collect(),
            missing: missing.into_iter().map(|(key, uid)| (uid, key)).collect(),
        }
    }

    fn updated(mut self, view: &Arc<MailboxView>, known: &HashSet<u64>) -> Self {
        let changes = view.changes_since(&self.view);
        for message in changes.expunged.into_iter().filter_map(self.view.finder()) {
            self.indexed.remove(&(key_of(&message), message.uid));
            self.missing.remove(&message.uid);
        }

        self.missing.extend(
            changes
                .added
                .into_iter()
                .filter_map(view.finder())
                .map(|message| (message.uid, key_of(&message))),
        );
        self.indexed
            .extend(self.missing.extract_if(.., |_, key| known.contains(key)).map(|(uid, key)| (key, uid)));
        Self { view: Arc::clone(view), ..self }
    }

    fn uids_of(&self, keys: &[u64]) -> Vec<Uid> {
        if keys.len() > self.indexed.len() {
            return self
                .indexed
                .iter()
                .filter(|(key, _)| keys.binary_search(key).is_ok())
                .map(|(_, uid)| *uid)
                .collect();
        }
        keys.iter()
            .flat_map(|key| self.indexed.range((*key, Uid::FIRST)..(key + 1, Uid::FIRST)))
            .map(|(_, uid)| *uid)
            .collect()
    }
}

impl AccountIndex {
    /// `extractors` is their fingerprint. Without any, terms from earlier ones only add candidates.
    pub fn new(documents: Box<dyn Documents>, extractors: Option<u64>) -> Result<Self, IndexError> {
        let keys = documents.matching(&[], 0)?;
        let edition = extractors.map(crate::grams::edition_term);
        if let Some(term) = edition
            && documents.matching(&[term], 0)?.len() < keys.len()
        {
            return Err(IndexError::Outdated);
        }

        let indexed = keys.into_iter().collect();
        Ok(Self { documents, edition, state: Mutex::new(IndexState { indexed, ..IndexState::default() }) })
    }

    /// Returns a query with the same matches in `view`, and the number of messages there that are not indexed.
    pub fn narrow(&self, view: &Arc<MailboxView>, query: &Query) -> Result<(Query, usize), IndexError> {
        let IndexState { indexed, mailboxes, lookups } = &mut *self.state.lock();
        if indexed.is_empty() {
            return Ok((query.clone(), view.len() as usize));
        }

        let known = mailboxes.remove(&view.id).filter(|known| known.view.uid_validity == view.uid_validity);
        let keys = mailboxes.entry(view.id).or_insert(
            known.map_or_else(|| MailboxKeys::of(view, indexed), |known| known.updated(view, indexed)),
        );

        let mut earlier = std::mem::take(lookups);
        let mut count = 0;
        let narrowed = narrow_keys(query, &mut |text, regions| {
            let mut uids: Vec<Uid> = Vec::new();
            for terms in regions.iter().map(|region| terms_of(*region, text)) {
                count += 1;
                if terms.is_empty() || count > LOOKUPS_MAX {
                    return Ok(None);
                }

                let mut found = earlier
                    .remove(&terms)
                    .or_else(|| lookups.remove(&terms))
                    .map_or_else(|| self.documents.matching(&terms, indexed.len()), Ok)?;
                found.sort_unstable();
                uids.extend(keys.uids_of(&found));
                lookups.insert(terms, found);
            }

            uids.extend(keys.missing.keys());
            Ok(Some(uids))
        })?;

        Ok((narrowed, keys.missing.len()))
    }

    pub fn backlog(&self, snapshot: &Snapshot) -> Backlog {
        let mut stale = self.state.lock().indexed.clone();
        let mut missing = Vec::new();
        let mut live = HashSet::new();
        for (_, view) in snapshot.mailboxes.views() {
            for message in view.scan() {
                let key = key_of(&message);
                if live.insert(key) && !stale.remove(&key) {
                    missing.push((Arc::clone(view), message.uid));
                }
            }
        }

        if stale.len() * STALE_ONE_IN <= live.len() {
            stale.clear();
        }
        Backlog {
            missing,
            stale: stale.into_iter().collect(),
            indexed: 0,
            unreadable: 0,
            unextracted: 0,
            coverage: Coverage::Complete,
        }
    }

    /// Does one batch of the backlog, newest messages first. It ends early if `may_continue` returns false.
    pub fn index_batch(
        &self,
        reader: &Reader,
        backlog: &mut Backlog,
        may_continue: impl Fn() -> bool,
    ) -> Result<(), IndexError> {
        let stale = std::mem::take(&mut backlog.stale);
        if !stale.is_empty() {
            let mut state = self.state.lock();
            for key in &stale {
                state.indexed.remove(key);
            }
            state.mailboxes.clear();
        }

        let mut set = TermSet::default();
        let mut added = Vec::new();
        let mut space = self.documents.batch_terms();
        let mut documents = std::iter::from_fn(|| {
            while space > 0 && added.len() < BATCH_MESSAGES_MAX && may_continue() {
                let (view, uid) = backlog.missing.pop()?;
                // Another backlog of the same account may have got here first.
                let Some(message) =
                    view.by_uid(uid).filter(|message| !self.state.lock().indexed.contains(&key_of(message)))
                else {
                    continue;
                };

                let read =
                    reader.searchable_text(view.id, &message, &mut |region, text| set.push(region, text));
                let mut document = Document { key: key_of(&message), terms: set.take() };
                document.terms.extend(self.edition);
                match read {
                    Ok(Coverage::Complete) => {
                        space = space.saturating_sub(document.terms.len());
                        added.push(document.key);
                        return Some(document);
                    }
                    Ok(coverage) => {
                        backlog.unextracted += 1;
                        backlog.coverage = backlog.coverage.max(coverage);
                    }
                    Err(_) => backlog.unreadable += 1,
                }
            }
            None
        });
        self.documents.update(&stale, &mut documents)?;

        backlog.indexed += added.len();
        let mut state = self.state.lock();
        state.lookups.clear();
        state.indexed.extend(added);
        Ok(())
    }

    /// Fails if the engine no longer has all the documents.
    pub fn check(&self) -> Result<(), IndexError> {
        self.documents.matching(&[0], self.state.lock().indexed.len()).map(drop)
    }
}

/// Returns the messages in whose regions a text can be, or `None` if the index cannot tell.
type Candidates<'a> = dyn FnMut(&str, &[Region]) -> Result<Option<Vec<Uid>>, IndexError> + 'a;

/// Restricts each text key to its candidates. That leaves its value unchanged, so it is correct below NOT too.
fn narrow_keys(query: &Query, candidates: &mut Candidates<'_>) -> Result<Query, IndexError> {
    let mut all = |parts: &[Query]| {
        parts.iter().map(|part| narrow_keys(part, candidates)).collect::<Result<Vec<_>, _>>()
    };
    let uids = match query {
        Query::And(parts) => return all(parts).map(Query::And),
        Query::Or(parts) => return all(parts).map(Query::Or),
        Query::Not(part) => return Ok(Query::Not(Box::new(narrow_keys(part, candidates)?))),
        Query::Header { contains, .. } => candidates(contains, &[Region::Header])?,
        Query::Body(text) => candidates(text, &[Region::Body])?,
        Query::Text(text) => candidates(text, &[Region::Header, Region::Body])?,
        Query::All
        | Query::None
        | Query::Uids(_)
        | Query::Flag(_)
        | Query::LargerThan(_)
        | Query::SmallerThan(_)
        | Query::ReceivedFrom(_)
        | Query::ReceivedBefore(_)
        | Query::SavedFrom(_)
        | Query::SavedBefore(_)
        | Query::ModSeqFrom(_)
        | Query::Message(_)
        | Query::Thread(_)
        | Query::SentFrom(_)
        | Query::SentBefore(_) => None,
    };
    Ok(uids
        .map_or_else(|| query.clone(), |uids| Query::And(vec![Query::Uids(uid_ranges(uids)), query.clone()])))
}
