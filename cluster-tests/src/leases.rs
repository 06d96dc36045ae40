//! Lease state of each process and of the leader. It runs the real lease code of `locking` on drifting
//! clocks.
//!
//! Invariants:
//! - A paused process neither sends nor receives. Its incoming messages are queued until it resumes.
//! - A new leader treats all sessions as just renewed.

use std::collections::BTreeMap;
use std::time::Duration;

use locking::SessionId;
use locking::lease::{Lease, LeaseLength, Renewals};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::clock::{Clock, ERROR_PPM};
use crate::network::Message;

/// Interval at which the leader checks for overdue sessions.
const CHECK_EVERY_US: u64 = 250_000;

/// Whether a process is running or paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Works,
    /// Stopped as by SIGSTOP. Its clock keeps running.
    Stopped,
    /// The hypervisor has suspended the machine. Its clock stops, so the process cannot tell.
    Suspended,
}

/// One process and its own view of its session.
pub struct Member {
    pub session: SessionId,
    clock: Clock,
    lease: Lease,
    renew_every: Duration,
    next_renewal: Duration,
    activity: Activity,
    /// Clock reading at the last suspension. Cleared when a renewal sent after it is acknowledged. Until
    /// then, the lease does not account for the suspended time.
    suspended_at: Option<Duration>,
    /// True once the service has reported that the session has ended.
    is_notified: bool,
    inbox: Vec<Message>,
}

impl Member {
    /// True if the process serves reads now (L-LE1).
    pub fn may_read(&self, now_us: u64) -> bool {
        self.activity == Activity::Works && !self.is_notified && self.lease.may_read(self.clock.read(now_us))
    }

    pub fn was_suspended(&self) -> bool {
        self.suspended_at.is_some()
    }

    /// True if the process considers its lease valid, even if it is paused.
    pub fn lease_seems_valid(&self, now_us: u64) -> bool {
        !self.is_notified && self.lease.may_read(self.clock.read(now_us))
    }

    fn next_at(&self, now_us: u64) -> Option<u64> {
        let renews = self.activity == Activity::Works && self.lease_seems_valid(now_us);
        self.clock.when(self.next_renewal).filter(|_| renews)
    }

    /// If a renewal is due, schedules the next one and returns the send time on the process's clock.
    pub fn renew(&mut self, now_us: u64) -> Option<Duration> {
        let due = self.next_at(now_us).is_some_and(|at_us| at_us <= now_us);
        let sent = self.clock.read(now_us);
        due.then(|| {
            self.next_renewal = sent + self.renew_every;
            sent
        })
    }

    /// Handles the service's reply to a renewal.
    pub fn receive(&mut self, message: Message, now_us: u64) {
        if self.activity != Activity::Works {
            self.inbox.push(message);
            return;
        }
        let Message::Renewed { sent, is_live, .. } = message else { return };
        if !is_live {
            self.is_notified = true;
        } else if self.lease.renewed(sent, self.clock.read(now_us)) {
            self.suspended_at = self.suspended_at.filter(|since| sent <= *since);
        }
    }

    pub fn pause(&mut self, to: Activity, now_us: u64) {
        if to == Activity::Suspended {
            self.clock.suspend(now_us);
            self.suspended_at = Some(self.clock.read(now_us));
        }
        self.activity = to;
    }

    pub fn resume(&mut self, now_us: u64) {
        self.clock.resume(now_us);
        self.activity = Activity::Works;
        for message in std::mem::take(&mut self.inbox) {
            self.receive(message, now_us);
        }
    }
}

/// The current leader of the service.
struct Leader {
    clock: Clock,
    renewals: Renewals,
    next_check_us: u64,
}

pub struct Leases {
    pub members: BTreeMap<u64, Member>,
    length: LeaseLength,
    leader: Leader,
    /// The service has no quorum until this time.
    no_quorum_until_us: u64,
}

fn clock(rng: &mut StdRng, now_us: u64) -> Clock {
    let error_ppm = rng.random_range(-ERROR_PPM..=ERROR_PPM);
    Clock::new(now_us, rng.random_range(0..1_000_000_000), error_ppm)
}

impl Leases {
    pub fn new(rng: &mut StdRng, length: LeaseLength) -> Self {
        let clock = clock(rng, 0);
        let renewals = Renewals::elected(length, [], clock.read(0));
        let leader = Leader { clock, renewals, next_check_us: 0 };
        Self { members: BTreeMap::new(), length, leader, no_quorum_until_us: 0 }
    }

    /// Registers a process that has opened a session.
    pub fn join(&mut self, rng: &mut StdRng, process: u64, session: SessionId, now_us: u64) {
        let clock = self.members.remove(&process).map_or_else(|| clock(rng, now_us), |member| member.clock);
        let sent = clock.read(now_us);
        let member = Member {
            session,
            lease: Lease::new(self.length, sent),
            renew_every: self.length.renew_every(),
            next_renewal: sent + self.length.renew_every(),
            clock,
            activity: Activity::Works,
            suspended_at: None,
            is_notified: false,
            inbox: Vec::new(),
        };
        self.members.insert(process, member);
        self.leader.renewals.received(session, self.leader.clock.read(now_us));
    }

    pub fn lacks_quorum(&self, now_us: u64) -> bool {
        now_us < self.no_quorum_until_us
    }

    pub fn received(&mut self, session: SessionId, now_us: u64) {
        self.leader.renewals.received(session, self.leader.clock.read(now_us));
    }

    /// Elects a new leader, which takes over after `away_us` without a quorum.
    pub fn elect(&mut self, rng: &mut StdRng, live: &[SessionId], now_us: u64, away_us: u64) {
        self.no_quorum_until_us = now_us + away_us;
        let clock = clock(rng, now_us);
        let elected = self.no_quorum_until_us;
        let renewals = Renewals::elected(self.length, live.iter().copied(), clock.read(elected));
        self.leader = Leader { clock, renewals, next_check_us: elected };
    }

    /// Returns the time of the next renewal or expiry check.
    pub fn next_at(&self, now_us: u64) -> u64 {
        let renewals = self.members.values().filter_map(|member| member.next_at(now_us));
        renewals.fold(self.leader.next_check_us, u64::min)
    }

    /// If an expiry check is due, returns the sessions that the leader expires.
    pub fn overdue(&mut self, live: impl FnOnce() -> Vec<SessionId>, now_us: u64) -> Vec<SessionId> {
        if now_us < self.leader.next_check_us {
            return Vec::new();
        }
        self.leader.next_check_us = now_us + CHECK_EVERY_US;
        let reading = self.leader.clock.read(now_us);
        self.leader.renewals.sync_sessions(&live(), reading);
        self.leader.renewals.overdue(reading)
    }

    /// Skips a long idle period, assuming that every renewal in it is acknowledged.
    pub fn skip(&mut self, is_live: impl Fn(SessionId) -> bool, from_us: u64, to_us: u64) {
        for member in self.members.values_mut() {
            if member.activity == Activity::Works
                && member.lease_seems_valid(from_us)
                && is_live(member.session)
            {
                let sent = member.clock.read(to_us);
                member.lease = Lease::new(self.length, sent);
                member.next_renewal = sent + self.length.renew_every();
                self.leader.renewals.received(member.session, self.leader.clock.read(to_us));
            }
        }
        self.leader.next_check_us = self.leader.next_check_us.max(to_us);
    }
}
