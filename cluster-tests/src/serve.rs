//! Drives the account in one process: opening, committing client requests, background work and closing.
//!
//! Every reply is checked as it arrives, and every snapshot is checked against the previous one.

use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::Volume;
use account::api::open_retry::{OpenRetry, RetryVerdict};
use account::api::{AccountResponse, Expunge, NewMessage};
use account::{Change, Maintenance, Now, Owner, Refused, Request, Scan, Shortfall};
use nfs_compat::Fs;
use rand::RngExt;

use crate::Mutant;
use crate::client::{self, PlannedRequest};
use crate::invariants::{
    bytes_equal, fenced_acknowledges_nothing, j5_never_behind_the_witness, j7_recovery_time,
    promised_is_shown,
};
use crate::oracle::{Oracle, StoreOutcome};
use crate::schedule::Sim;
use crate::world::{Process, SimOpenError};

/// Maximum number of requests in one commit.
const BATCH_MAX: usize = 4;
/// Interval between attempts to commit a change during recovery.
const RETRY_EVERY_US: i64 = 250_000;
/// Number of attempts to reopen the account.
const OPEN_ATTEMPTS: usize = 3;
/// Stops waiting for recovery after this long. Needed when the plan filters out J7 violations.
const GIVE_UP_AFTER_US: u64 = 60_000_000;
/// Number of background ticks after which the owner stops searching for a file that another program removed.
const TICKS: usize = 6;

impl Sim {
    /// Opens the account. The new owner's first snapshot resolves all unknown outcomes.
    pub(crate) fn open(&self, process: &mut Process) -> bool {
        let before = self.state().takeovers;
        let outcome = self.open_with_retry(process);
        if self.state().takeovers == before {
            self.state().session = process.session;
        }
        if process.gate.is_dead() {
            process.owner = None;
            self.note(format_args!("process {} is killed while it opens", process.number));
            return false;
        }
        match outcome {
            Ok(()) => {}
            Err(SimOpenError::Temporary(why)) => {
                self.note(format_args!("process {} cannot open: {why}", process.number));
                return false;
            }
            Err(SimOpenError::Behind(shortfall)) => {
                self.report_data_loss(&shortfall);
                return false;
            }
            Err(SimOpenError::Wrong(why)) => {
                // A process that was fenced while opening may see any state.
                if self.state().takeovers == before {
                    self.record_verdict(Err(format!("process {} cannot open: {why}", process.number)));
                }
                return false;
            }
        }
        let Some(owner) = &process.owner else { return false };
        let snapshot = owner.snapshot();
        let epoch = process.epoch.map_or(0, model::Epoch::get);
        let (number, lsn, messages) = (process.number, snapshot.lsn, snapshot.messages);
        self.note(format_args!(
            "process {number} opens under epoch {epoch:x}: record {lsn}, {messages} messages"
        ));
        for (name, entry) in &snapshot.mailboxes {
            let uids = entry.view.iter().flat_map(|view| view.iter()).map(|message| message.uid.get());
            self.note(format_args!("  {name}: UIDs {:?}", uids.collect::<Vec<_>>()));
        }
        let healed = process.owner.as_mut().map_or_else(Vec::new, |owner| owner.take_healed());
        healed.iter().for_each(|healed| self.note(format_args!("  healed: {healed}")));
        if self.state().takeovers != before {
            return false;
        }
        let witnessed = self.state().world.service.witnessed();
        if self.plan.volume == Volume::Shared {
            self.record_verdict(j5_never_behind_the_witness::check(witnessed, snapshot.lsn));
        }
        self.record_served(process, snapshot.lsn);
        let verdict = self.state().oracle.check_snapshot(&snapshot, true);
        let is_well = verdict.is_ok();
        self.record_verdict(verdict);
        is_well
    }

