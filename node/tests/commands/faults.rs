//! `kill -9`, a torn write, a full disk and an I/O error at some step of a purge, a rotation, a checkpoint, an adoption and a release, with
//! real processes. Each meets each fault once, in its formats by turns: `ROOST_FAULT_ROUNDS=200` for more, from `ROOST_SEED` on.
//!
//! Invariants
//! - A round counts only if its fault has hit mail. Steps are drawn from a run without a fault; threads may share the work otherwise the
//!   next time, and then another step is drawn. All is checked after a miss, too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::boxes::start;
use super::clock;
use super::former::{leave, messages};
use super::killed::{STORES, account, files, without_guids};
use super::node::{ADA, GRACE, Node, eventually};
use super::traced::{self, Fault, Step, Traced};

const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Torn, Fault::NoSpace, Fault::Io];
/// Steps that are drawn for one round at most.
const DRAWS_MAX: u32 = 40;

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn a_purge_that_meets_a_fault_loses_nothing_and_the_next_one_gives_the_room_back() {
    if clock::library().is_some() {
        // That of an sdbox writes nothing.
        rounds(&["mdbox"], purge);
    }
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn a_rotation_that_meets_a_fault_loses_nothing_that_was_acknowledged() {
    rounds(&["mdbox", "sdbox"], rotation);
}

#[test]
fn a_checkpoint_that_meets_a_fault_loses_nothing_that_was_acknowledged() {
    rounds(&["maildir", "mdbox", "sdbox"], checkpoint);
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn an_adoption_that_meets_a_fault_is_repeated_with_the_same_result() {
    rounds(&["maildir", "mdbox", "sdbox"], adoption);
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn a_release_that_meets_a_fault_is_repeated_with_the_same_result() {
    rounds(&["mdbox", "sdbox", "maildir"], release);
}

#[test]
fn what_could_not_be_read_at_first_is_adopted_by_the_next_try_without_a_restart() {
    let node = Node::start();
    let expected = leave("maildir", &node, "ada");
    let store = node.path("mail/example.org/ada/Maildir");
    let allow = |mode| {
        for below in [".Sent/cur", "subscriptions"] {
            std::fs::set_permissions(store.join(below), Permissions::from_mode(mode)).unwrap();
        }
    };
    allow(0);
    // It stays open.
    let mut client = node.talk("imap");
    client.ask(&format!("a LOGIN {ADA} secret"), "a OK ");
    let (some, subscriptions) = account(&node, ADA);
    assert!(some != messages(&expected) && subscriptions != expected["subscriptions"]);
    allow(0o700);
    node.roost(&["adopt", store.to_str().unwrap(), "--user", ADA]).ok();
    assert_eq!(account(&node, ADA), (messages(&expected), expected["subscriptions"].clone()));
}

/// Does its work once, in a store of this format, and checks what came of it. Returns what must be the same whatever happened.
type Work = fn(&str, &mut Run) -> Value;

fn rounds(formats: &[&str], work: Work) {
    if !traced::is_possible() {
        return;
    }
    let first = testkit::seed(0) as usize;
    let seeds = first..first + testkit::size("ROOST_FAULT_ROUNDS", FAULTS.len() as u64, 12) as usize;
    // Each lap of the faults begins one format further on, so that every fault comes to every format.
    let format_of = |seed: usize| formats[(seed / FAULTS.len() + seed % FAULTS.len()) % formats.len()];
    // Side by side, since much of it is waiting: each format needs a run without a fault.
    std::thread::scope(|scope| {
        for format in seeds.clone().map(format_of).collect::<BTreeSet<_>>() {
            let seeds = seeds.clone().filter(move |seed| format_of(*seed) == format);
            scope.spawn(move || rounds_in(format, work, seeds));
        }
    });
}

fn rounds_in(format: &str, work: Work, seeds: impl Iterator<Item = usize>) {
    let mut undisturbed = Run::default();
    let result = work(format, &mut undisturbed);
    for seed in seeds {
        let fault = FAULTS[seed % FAULTS.len()];
        let mut random = StdRng::seed_from_u64(seed as u64);
        let mut draw = || {
            let step = drawn(&undisturbed.steps, fault, &mut random);
            println!("seed {seed}: {format}, {fault:?} at {} number {}", step.call, step.number);
            let (part, goes_on) = random.random();
            let mut run = Run { fault: Some((fault, step)), part, goes_on, ..Run::default() };
            assert_eq!(work(format, &mut run), result);
            run.has_hit
        };
        let round = || assert!((0..DRAWS_MAX).any(|_| draw()), "no fault has hit");
        if let Err(panic) = catch_unwind(AssertUnwindSafe(round)) {
            eprintln!("{}{seed}", testkit::FAILED_SEED);
            resume_unwind(panic);
        }
    }
}

/// First the kind of call: one rename weighs as much as all reads.
fn drawn(steps: &[Step], fault: Fault, random: &mut StdRng) -> Step {
    let mut steps: Vec<_> = steps.iter().filter(|step| fault.can_hit(step)).collect();
    let mut calls: Vec<_> = steps.iter().map(|step| step.call.clone()).collect();
    calls.dedup();
    let call = &calls[random.random_range(0..calls.len())];
    steps.retain(|step| step.call == *call);
    steps[random.random_range(0..steps.len())].clone()
}

/// One time that the work is done.
#[derive(Default)]
struct Run {
    fault: Option<(Fault, Step)>,
    /// Of a write that is torn, what arrives.
    part: f64,
    /// Whether a node that has lived through it goes on, or is killed before it can put anything right.
    goes_on: bool,
    steps: Vec<Step>,
    has_hit: bool,
}

impl Run {
    /// Does this to a node that meets the fault meanwhile. Afterwards it serves: the same one, or what `start` has started.
    fn during<T>(&mut self, node: &mut Node, start: fn(&mut Node), act: impl FnOnce(&Node) -> T) -> T {
        let traced = Traced::begin(node, self.fault.as_ref().map(|(fault, step)| (*fault, step)));
        let done = act(node);
        let ends = matches!(self.fault, Some((Fault::Kill | Fault::Torn, _)));
        if ends {
            // If the fault has missed.
            node.signal(nix::sys::signal::Signal::SIGKILL);
        }
        let trace = traced.end(ends);
        self.steps = trace.steps();
        let Some((fault, step)) = &self.fault else { return done };
        let hit = trace.hit(*fault, step);
        println!("    {}", hit.unwrap_or("missed"));
        self.has_hit = hit.is_some();
        if ends || !self.goes_on || trace.has_hit_elsewhere() {
            kill(node);
            hit.filter(|_| *fault == Fault::Torn).into_iter().for_each(|line| traced::tear(line, self.part));
            start(node);
        }
        done
    }
}

fn kill(node: &mut Node) {
    node.kill();
    assert!(!node.log().contains("panicked"));
}

/// What clients were told of Ada's INBOX.
#[derive(Default)]
struct Told {
    there: BTreeMap<u64, String>,
    /// Messages that were not acknowledged: they may be there, once.
    unknown: Vec<String>,
    greatest_uid: u64,
    count: usize,
}

impl Told {
    /// Stores a message of about so many KiB that is like no other. Whether that was acknowledged.
    fn try_to_save(&mut self, node: &Node, kib: usize) -> bool {
        self.count += 1;
        let line = format!("{}\r\n", format!("{:07}", self.count).repeat(146));
        let message = format!("Subject: number {}\r\n\r\n{}", self.count, line.repeat(kib));
        let saved = node.roost_with(&["save", ADA, "-m", "INBOX", "--json"], message.as_bytes());
        if saved.code != 0 {
            self.unknown.push(message);
            return false;
        }
        let uid = saved.json()["uid"].as_u64().unwrap();
        assert!(uid > self.greatest_uid, "UID {uid} was given before");
        self.greatest_uid = uid;
        self.there.insert(uid, message);
        true
    }

    fn save(&mut self, node: &Node, kibs: &[usize]) {
        kibs.iter().for_each(|kib| assert!(self.try_to_save(node, *kib)));
    }

    fn expunge(&mut self, node: &Node, uid: u64) {
        node.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", &uid.to_string()]).ok();
        self.there.remove(&uid);
    }

    /// INBOX has what was acknowledged, byte for byte, and nothing that was removed.
    fn check(&mut self, node: &Node) {
        let fetched = node.roost(&["fetch", ADA, "uid text", "mailbox", "INBOX", "--json"]).json();
        let mut shown = BTreeSet::new();
        for message in fetched.as_array().unwrap() {
            let (uid, text) = (message["uid"].as_u64().unwrap(), message["text"].as_str().unwrap());
            let known = self.there.entry(uid).or_insert_with(|| {
                let at = self.unknown.iter().position(|unknown| unknown == text);
                self.unknown
                    .swap_remove(at.unwrap_or_else(|| panic!("UID {uid} was removed, or never stored")))
            });
            assert!(known == text && shown.insert(uid), "UID {uid} is another message");
            self.greatest_uid = self.greatest_uid.max(uid);
        }
        assert_eq!(shown, self.there.keys().copied().collect());
    }

    /// Mail comes again, and all of it outlasts one more kill.
    fn end(mut self, mut node: Node, start: fn(&mut Node)) -> Value {
        self.save(&node, &[1]);
        kill(&mut node);
        start(&mut node);
        self.check(&node);
        node.roost(&["verify", ADA]).ok();
        kill(&mut node);
        Value::Null
    }
}

fn purge(format: &str, run: &mut Run) -> Value {
    let (mut node, mut told) = (start(format), Told::default());
    let later: fn(&mut Node) = |node| clock::start_ahead(node, 1);
    told.save(&node, &[2, 1100, 3]);
    told.expunge(&node, 2);
    node.stop();
    later(&mut node);
    told.check(&node);
    let storage = node.path(&format!("mail/example.org/ada/{format}/storage"));
    let has_room =
        || files(&storage).values().any(|file| String::from_utf8_lossy(file).contains("Subject: number 2"));
    assert!(has_room());
    run.during(&mut node, later, |node| node.roost(&["purge", ADA]));
    told.check(&node);
    node.roost(&["purge", ADA]).ok();
    assert!(!has_room());
    told.end(node, later)
}

fn rotation(format: &str, run: &mut Run) -> Value {
    let (mut node, mut told) = (start(format), Told::default());
    // A file of an mdbox has 10 MiB at most. What fills it is removed, so that it is not read again and again.
    told.save(&node, &[1, if format == "mdbox" { 10_230 } else { 1 }]);
    told.expunge(&node, 2);
    let storage = node.path(&format!("mail/example.org/ada/{format}/storage"));
    let count = || std::fs::read_dir(&storage).unwrap().count();
    let before = count();
    run.during(&mut node, Node::start_again, |node| told.try_to_save(node, 20));
    assert!(run.fault.is_some() || count() == before + 1, "another file is begun");
    told.check(&node);
    told.end(node, Node::start_again)
}

fn checkpoint(format: &str, run: &mut Run) -> Value {
    let (mut node, mut told) = (start(format), Told::default());
    let rebuild = ["index", "rebuild", ADA];
    // With the third the first one goes, and the segments before the second.
    for _ in 0..2 {
        told.save(&node, &[1]);
        node.roost(&rebuild).ok();
    }
    told.save(&node, &[1]);
    told.expunge(&node, 1);
    run.during(&mut node, Node::start_again, |node| node.roost(&rebuild));
    told.check(&node);
    node.roost(&rebuild).ok();
    told.end(node, Node::start_again)
}

/// The directory that a store of this format has.
fn directory(format: &str) -> &'static str {
    STORES.iter().find(|(sample, _)| *sample == format).unwrap().1
}

fn adoption(format: &str, run: &mut Run) -> Value {
    let mut node = Node::start();
    leave(format, &node, "ada");
    let store = node.path("mail/example.org/ada").join(directory(format));
    let adopt = ["adopt", store.to_str().unwrap(), "--user", ADA];
    run.during(&mut node, Node::start_again, |node| node.roost(&adopt));
    // An account that could not be opened is not tried again at once.
    eventually("it is adopted", || {
        (node.roost(&adopt).code == 0 && node.roost(&["dump", ADA]).code == 0).then_some(())
    });
    let (messages, subscriptions) = account(&node, ADA);
    kill(&mut node);
    Value::from_iter([messages.into(), subscriptions])
}

/// For Grace, whose account is then what Dovecot would be given.
fn release(format: &str, run: &mut Run) -> Value {
    let mut node = Node::start();
    leave(format, &node, "ada");
    let before = account(&node, ADA);
    let released = node.path("mail/example.org/grace").join(directory(format));
    let release = ["release", ADA, "--to", format, released.to_str().unwrap()];
    let has_ended = run.during(&mut node, Node::start_again, |node| node.roost(&release).code == 0);
    if released.join("roost-release-unfinished").exists() {
        assert!(!has_ended);
        std::fs::remove_dir_all(&released).unwrap();
    }
    // What is there and not marked must be whole.
    if files(&released).is_empty() {
        assert!(!has_ended);
        node.roost(&release).ok();
    }
    assert_eq!(account(&node, ADA), before);
    assert_eq!(without_guids(account(&node, GRACE)), without_guids(before));
    kill(&mut node);
    Value::Null
}
