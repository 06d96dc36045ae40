//! Clients that change mail until the server is killed.
//!
//! Invariants:
//! - Only one client moves and expunges a message, one operation at a time. Any client may set its flags.
//! - Every operation is recorded once, including one that the kill interrupts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::Scope;

use parking_lot::Mutex;
use testkit::client::imap::{Imap, UidPlusId};
use testkit::client::lmtp::Lmtp;
use testkit::client::{Failure, Result};

use super::ACCOUNTS;
use super::message::{compose, token_of};
use crate::history::{MailboxView, Op, Outcome, Recorder, UidLocation};
use crate::rng::SeedRng;
use crate::server::{Ports, user};

/// Above this many messages in an account, clients expunge instead of moving, to keep rounds short.
const MESSAGES_MAX: usize = 40;
const ARCHIVE: &str = "Archive";
const FLAGS: [&str; 5] = ["\\Seen", "\\Flagged", "\\Answered", "$Forwarded", "work"];

/// A delivery whose outcome is unknown for these accounts.
#[derive(Clone, Debug)]
struct Undelivered {
    token: String,
    accounts: Vec<usize>,
}

/// State shared by all clients of a run.
#[derive(Debug)]
pub(super) struct KillClients {
    pub(super) ports: Ports,
    pub(super) recorder: Recorder,
    pub(super) stopping: AtomicBool,
    /// If true, LMTP clients deliver some messages twice.
    repeating: bool,
    acknowledged: AtomicUsize,
    locations: Mutex<BTreeMap<(usize, String), UidLocation>>,
    undelivered: Mutex<Vec<Undelivered>>,
    faults: Mutex<Vec<String>>,
}

