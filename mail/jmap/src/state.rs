//! State strings, and the changes since one (RFC 8620 §5.2).
//!
//! The state of Mailbox, Thread and Email is the mod-sequence of the change log's last row, which names its site, and the
//! log's [`Progress`] there.
//!
//! - A state of this site is valid only if the log has exactly that mod-sequence. After a restore the clock passes the
//!   lost states, so a comparison would hide the loss.
//! - A state of a peer site is placed by its progress, which gives a lower bound. The client may then know more than the log suggests.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::fmt::Display;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::snapshot::change_log::{Effect, Progress, Row, Subject};
use foldhash::{HashMap, HashMapExt};
use model::{Dot, ModSeq, Stamp};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::limits::OBJECTS_MAX;
use crate::scope::Scope;
use crate::{Account, Error, ErrorKind, Result, identity, quota, sieve, vacation};

/// The pauses while this site catches up with the site that issued a state.
const CATCH_UP_WAITS_MS: [u64; 7] = [20, 50, 100, 200, 400, 800, 1600];
/// After a wait in vain, the client's other calls do not wait again.
const NO_WAIT_US: u64 = 10_000_000;
/// A site adds a replica only when it loses an account's data.
const REPLICAS_MAX: usize = 1024;

/// The state of each type, by the type's name.
pub type States = BTreeMap<String, String>;

/// A position in this site's change log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Since {
    modseq: ModSeq,
    /// The rows after `modseq` that an earlier page has reported.
    skip: usize,
    pub(crate) knowledge: Knowledge,
    /// See [`Scope::context`].
    context: String,
    progress: Arc<Progress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Knowledge {
    /// The client knows the changes up to the position.
    Exact,
    /// It may have seen later ones at another site.
    AtLeast,
}

impl Since {
    /// Reads `MODSEQ[_SKIP[p]]-CONTEXT-APPLIED[-SHOWN]`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let position = fields.next()?;
        let (modseq, skip) = position.split_once('_').unwrap_or((position, "0"));
        let knowledge = if skip.ends_with('p') { Knowledge::AtLeast } else { Knowledge::Exact };
        let context = fields.next()?.to_owned();

        let applied = parse_dots(fields.next()?)?;
        let shown = if let Some(field) = fields.next() { Some(parse_dots(field)?) } else { None };
        fields.next().is_none().then_some(Self {
            modseq: ModSeq(u64::from_str_radix(modseq, 16).ok()?),
            skip: skip.trim_end_matches('p').parse().ok()?,
            knowledge,
            context,
            progress: Arc::new(Progress { applied, shown }),
        })
    }
}

fn parse_dots(field: &str) -> Option<Vec<Dot>> {
    let packed =
        field.split_terminator('_').take(REPLICAS_MAX + 1).map(|dot| u64::from_str_radix(dot, 16).ok());
    let dots: Vec<Dot> = packed.map(|dot| dot.map(Dot::unpack)).collect::<Option<_>>()?;
    (dots.len() <= REPLICAS_MAX).then_some(dots)
}

impl Display for Since {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}", self.modseq.0)?;
        match self.knowledge {
            Knowledge::AtLeast => write!(f, "_{}p", self.skip)?,
            Knowledge::Exact if self.skip > 0 => write!(f, "_{}", self.skip)?,
            Knowledge::Exact => {}
        }

        write!(f, "-{}", self.context)?;
        for dots in [&self.progress.applied].into_iter().chain(&self.progress.shown) {
            let packed: Vec<String> = dots.iter().map(|dot| format!("{:x}", dot.pack())).collect();
            write!(f, "-{}", packed.join("_"))?;
        }
        Ok(())
    }
}

pub(crate) fn cannot_calculate(why: &str) -> Error {
    ErrorKind::CannotCalculateChanges.because(why)
}

/// The state of objects that have no log.
pub(crate) fn digest_of(objects: &impl serde::Serialize) -> String {
    blake3::hash(json!(objects).to_string().as_bytes()).to_hex()[..16].to_owned()
}

impl Scope {
    pub(crate) fn state(&self) -> String {
        self.state_at(self.last_row(), self.context())
    }

    fn last_row(&self) -> Option<&Row> {
        self.log.rows().rfind(|row| self.shows(row))
    }

    fn state_at(&self, row: Option<&Row>, context: String) -> String {
        let modseq = row.map_or(self.log.begins(), |row| row.modseq);
        let progress = self.log.progress_at(modseq);
        Since { modseq, skip: 0, knowledge: Knowledge::Exact, context, progress }.to_string()
    }

    /// What makes all earlier states void: other rights, or an account that has begun anew.
    fn mail_context(&self) -> String {
        format!("{}{:x}", self.rights_digest(), self.generation)
    }