    /// Retries, as a node does, while the host's view lacks committed records. Simulation time advances
    /// between attempts.
    fn open_with_retry(&self, process: &mut Process) -> Result<(), SimOpenError> {
        let mut retry = OpenRetry::default();
        loop {
            let (opening, elapsed_us) = {
                let mut state = self.state();
                state.world.catch_up();
                (state.world.opening(), state.world.elapsed_us)
            };
            let shortfall = match opening.open(process) {
                Err(SimOpenError::Behind(shortfall)) if !process.gate.is_dead() => shortfall,
                outcome => return outcome,
            };
            self.note(format_args!(
                "process {} is behind: {}",
                process.number,
                describe_shortfall(&shortfall)
            ));
            if let Err(error) = shortfall.revalidate(&*process.fs) {
                return Err(SimOpenError::Temporary(error.to_string()));
            }
            match retry.record_shortfall(shortfall.witness, Duration::from_micros(elapsed_us)) {
                RetryVerdict::RetryAfter(wait) => {
                    let wait_us = i64::try_from(wait.as_micros()).unwrap_or(i64::MAX);
                    self.state().world.step_clock(wait_us);
                }
                RetryVerdict::Lost => return Err(SimOpenError::Behind(shortfall)),
            }
        }
    }

    /// Handles an account that went offline because committed data is missing. This is a violation unless a
    /// lossy file server had a power cut.
    fn report_data_loss(&self, shortfall: &Shortfall) {
        let is_excused = self.plan.loses && self.state().power_cuts > 0;
        let output = describe_shortfall(shortfall);
        self.note(format_args!("offline (durability): {output}"));
        self.state().is_offline = true;
        if !is_excused {
            self.record_verdict(Err(format!(
                "J5: offline (durability), although no data was lost: {output}"
            )));
        }
    }

    /// Runs a random action on the process's owner: a tick, a close, a rest or a commit.
    pub(crate) fn work(&self, process: &mut Process, takeovers: u64) {
        let dice = self.state().rng.random_range(0..100);
        let now = self.now();
        match dice {
            0..12 => self.run_background(process, takeovers, "tick", |owner| owner.tick(now)),
            12..17 => {
                self.run_background(process, takeovers, "close", |owner| owner.close(now));
                self.drop_owner(process);
            }
            17..23 => self.run_background(process, takeovers, "rest", |owner| _ = owner.rest(now)),
            23..29 => self.run_background(process, takeovers, "close files", Owner::close_files),
            _ => {
                let requests = self.requests(process);
                self.commit(process, now, requests, takeovers);
            }
        }
    }

    fn run_background(
        &self,
        process: &mut Process,
        takeovers: u64,
        what: &str,
        act: impl FnOnce(&mut Owner),
    ) {
        let Some(owner) = &mut process.owner else { return };
        self.note(format_args!("process {}: {what}", process.number));
        process.gate.work(|| act(owner));
        if self.is_current(process, takeovers) {
            self.check_snapshot(process);
        }
    }

    /// True if the process is alive and still the current owner.
    fn is_current(&self, process: &Process, takeovers: u64) -> bool {
        !process.gate.is_dead() && self.state().takeovers == takeovers
    }

    fn check_snapshot(&self, process: &mut Process) {
        let healed = process.owner.as_mut().map_or_else(Vec::new, |owner| owner.take_healed());
        healed.iter().for_each(|healed| self.note(format_args!("  healed: {healed}")));
        let Some(owner) = process.owner.as_ref().filter(|owner| owner.is_healthy()) else { return };
        let snapshot = owner.snapshot();
        self.record_served(process, snapshot.lsn);
        let verdict = self.state().oracle.check_snapshot(&snapshot, false);
        self.record_verdict(verdict);
    }

    /// Generates a batch of client requests and spools their bodies.
    fn requests(&self, process: &Process) -> Vec<Request> {
        let wishes: Vec<PlannedRequest> = {
            let state = &mut *self.state();
            let count = if state.rng.random_bool(0.6) { 1 } else { state.rng.random_range(1..=BATCH_MAX) };
            let (now_us, elapsed_us) = (state.world.now.unix_us, state.world.elapsed_us);
            let keyless = self.plan.mutant == Some(Mutant::KeyDropped);
            let mut request =
                |_| client::plan_request(&mut state.rng, &mut state.oracle, now_us, elapsed_us, keyless);
            (0..count).map(&mut request).collect()
        };
        wishes.into_iter().filter_map(|request| self.spooled(process, request)).collect()
    }

    fn spooled(&self, process: &Process, request: PlannedRequest) -> Option<Request> {
        let bodies = client::spool(process.spool.as_ref()?, &request);
        match bodies {
            Ok(bodies) => Some(client::request(request, bodies)),
            Err(error) => {
                self.note(format_args!("process {} cannot spool: {error}", process.number));
                None
            }
        }
    }