impl KillClients {
    pub(super) fn new(ports: Ports, repeating: bool, recorder: Recorder) -> Self {
        Self {
            ports,
            recorder,
            stopping: AtomicBool::new(false),
            repeating,
            acknowledged: AtomicUsize::new(0),
            locations: Mutex::default(),
            undelivered: Mutex::default(),
            faults: Mutex::default(),
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// Returns the protocol violations that clients have seen.
    pub(super) fn faults(&self) -> Vec<String> {
        self.faults.lock().clone()
    }

    pub(super) fn spawn<'scope, 'arena: 'scope>(
        &'arena self,
        scope: &'scope Scope<'scope, '_>,
        seed: u64,
        round: u32,
    ) {
        let works = [
            (0, Work::Deliver),
            (1, Work::Deliver),
            (0, Work::Append),
            (1, Work::Append),
            (0, Work::Flag),
            (0, Work::Flag),
            (1, Work::Flag),
            (0, Work::Shift),
            (1, Work::Shift),
        ];
        for (client, (account, work)) in (1_u32..).zip(works) {
            let rng = SeedRng::substream(seed, (u64::from(round) << 8) + u64::from(client));
            let mut worker = Worker { arena: self, client, account, round, rng, made: 0 };
            scope.spawn(move || {
                if let Err(Failure::Broken(what)) = worker.work(work) {
                    self.faults.lock().push(format!("client {client}: {what}"));
                }
            });
        }
    }

    /// Replaces an account's known message locations with the result of a complete read.
    pub(super) fn reset_locations(&self, account: usize, mailboxes: &[MailboxView]) {
        let mut places = self.locations.lock();
        places.retain(|(of, _), _| *of != account);
        for view in mailboxes {
            for seen in &view.messages {
                let (mailbox, uidvalidity) = (view.mailbox.clone(), view.uidvalidity);
                places.insert(
                    (account, seen.token.clone()),
                    UidLocation { mailbox, uidvalidity, uid: seen.uid },
                );
            }
        }
    }

    /// Retries all deliveries with an unknown outcome, as an MTA would.
    pub(super) fn deliver_again(&self) -> Result<()> {
        let again = std::mem::take(&mut *self.undelivered.lock());
        if again.is_empty() {
            return Ok(());
        }
        let mut lmtp = self.ports.lmtp()?;
        for Undelivered { token, accounts } in again {
            self.deliver_to(&mut lmtp, 0, &token, &accounts, false)?;
        }
        lmtp.quit()
    }

    fn deliver_to(
        &self,
        lmtp: &mut Lmtp,
        client: u32,
        token: &str,
        accounts: &[usize],
        chunked: bool,
    ) -> Result<()> {
        let started = self.recorder.now_us();
        let recipients: Vec<String> = accounts.iter().map(|account| user(*account)).collect();
        let to: Vec<&str> = recipients.iter().map(String::as_str).collect();
        let message = compose(token);
        let verdicts = if chunked {
            lmtp.deliver_chunked("s@example.net", &to, &message)
        } else {
            lmtp.deliver("s@example.net", &to, &message)
        };
        let mut unknown = Vec::new();
        let mut worst = Ok(());
        let each = verdicts
            .unwrap_or_else(|failure| accounts.iter().map(|_| Err(clone_failure(&failure))).collect());
        for (account, verdict) in accounts.iter().zip(each) {
            let outcome = outcome_of(&verdict);
            if outcome == Outcome::Info {
                unknown.push(*account);
            }
            let op = Op::Add { token: token.to_owned(), mailbox: "INBOX".to_owned(), placed: None };
            self.record(client, *account, started, outcome, op);
            if matches!(verdict, Err(Failure::Lost(_) | Failure::Broken(_))) {
                worst = verdict;
            }
        }
        if !unknown.is_empty() {
            self.undelivered.lock().push(Undelivered { token: token.to_owned(), accounts: unknown });
        }
        worst
    }

    fn record(&self, client: u32, account: usize, started: u64, outcome: Outcome, op: Op) {
        self.recorder.record(client, account, started, outcome, op);
        if outcome == Outcome::Ok {
            self.acknowledged.fetch_add(1, Ordering::AcqRel);
        }
    }
}

fn clone_failure(failure: &Failure) -> Failure {
    match failure {
        Failure::Refused(why) => Failure::Refused(why.clone()),
        Failure::Lost(why) => Failure::Lost(why.clone()),
        Failure::Broken(why) => Failure::Broken(why.clone()),
    }
}

fn outcome_of<T>(verdict: &Result<T>) -> Outcome {
    match verdict {
        Ok(_) => Outcome::Ok,
        Err(Failure::Refused(_)) => Outcome::Fail,
        Err(Failure::Lost(_) | Failure::Broken(_)) => Outcome::Info,
    }
}

/// Maps a refusal to `Ok(None)`, so that the client continues.
fn unless_refused<T>(verdict: Result<T>) -> Result<Option<T>> {
    match verdict {
        Ok(value) => Ok(Some(value)),
        Err(Failure::Refused(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

#[derive(Clone, Copy)]
enum Work {
    Deliver,
    Append,
    Flag,
    Shift,
}

struct Worker<'a> {
    arena: &'a KillClients,
    client: u32,
    account: usize,
    round: u32,
    rng: SeedRng,
    made: u32,
}

/// An IMAP session that tracks its selected mailbox and the next UID to fetch.
struct TrackingSession {
    imap: Imap,
    selected: Option<(String, u32)>,
    next: u32,
}

impl Worker<'_> {
    fn work(&mut self, work: Work) -> Result<()> {
        match work {
            Work::Deliver => self.deliver(),
            Work::Append => self.append(),
            Work::Flag => self.flag(),
            Work::Shift => self.move_and_expunge(),
        }
    }

    fn working(&self) -> bool {
        !self.arena.stopping.load(Ordering::Acquire)
    }

    fn token(&mut self) -> String {
        self.made += 1;
        format!("r{}-c{}-{}", self.round, self.client, self.made)
    }

    fn record_outcome(&self, started: u64, outcome: Outcome, op: Op) {
        self.arena.record(self.client, self.account, started, outcome, op);
    }

    fn deliver(&mut self) -> Result<()> {
        let mut lmtp = self.arena.ports.lmtp()?;
        let chunking = lmtp.offers("CHUNKING");
        let everybody: Vec<usize> = (0..ACCOUNTS).collect();
        while self.working() {
            let token = self.token();
            let accounts = if self.rng.once_in(4) { everybody.clone() } else { vec![self.account] };
            let chunked = chunking && self.rng.once_in(4);
            self.arena.deliver_to(&mut lmtp, self.client, &token, &accounts, chunked)?;
            // An MTA that misses the 250 resends the message, possibly at once.
            if self.rng.once_in(10) && self.arena.repeating {
                self.arena.deliver_to(&mut lmtp, self.client, &token, &accounts, false)?;
            }
        }
        Ok(())
    }

    fn append(&mut self) -> Result<()> {
        let mut imap = self.arena.ports.imap(self.account)?;
        let _there_already = unless_refused(imap.command(&format!("CREATE {ARCHIVE}")))?;
        while self.working() {
            let token = self.token();
            let mailbox = if self.rng.once_in(3) { ARCHIVE } else { "INBOX" };
            let flag = if self.rng.once_in(2) { "\\Seen" } else { "" };
            let started = self.arena.recorder.now_us();
            let verdict = imap.append(mailbox, flag, &compose(&token));
            let outcome = outcome_of(&verdict);
            let placed = verdict.as_ref().ok().and_then(|placed| place(mailbox, *placed));
            let op = Op::Add { token: token.clone(), mailbox: mailbox.to_owned(), placed: placed.clone() };
            if !flag.is_empty() {
                let (token, flag) = (token.clone(), flag.to_owned());
                self.record_outcome(started, outcome, Op::Flag { token, flag, set: true });
            }
            self.record_outcome(started, outcome, op);
            if let Some(placed) = placed {
                self.arena.locations.lock().insert((self.account, token), placed);
            }
            unless_refused(verdict)?;
        }
        Ok(())
    }

    fn flag(&mut self) -> Result<()> {
        let mut eye = self.open_session()?;
        while self.working() {
            self.fetch_new(&mut eye)?;
            let Some((token, location)) = self.any_message() else { continue };
            if !self.select_for(&mut eye, &location)? {
                continue;
            }
            let flag = self.rng.pick(&FLAGS).copied().unwrap_or("\\Seen");
            let set = self.rng.once_in(2);
            let sign = if set { '+' } else { '-' };
            let started = self.arena.recorder.now_us();
            let verdict = eye.imap.command(&format!("UID STORE {} {sign}FLAGS ({flag})", location.uid));
            let verdict =
                verdict.map(|reply| reply.fetched().iter().any(|one| one.uid() == Some(location.uid)));
            let outcome = match verdict {
                // The message has left the mailbox. A move in the same commit carries the new flag with it.
                Ok(false) => Outcome::Info,
                Ok(true) | Err(_) => outcome_of(&verdict),
            };
            self.record_outcome(started, outcome, Op::Flag { token, flag: flag.to_owned(), set });
            unless_refused(verdict)?;
        }
        Ok(())
    }

    fn move_and_expunge(&mut self) -> Result<()> {
        let mut eye = self.open_session()?;
        while self.working() {
            self.fetch_new(&mut eye)?;
            let count =
                self.arena.locations.lock().keys().filter(|(account, _)| *account == self.account).count();
            let Some((token, location)) = self.any_message() else { continue };
            if self.rng.once_in(12) {
                self.pop()?;
            } else if !self.select_for(&mut eye, &location)? {
                continue;
            } else if count > MESSAGES_MAX || self.rng.once_in(4) {
                self.expunge(&mut eye, token, &location)?;
            } else {
                self.move_away(&mut eye, token, &location)?;
            }
        }
        Ok(())
    }

    fn expunge(&mut self, eye: &mut TrackingSession, token: String, location: &UidLocation) -> Result<()> {
        let (uid, mailbox) = (location.uid, location.mailbox.clone());
        let marked = unless_refused(eye.imap.command(&format!("UID STORE {uid} +FLAGS (\\Deleted)")))?;
        // No FETCH response means that the UID does not exist. EXPUNGE would not reveal that.
        if !marked.is_some_and(|reply| reply.fetched().iter().any(|one| one.uid() == Some(uid))) {
            self.forget(&token);
            return Ok(());
        }
        let started = self.arena.recorder.now_us();
        let verdict = eye.imap.command(&format!("UID EXPUNGE {uid}"));
        self.forget(&token);
        self.record_outcome(started, outcome_of(&verdict), Op::Expunge { token, mailbox });
        unless_refused(verdict).map(drop)
    }

    fn move_away(&mut self, eye: &mut TrackingSession, token: String, from: &UidLocation) -> Result<()> {
        let to = if from.mailbox == ARCHIVE { "INBOX" } else { ARCHIVE };
        let started = self.arena.recorder.now_us();
        let verdict = eye.imap.uid_move(from.uid, to);
        let placed = verdict.as_ref().ok().and_then(|placed| place(to, *placed));
        let outcome = match &verdict {
            // No COPYUID: nothing was moved (RFC 6851 §4.3).
            Ok(None) => Outcome::Fail,
            Ok(Some(_)) | Err(_) => outcome_of(&verdict),
        };
        let (from, to) = (from.mailbox.clone(), to.to_owned());
        if let Some(placed) = placed.clone() {
            self.arena.locations.lock().insert((self.account, token.clone()), placed);
        } else {
            self.forget(&token);
        }
        self.record_outcome(started, outcome, Op::Move { token, from, to, placed });
        unless_refused(verdict).map(drop)
    }

    /// Deletes up to two messages over POP3. The deletions take effect at QUIT.
    fn pop(&mut self) -> Result<()> {
        let Some(mut pop3) = unless_refused(self.arena.ports.pop3(self.account))? else { return Ok(()) };
        let (count, _) = pop3.stat()?;
        let mut taken = Vec::new();
        for number in 1..=count.min(2) {
            let Some((_, message)) = unless_refused(pop3.top(number))? else { continue };
            pop3.delete(number)?;
            let token = token_of(&message).ok_or_else(|| Failure::Broken("TOP without token".to_owned()))?;
            taken.push(token);
        }
        let started = self.arena.recorder.now_us();
        let verdict = pop3.quit();
        // -ERR means that some messages were not deleted, without saying which (RFC 1939 §6).
        let outcome = if verdict.is_ok() { Outcome::Ok } else { Outcome::Info };
        for token in taken {
            self.forget(&token);
            self.record_outcome(started, outcome, Op::Expunge { token, mailbox: "INBOX".to_owned() });
        }
        unless_refused(verdict).map(drop)
    }

    fn forget(&self, token: &str) {
        self.arena.locations.lock().remove(&(self.account, token.to_owned()));
    }

    fn any_message(&mut self) -> Option<(String, UidLocation)> {
        let places = self.arena.locations.lock();
        let ours: Vec<_> = places.iter().filter(|((account, _), _)| *account == self.account).collect();
        self.rng.pick(&ours).map(|((_, token), location)| (token.clone(), (*location).clone()))
    }

    fn open_session(&self) -> Result<TrackingSession> {
        let mut imap = self.arena.ports.imap(self.account)?;
        let _there_already = unless_refused(imap.command(&format!("CREATE {ARCHIVE}")))?;
        Ok(TrackingSession { imap, selected: None, next: 1 })
    }

    fn select(&self, eye: &mut TrackingSession, mailbox: &str) -> Result<()> {
        let selected = eye.imap.select(mailbox)?;
        eye.selected = Some((mailbox.to_owned(), selected.uidvalidity));
        // Older messages are known from the last complete read, so fetch only the newest.
        eye.next = selected.uidnext.saturating_sub(5).max(1);
        Ok(())
    }

    /// Selects the message's mailbox if necessary. Returns whether its UIDVALIDITY still matches.
    fn select_for(&self, eye: &mut TrackingSession, location: &UidLocation) -> Result<bool> {
        if eye.selected.as_ref().is_none_or(|(mailbox, _)| *mailbox != location.mailbox) {
            self.select(eye, &location.mailbox)?;
        }
        Ok(eye.selected.as_ref().is_some_and(|(_, validity)| *validity == location.uidvalidity))
    }

    /// Fetches new messages and records their UIDs.
    fn fetch_new(&self, eye: &mut TrackingSession) -> Result<()> {
        if eye.selected.is_none() {
            self.select(eye, "INBOX")?;
        }
        let Some((mailbox, uidvalidity)) = eye.selected.clone() else { return Ok(()) };
        let started = self.arena.recorder.now_us();
        let set = format!("{}:*", eye.next);
        let fetched = eye.imap.uid_fetch(&set, "(UID BODY.PEEK[HEADER.FIELDS (X-Token)])")?;
        for one in fetched {
            let (Some(uid), Some(body)) = (one.uid(), one.body()) else { continue };
            let Some(token) = token_of(body).filter(|_| uid >= eye.next) else { continue };
            eye.next = uid + 1;
            let location = UidLocation { mailbox: mailbox.clone(), uidvalidity, uid };
            let op = Op::Met { token: token.clone(), place: location.clone() };
            self.arena.recorder.record(self.client, self.account, started, Outcome::Ok, op);
            self.arena.locations.lock().entry((self.account, token)).or_insert(location);
        }
        Ok(())
    }
}

fn place(mailbox: &str, placed: Option<UidPlusId>) -> Option<UidLocation> {
    placed.map(|(uidvalidity, uid)| UidLocation { mailbox: mailbox.to_owned(), uidvalidity, uid })
}
