//! Clients that change the same accounts through two servers and record the responses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use testkit::client::imap::Imap;
use testkit::client::imap_value::Untagged;
use testkit::client::lmtp::Lmtp;
use testkit::client::{Failure, Result};

use crate::external::equals_ignoring_trace;
use crate::rng::SeedRng;
use crate::server::{password, user};
use crate::workload::kill::message::{compose, token_of};

pub(super) const IMAP: u16 = 143;
pub(super) const LMTP: u16 = 24;
const TIMEOUT: Duration = Duration::from_secs(60);
/// One in this many messages is selected for expunging.
const EXPUNGE_ONE_IN: u32 = 3;
const FLAGS: [&str; 4] = ["\\Flagged", "\\Answered", "$Forwarded", "Later"];

/// Identifies a message by account and token.
pub(super) type AccountToken = (usize, String);

/// The operations that clients attempted and the servers acknowledged.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) delivered: BTreeSet<AccountToken>,
    pub(super) expunging: BTreeSet<AccountToken>,
    pub(super) expunged: BTreeSet<AccountToken>,
    pub(super) flagged: BTreeSet<(AccountToken, String)>,
    /// The tokens seen under each (account, UIDVALIDITY, UID).
    pub(super) tokens_by_uid: BTreeMap<(usize, u32, u32), BTreeSet<String>>,
    /// The number of operations that were refused or lost their connection.
    pub(super) refused: usize,
}

/// INBOX as one server shows it, or `None` if it could not be read.
pub(super) type InboxContents = Option<Vec<Message>>;

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) uidvalidity: u32,
    pub(super) uid: u32,
    /// `None` if the message has no token, which means that it is corrupt.
    pub(super) token: Option<String>,
    pub(super) flags: BTreeSet<String>,
    pub(super) intact: bool,
}

struct Worker<'a> {
    server: Ipv4Addr,
    account: usize,
    name: String,
    rng: SeedRng,
    is_running: &'a AtomicBool,
    ledger: &'a Mutex<Ledger>,
}

pub(super) fn run(seed: u64, servers: [Ipv4Addr; 2], accounts: usize, lasting: Duration) -> Ledger {
    run_during(seed, &vec![servers; accounts], |_| std::thread::sleep(lasting))
}

/// Runs the clients until `work` returns. Each account is used through its two addresses in `routes`.
pub(super) fn run_during(seed: u64, routes: &[[Ipv4Addr; 2]], work: impl FnOnce(&Mutex<Ledger>)) -> Ledger {
    let ledger = Mutex::new(Ledger::default());
    let is_running = AtomicBool::new(true);
    std::thread::scope(|scope| {
        let mut number = 0;
        for (account, servers) in routes.iter().enumerate() {
            for (server, at) in servers.iter().zip(1..) {
                for delivers in [true, true, false, false] {
                    number += 1;
                    let mut worker = Worker {
                        server: *server,
                        account,
                        name: format!("s{seed}-{at}-{number}"),
                        rng: SeedRng::substream(seed, number),
                        is_running: &is_running,
                        ledger: &ledger,
                    };
                    scope.spawn(move || worker.work(delivers));
                }
            }
        }

        work(&ledger);
        is_running.store(false, Ordering::Relaxed);
    });
    ledger.into_inner()
}