    fn commit(&self, process: &mut Process, now: Now, requests: Vec<Request>, takeovers: u64) {
        let Some(owner) = &mut process.owner else { return };
        let asked = requests.clone();
        if self.state().takeovers == takeovers {
            let state = &mut *self.state();
            asked.iter().for_each(|request| {
                state.history.note(format_args!("  {}", describe_request(request, &state.oracle)))
            });
            state.oracle.permit(&asked, true);
        }
        if self.plan.mutant == Some(Mutant::UnlinkedBeforeWitness) {
            unlink_early(&*process.fs, owner, &asked);
        }
        let answers = process.gate.work(|| owner.commit(now, requests)).unwrap_or_default();
        if process.gate.is_dead() {
            self.note(format_args!("process {} dies without an answer", process.number));
            return;
        }
        for answer in &answers {
            let answer = answer.as_ref().map(|response| &response.reply);
            self.note(format_args!("  process {}: {answer:?}", process.number));
        }
        if !self.is_current(process, takeovers) {
            self.check_late_replies(&asked, &answers);
            return;
        }
        let last = asked.len().saturating_sub(1);
        for (place, (request, answer)) in asked.iter().zip(&answers).enumerate() {
            let Ok(response) = answer else { continue };
            let verdict = promised_is_shown::check(&self.state().oracle, request, response, place == last);
            self.record_verdict(verdict);
        }
        let told = answers.into_iter().map(|answer| answer.map(drop));
        let answered: Vec<_> = asked.into_iter().zip(told).collect();
        self.state().oracle.record_replies(&answered);
        self.check_snapshot(process);
    }

    /// Checks the replies of a process that was fenced during the commit. Every acknowledged append must have
    /// committed before the takeover.
    fn check_late_replies(&self, requests: &[Request], answers: &[Result<AccountResponse, Refused>]) {
        let removes = |request: &Request| {
            matches!(request, Request::Change(Change::Delete { .. } | Change::Expunge { .. }))
        };
        if requests.iter().any(removes) {
            return;
        }
        let acknowledged = requests.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
        for (request, _) in acknowledged {
            let Request::Change(Change::Append(append)) = request else { continue };
            for message in &append.messages {
                let is_lost = {
                    let state = &mut *self.state();
                    let Some(token) = state.oracle.tokens.get_mut(&message.body.content) else { continue };
                    let before = std::mem::replace(&mut token.outcome, StoreOutcome::Acknowledged);
                    (before == StoreOutcome::NotStored && token.entries.is_empty()).then_some(token.number)
                };
                let what =
                    |number| format!("message {number} was acknowledged, but the next owner lacks it (J2)");
                self.record_verdict(is_lost.map_or(Ok(()), |number| Err(what(number))));
            }
        }
    }

    /// Runs a fenced owner that has not noticed the takeover and still has clients.
    pub(crate) fn run_fenced_owner(&self) {
        let process = self.state().fenced.pop();
        let Some(mut process) = process else { return };
        // A process that was paused mid-operation still uses the time that it read before the pause.
        let now = if self.state().rng.random_bool(0.5) { process.fenced_at } else { self.now() };
        let what = self.state().rng.random_range(0..5);
        let requests = self.requests(&process);
        self.note(format_args!("fenced process {} continues", process.number));
        if let Some(owner) = &mut process.owner {
            let lsn = owner.snapshot().lsn;
            process.gate.work(|| match what {
                0 => owner.tick(now),
                1 => owner.close(now),
                2 => _ = owner.rest(now),
                _ => {
                    let answers = owner.commit(now, requests);
                    self.record_verdict(fenced_acknowledges_nothing::check(lsn, &answers));
                }
            });
            if owner.is_healthy() && !process.gate.is_dead() {
                self.state().fenced.insert(0, process);
            } else {
                self.state().readers.remove(&process.number);
            }
        }
    }
}