    /// A guest's subscriptions are not in this account's log. Only Mailbox calls have them, so a change voids only their states.
    fn context(&self) -> String {
        let mut context = self.mail_context();
        if let Some(guest) = &self.guest
            && !guest.seen.subscriptions.is_empty()
        {
            context.push_str(&digest_of(&*guest.seen.subscriptions));
        }
        context
    }

    /// What push reports (RFC 8620 §7.1, RFC 8621 §1.5).
    pub(crate) fn states(&self, owner: &str) -> States {
        let state = self.state_at(self.last_row(), self.mail_context());
        let mut states: States = ["Thread", "Email"].map(|name| (name.to_owned(), state.clone())).into();
        states.insert("Mailbox".to_owned(), self.state());
        states.insert("EmailDelivery".to_owned(), self.state_at(self.last_arrival(), self.mail_context()));
        if self.guest.is_none() {
            states.insert("Identity".to_owned(), identity::state(&self.whole, owner));
            states.insert("VacationResponse".to_owned(), vacation::state(&self.whole));
            states.insert("Quota".to_owned(), quota::state(&self.whole));
            states.insert("SieveScript".to_owned(), sieve::state(&self.whole));
        }
        states
    }

    /// The last row that adds a message, unless the row before it has removed the same one.
    fn last_arrival(&self) -> Option<&Row> {
        let message_of =
            |row: &Row| if let Subject::Message { id, .. } = row.subject { Some(id) } else { None };
        let before = self.log.rows().rev().skip(1).map(Some).chain([None]);
        let is_arrival = |(row, before): &(&Row, Option<&Row>)| {
            let is_move = before.is_some_and(|before| {
                before.effect == Effect::Removed && message_of(before) == message_of(row)
            });
            row.effect == Effect::Added && message_of(row).is_some() && !is_move && self.shows(row)
        };
        self.log.rows().rev().zip(before).find(is_arrival).map(|(row, _)| row)
    }

    /// Also has the rows that the user may not see, because `skip` counts them.
    fn all_rows_after(&self, since: &Since) -> Result<Vec<Row>> {
        if since.context != self.context() {
            return Err(cannot_calculate(
                "the account was replaced, or the rights or subscriptions to its mailboxes have changed",
            ));
        }
        let is_known = self.log.last_at(since.modseq) == Some(since.modseq);
        let rows = self.log.rows_after(since.modseq).filter(|rows| is_known && since.skip <= rows.len());
        rows.ok_or_else(|| cannot_calculate("the state is too old, or the account was restored"))
    }

    pub(crate) fn rows_after(&self, since: &Since) -> Result<Vec<Row>> {
        let rows = self.all_rows_after(since)?;
        Ok(rows.into_iter().skip(since.skip).filter(|row| self.shows(row)).collect())
    }
}

impl Account {
    /// Finds a client's state in this site's log.
    pub(crate) async fn locate_state(&self, state: &str) -> Result<Since> {
        let since =
            Since::parse(state).ok_or_else(|| cannot_calculate("this server has issued no such state"))?;
        if Stamp::from_u64(since.modseq.0).site() == self.options.site {
            return Ok(since);
        }

        let modseq = self.catch_up(&since.progress).await?.log.known_with(&since.progress);
        let modseq = modseq.ok_or_else(|| cannot_calculate("the state is too old"))?;
        Ok(Since { modseq, skip: 0, knowledge: Knowledge::AtLeast, ..since })
    }

    /// Waits briefly until this site shows all that a client may know, because a failure makes it drop its cache.
    async fn catch_up(&self, progress: &Progress) -> Result<Scope> {
        let gave_up_us = &self.cache.gave_up_us;
        let is_patient = self.host.now().unix_us.abs_diff(gave_up_us.load(Ordering::Relaxed)) > NO_WAIT_US;
        let waits = if is_patient { &CATCH_UP_WAITS_MS[..] } else { &[] };
        for wait_ms in [0].iter().chain(waits) {
            if *wait_ms > 0 {
                self.host.sleep(Duration::from_millis(*wait_ms)).await;
            }

            let scope = self.scope()?;
            let shown = scope.whole.shown.as_ref();
            if shown.is_some_and(|shown| progress.applied.iter().all(|dot| shown.seen.covers(*dot))) {
                return Ok(scope);
            }
        }

        if is_patient {
            gave_up_us.store(self.host.now().unix_us, Ordering::Relaxed);
        }
        Err(cannot_calculate("the state is from another site, which is ahead of this one"))
    }

    /// Tests `ifInState`. Only the rows that `matters` accepts count as changes.
    pub(crate) async fn check_state(&self, expected: Option<&str>, matters: fn(&Row) -> bool) -> Result<()> {
        let Some(expected) = expected else { return Ok(()) };
        let rows = match self.locate_state(expected).await {
            Ok(since) => self.scope()?.rows_after(&since),
            Err(error) => Err(error),
        };
        match rows {
            Ok(rows) if !rows.iter().any(matters) => Ok(()),
            Err(error) if error.ends_call() => Err(error),
            Ok(_) | Err(_) => Err(state_mismatch()),
        }
    }
}