impl Worker<'_> {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Pauses briefly, to imitate the pace of users and MTAs.
    fn pause(&mut self) {
        std::thread::sleep(Duration::from_millis(self.rng.between(10, 60)));
    }

    fn work(&mut self, delivers: bool) {
        let mut number = 0;
        while self.is_running() {
            let ended = if delivers { self.deliver(&mut number) } else { self.change() };
            if ended.is_err() {
                self.ledger().refused += 1;
            }
            self.pause();
        }
    }

    fn deliver(&mut self, number: &mut u32) -> Result<()> {
        let mut lmtp = Lmtp::connect((self.server, LMTP).into(), TIMEOUT)?;
        for _ in 0..self.rng.between(1, 5) {
            *number += 1;
            let token = format!("{}-{number}", self.name);
            let verdict = lmtp.deliver("s@example.net", &[&user(self.account)], &compose(&token))?.pop();
            match verdict {
                Some(Ok(())) => {
                    self.ledger().delivered.insert((self.account, token));
                }
                Some(Err(_)) | None => self.ledger().refused += 1,
            }
            self.pause();
        }
        lmtp.quit()
    }

    /// Runs one session that fetches, flags and expunges messages.
    fn change(&mut self) -> Result<()> {
        let mut imap =
            Imap::login((self.server, IMAP).into(), &user(self.account), &password(self.account), TIMEOUT)?;
        let selected = imap.select("INBOX")?;
        for _ in 0..self.rng.between(1, 8) {
            let mut seen = BTreeMap::new();
            let first = selected.uidnext.saturating_sub(30).max(1);
            for one in imap.uid_fetch(&format!("{first}:*"), "(UID BODY.PEEK[HEADER.FIELDS (X-Token)])")? {
                let (Some(uid), Some(token)) = (one.uid(), one.body().and_then(token_of)) else { continue };
                let place = (self.account, selected.uidvalidity, uid);
                self.ledger().tokens_by_uid.entry(place).or_default().insert(token.clone());
                seen.insert(uid, token);
            }
            let seen: Vec<(u32, String)> = seen.into_iter().collect();
            for _ in 0..3 {
                let Some((uid, token)) = self.rng.pick(&seen).cloned() else { break };
                self.change_one(&mut imap, uid, (self.account, token))?;
                self.pause();
            }
            if !self.is_running() {
                break;
            }
        }
        imap.logout()
    }

    fn change_one(&mut self, imap: &mut Imap, uid: u32, name: AccountToken) -> Result<()> {
        if should_expunge(&name.1) {
            self.ledger().expunging.insert(name.clone());
            let mut responses = imap.command(&format!("UID STORE {uid} +FLAGS (\\Deleted)"))?.untagged;
            responses.extend(imap.command(&format!("UID EXPUNGE {uid}"))?.untagged);
            if reports_expunge(&responses, uid) {
                self.ledger().expunged.insert(name);
            }
            return Ok(());
        }
        let flag = self.rng.pick(&FLAGS).copied().unwrap_or("\\Flagged");
        let reply = imap.command(&format!("UID STORE {uid} +FLAGS ({flag})"))?;
        let told = reply
            .fetched()
            .iter()
            .any(|one| one.uid() == Some(uid) && one.flags().is_some_and(|flags| flags.contains(flag)));
        if told {
            self.ledger().flagged.insert((name, flag.to_owned()));
        }
        Ok(())
    }
}

/// Whether an EXPUNGE response is about the message with this UID, whose sequence number an earlier FETCH response
/// gives. A tagged OK proves nothing: a Dovecot that is being stopped can send one and keep the message.
fn reports_expunge(responses: &[Untagged], uid: u32) -> bool {
    let mut number = None;
    for response in responses {
        if let Untagged::Fetch(fetched) = response
            && fetched.uid() == Some(uid)
        {
            number = Some(fetched.number);
        } else if let (Untagged::Expunge(gone), Some(own)) = (response, number) {
            if *gone == own {
                return true;
            }
            number = Some(own - u32::from(*gone < own));
        }
    }
    false
}

/// Whether this token selects the message for expunging instead of flagging.
fn should_expunge(token: &str) -> bool {
    let sum = token.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)));
    sum.is_multiple_of(EXPUNGE_ONE_IN)
}

/// Reads each account's INBOX through both servers in turn.
pub(super) fn read(servers: [Ipv4Addr; 2], accounts: usize) -> Vec<[InboxContents; 2]> {
    (0..accounts).map(|account| servers.map(|server| inbox(server, account).ok())).collect()
}

fn inbox(server: Ipv4Addr, account: usize) -> Result<Vec<Message>> {
    let mut imap = Imap::login((server, IMAP).into(), &user(account), &password(account), TIMEOUT)?;
    let selected = imap.select("INBOX")?;
    let mut messages = Vec::new();
    if selected.exists > 0 {
        for one in imap.uid_fetch("1:*", "(UID FLAGS BODY.PEEK[])")? {
            let broken = || Failure::Broken("FETCH without UID".to_owned());
            let token = one.body().and_then(token_of);
            let sent = token.as_deref().map(compose);
            let intact = sent.zip(one.body()).is_some_and(|(sent, body)| equals_ignoring_trace(body, &sent));
            let (uid, flags) = (one.uid().ok_or_else(broken)?, one.flags().unwrap_or_default());
            messages.push(Message { uidvalidity: selected.uidvalidity, uid, token, flags, intact });
        }
    }
    imap.logout()?;
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use testkit::client::imap_value::untagged;

    use super::reports_expunge;

    #[test]
    fn an_expunge_counts_only_with_the_response_for_its_message() {
        for (lines, expected) in [
            ("3 FETCH (UID 7)|3 EXPUNGE", true),
            ("3 FETCH (UID 7)|4 EXPUNGE|1 EXPUNGE|2 EXPUNGE", true),
            ("3 FETCH (UID 7)|NO interrupted", false),
            ("3 FETCH (UID 7)|2 EXPUNGE|3 EXPUNGE", false),
            ("3 FETCH (UID 8)|3 EXPUNGE", false),
        ] {
            let responses: Vec<_> = lines.split('|').map(|line| untagged(line.as_bytes()).unwrap()).collect();
            assert_eq!(reports_expunge(&responses, 7), expected, "{lines}");
        }
    }
}