/// The recovery phase, after fault injection ends.
impl Sim {
    /// Clears all faults, then checks that the account recovers and has lost nothing.
    pub(crate) fn check_recovery(self: &Arc<Self>) {
        self.stop_fenced_owners();
        let calm_since_us = {
            let state = &mut *self.state();
            state.history.note(format_args!("quiet"));
            state.world.forget_views();
            state.world.service.heal();
            state.world.catch_up();
            state.inject_final_fault(self.plan.volume);
            state.world.elapsed_us
        };
        self.until_served(calm_since_us);
        // A past suspension can still end the lease until the next renewal is answered.
        while self.state().world.service.is_in_doubt() {
            self.state().world.step_clock(RETRY_EVERY_US);
        }
        for round in 0..2 {
            self.state().world.step_clock(2_000_000);
            let Some(mut process) = self.reopen() else { return };
            self.serve_everything(&mut process, round);
            self.state().world.step_clock(10_000_000);
            self.state().current = Some(process);
            self.sync_ownership();
        }
        self.check_reads();
        self.check_unlinked();
    }

    /// Reopens the account in the owning process. Retries because a machine that was suspended may lose its
    /// session only now.
    fn reopen(self: &Arc<Self>) -> Option<Process> {
        for _ in 0..OPEN_ATTEMPTS {
            let now_us = self.state().world.elapsed_us;
            self.until_served(now_us);
            let mut process = self.take_current().filter(|_| !self.is_over())?;
            self.drop_owner(&mut process);
            if self.open(&mut process) {
                return Some(process);
            }
            self.state().current = Some(process);
            self.state().world.step_clock(RETRY_EVERY_US);
        }
        if !self.is_over() {
            self.record_verdict(Err(
                "liveness: the account cannot be opened although all faults are cleared".to_owned(),
            ));
        }
        None
    }

    fn stop_fenced_owners(&self) {
        while !self.state().fenced.is_empty() {
            let process = self.state().fenced.pop();
            if let Some(mut process) = process {
                let now = self.now();
                process.gate.work(|| process.owner.iter_mut().for_each(|owner| owner.tick(now)));
                process.gate.kill();
                let state = &mut *self.state();
                state.readers.remove(&process.number);
                state.world.service.mark_dead(process.number);
            }
        }
    }

    /// Runs until the account accepts a change, and checks the J7 deadline.
    fn until_served(self: &Arc<Self>, calm_since_us: u64) {
        loop {
            self.sync_ownership();
            self.balance();
            let takeovers = self.state().takeovers;
            if let Some(mut process) = self.take_current() {
                let was_alive = !process.gate.is_dead();
                let is_served = self.serve_first(&mut process, takeovers);
                if was_alive && process.gate.is_dead() {
                    // The host's stale cache hid both a page and its checkpoint, so the owner unwound. A node then opens the account again.
                    self.drop_owner(&mut process);
                    self.state().world.service.mark_dead(process.number);
                    self.state().start_current(process.node);
                } else {
                    self.state().current = Some(process);
                }
                if is_served || self.is_over() {
                    return;
                }
            }
            self.state().world.step_clock(RETRY_EVERY_US);
            let now_us = self.state().world.elapsed_us;
            self.record_verdict(j7_recovery_time::check(calm_since_us, now_us));
            if self.is_over() || now_us > calm_since_us + GIVE_UP_AFTER_US {
                return;
            }
        }
    }

    fn serve_first(&self, process: &mut Process, takeovers: u64) -> bool {
        if self.is_draining() {
            return false;
        }
        if !self.state().world.service.lease_seems_valid(process.number) {
            self.drop_owner(process);
        }
        if process.owner.is_none() && !self.open(process) {
            return false;
        }
        let now = self.now();
        let delivery = {
            let state = &mut *self.state();
            let elapsed_us = state.world.elapsed_us;
            client::deliver(&mut state.rng, &mut state.oracle, elapsed_us, false)
        };
        let Some(delivery) = self.spooled(process, delivery) else { return false };
        let is_done = self.commit_one(process, now, delivery, takeovers);
        if !is_done {
            self.drop_owner(process);
        }
        is_done
    }