pub(crate) fn state_mismatch() -> Error {
    ErrorKind::StateMismatch.because("the account has changed since ifInState")
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChangesArguments {
    pub(crate) since_state: String,
    max_changes: Option<std::num::NonZeroU64>,
}

/// How rows change the objects of one type. An object exists while its count is positive.
pub(crate) trait Changed {
    type Id: Copy + Eq + Hash + Display;

    /// The objects that a row changes, each with the change of its count.
    fn objects_of(&self, row: &Row) -> Vec<(Self::Id, i64)>;

    fn count_now(&self, id: Self::Id) -> i64;
}

/// The sums of an object's changes within a page, and after it.
#[derive(Default)]
struct Deltas {
    within: i64,
    after: i64,
}

impl ChangesArguments {
    pub(crate) fn changes<C: Changed>(&self, scope: &Scope, since: &Since, of: &C) -> Result<Value> {
        let rows = scope.all_rows_after(since)?;
        let objects_of = |row: &Row| if scope.shows(row) { of.objects_of(row) } else { Vec::new() };
        let mut ids_max =
            self.max_changes.map_or(OBJECTS_MAX, |most| most.get().min(OBJECTS_MAX as u64) as usize);
        if since.knowledge == Knowledge::AtLeast {
            // An id can be in two lists.
            ids_max /= 2;
        }

        let mut order = Vec::new();
        let mut deltas: HashMap<C::Id, Deltas> = HashMap::new();
        let mut end = since.skip;
        for row in &rows[since.skip..] {
            let objects = objects_of(row);
            if deltas.len() + objects.iter().filter(|(id, _)| !deltas.contains_key(id)).count() > ids_max {
                break;
            }
            for (id, delta) in objects {
                let entry = deltas.entry(id);
                order.extend(matches!(entry, Entry::Vacant(_)).then_some(id));
                entry.or_default().within += delta;
            }
            end += 1;
        }
        if end == since.skip && end < rows.len() {
            return Err(cannot_calculate("maxChanges is too small for the next change"));
        }
        for row in &rows[end..] {
            for (id, delta) in objects_of(row) {
                deltas.entry(id).and_modify(|sums| sums.after += delta);
            }
        }

        let mut lists = Lists::default();
        for id in order {
            let sums = &deltas[&id];
            let count = of.count_now(id) - sums.after;
            lists.add(id.to_string(), count - sums.within, count, since.knowledge);
        }
        let new_state =
            if end == rows.len() { scope.state() } else { since.after(scope, &rows, end).to_string() };
        Ok(json!({
            "oldState": self.since_state,
            "newState": new_state,
            "hasMoreChanges": end < rows.len(),
            "created": lists.created,
            "updated": lists.updated,
            "destroyed": lists.destroyed,
        }))
    }

    /// For a type without a log, whose state is a digest.
    pub(crate) fn unless_changed(&self, state: &str) -> Result<Value> {
        if self.since_state != state {
            return Err(cannot_calculate("the objects have changed; get them all"));
        }
        Ok(json!({
            "oldState": state, "newState": state, "hasMoreChanges": false, "created": [], "updated": [], "destroyed": [],
        }))
    }
}

impl Since {
    /// The position before `rows[end]`. Its mod-sequence is the last one that is complete, so another site can resume there.
    fn after(&self, scope: &Scope, rows: &[Row], end: usize) -> Self {
        let complete = rows.partition_point(|row| row.modseq < rows[end].modseq);
        let modseq = complete.checked_sub(1).map_or(self.modseq, |last| rows[last].modseq);

        // The client may know later changes too, from this page or from another site.
        let applied = scope.log.progress_at(scope.log.last()).applied.clone();
        let shown = Some(scope.log.progress_at(modseq).known().to_vec());
        Self { modseq, skip: end - complete, progress: Arc::new(Progress { applied, shown }), ..self.clone() }
    }
}

#[derive(Default)]
struct Lists {
    created: Vec<String>,
    updated: Vec<String>,
    destroyed: Vec<String>,
}

impl Lists {
    fn add(&mut self, id: String, count_before: i64, count_after: i64, knowledge: Knowledge) {
        let may_know = count_before > 0 || knowledge == Knowledge::AtLeast;
        // At another site, the client may have seen the object destroyed by a change that lost a conflict.
        let may_lack = count_before <= 0 || knowledge == Knowledge::AtLeast;

        if count_after > 0 && may_lack {
            self.created.push(id.clone());
        }
        if may_know {
            if count_after > 0 { &mut self.updated } else { &mut self.destroyed }.push(id);
        }
    }
}