    fn serve_everything(&self, process: &mut Process, round: u32) {
        let takeovers = self.state().takeovers;
        for _ in 0..TICKS {
            self.state().world.step_clock(2_000_000);
            let now = self.now();
            self.run_background(process, takeovers, "tick", |owner| owner.tick(now));
        }
        let now = self.now();
        let delivery = {
            let state = &mut *self.state();
            let elapsed_us = state.world.elapsed_us;
            client::deliver(&mut state.rng, &mut state.oracle, elapsed_us, false)
        };
        let Some(delivery) = self.spooled(process, delivery) else {
            self.record_verdict(Err("liveness: a message cannot be spooled".to_owned()));
            return;
        };
        let rescan = if round == 0 {
            Request::Scan(Scan::Messages { mailbox: None })
        } else {
            Request::Maintenance(Maintenance::RebuildIndex)
        };
        for request in [rescan, delivery, Request::Maintenance(Maintenance::Flush)] {
            let name = describe_request(&request, &self.state().oracle);
            self.commit_now(process, now, request, takeovers, &name);
        }
        let Some(owner) = process.owner.as_ref() else { return };
        let (reader, snapshot) = (owner.reader(), owner.snapshot());
        let verdict = bytes_equal::check(&self.state().oracle, &reader, &snapshot);
        self.record_verdict(verdict);
        let state = &mut *self.state();
        let oracle = &state.oracle;
        let missed = oracle.arrivals.iter().find(|(content, base)| {
            let never_shown = oracle.tokens.get(content).is_some_and(|token| token.entries.is_empty());
            // A renamed file may have \Deleted set. One batch can then find and expunge it, so that no
            // snapshot shows it.
            never_shown && !oracle.removed.contains(*base) && !oracle.renamed.contains(*base)
        });
        if let Some((_, base)) = missed {
            state.wrong.get_or_insert(format!(
                "liveness: {base} was delivered by another program, but never appeared"
            ));
        }
    }

    fn commit_now(&self, process: &mut Process, now: Now, request: Request, takeovers: u64, name: &str) {
        if !self.commit_one(process, now, request, takeovers) {
            self.record_verdict(Err(format!("liveness: {name} is refused although all faults are cleared")));
        }
    }

    /// Commits one request and returns whether it was served. A `NoMailbox` refusal is treated as served.
    fn commit_one(&self, process: &mut Process, now: Now, request: Request, takeovers: u64) -> bool {
        let before = self.state().history.text().len();
        self.commit(process, now, vec![request], takeovers);
        let state = self.state();
        let output = state.history.text().get(before..).unwrap_or_default();
        let is_sound = process.owner.as_ref().is_some_and(|owner| owner.is_healthy());
        is_sound && (!output.contains(": Err(") || output.contains("NoMailbox"))
    }
}

/// Implements [`Mutant::UnlinkedBeforeWitness`].
#[expect(clippy::disallowed_methods, reason = "it is a deliberate bug")]
fn unlink_early(fs: &dyn Fs, owner: &Owner, requests: &[Request]) {
    let snapshot = owner.snapshot();
    let (reader, doomed) = (owner.reader(), requests.iter().filter_map(doomed));
    for (mailbox, uids) in doomed {
        let view = snapshot.by_id(mailbox).and_then(|(_, entry)| entry.view.as_ref());
        let messages = uids.iter().filter_map(|uid| view?.by_uid(*uid));
        let bodies = messages.filter_map(|message| reader.open(mailbox, &message).ok());
        // A failed unlink only means that the bug is not injected.
        bodies.for_each(|body| drop(fs.unlink(body.file().path())));
    }
}

fn doomed(request: &Request) -> Option<(model::MailboxId, &[model::Uid])> {
    let Request::Change(Change::Expunge { mailbox, which: Expunge::Exactly(uids) }) = request else {
        return None;
    };
    Some((mailbox.mailbox, uids))
}

/// Formats a shortfall for the history. Omits hashes, because two checkpoints of the same state can have
/// different bytes.
fn describe_shortfall(shortfall: &Shortfall) -> String {
    let Shortfall { witness, short, found, .. } = shortfall;
    format!("record {} is committed, but {} is incomplete: {found}", witness.lsn, short.display())
}

/// Formats a request for the history.
fn describe_request(request: &Request, oracle: &Oracle) -> String {
    let Request::Change(Change::Append(append)) = request else { return format!("{request:?}") };
    let number =
        |message: &NewMessage| oracle.tokens.get(&message.body.content).map_or(0, |token| token.number);
    let numbers: Vec<_> = append.messages.iter().map(number).collect();
    format!("Append messages {numbers:?} to {}, delivery {:?}", append.mailbox, append.delivery)
}
