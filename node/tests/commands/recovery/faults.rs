//! Injects `kill -9`, a torn write, a full disk or an I/O error into a real process, at a random system call
//! of a purge, file rotation, checkpoint, adoption or release.
//!
//! By default each operation gets each fault once, rotating through the store formats. Set
//! `ROOST_FAULT_ROUNDS=200` for more rounds, and `ROOST_SEED` for the first seed.
//!
//! Invariants:
//! - A round is complete only when its fault has hit the mail tree. Steps are drawn from a fault-free run,
//!   but threads may divide the work differently the next time, so a miss draws another step.
//! - All checks also run after a miss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use crate::fixtures::clock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::traced::{self, Fault, SyscallStep, Traced};
use crate::migration::killed::{STORES, account, files, without_guids};
use crate::migration::legacy_stores::{messages, unpack_sample};
use crate::storage::dbox::start;

const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Torn, Fault::NoSpace, Fault::Io];
/// Maximum number of steps tried in one round.
const DRAWS_MAX: u32 = 40;

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn a_fault_during_purge_loses_nothing_and_the_next_purge_frees_the_space() {
    if clock::library().is_some() {
        // Purging an sdbox writes nothing, so only mdbox is tested.
        rounds(&["mdbox"], purge);
    }
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn a_fault_during_rotation_loses_no_acknowledged_mail() {
    rounds(&["mdbox", "sdbox"], rotation);
}

#[test]
fn a_fault_during_a_checkpoint_loses_no_acknowledged_mail() {
    rounds(&["maildir", "mdbox", "sdbox"], checkpoint);
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn adoption_retried_after_a_fault_has_the_same_result() {
    rounds(&["maildir", "mdbox", "sdbox"], adoption);
}

#[test]
#[ignore = "soak: injects faults into traced processes"]
fn release_retried_after_a_fault_has_the_same_result() {
    rounds(&["mdbox", "sdbox", "maildir"], release);
}

#[test]
fn initially_unreadable_files_are_adopted_on_retry_without_a_restart() {
    let node = Node::start();
    let expected = unpack_sample("maildir", &node, "ada");
    let store = node.path("mail/example.org/ada/Maildir");
    let allow = |mode| {
        for below in [".Sent/cur", "subscriptions"] {
            std::fs::set_permissions(store.join(below), Permissions::from_mode(mode)).unwrap();
        }
    };
    allow(0);
    // This session keeps the account open.
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    let (some, subscriptions) = account(&node, ADA);
    assert!(some != messages(&expected) && subscriptions != expected["subscriptions"]);
    allow(0o700);
    node.roost(&["adopt", store.to_str().unwrap(), "--user", ADA]).ok();
    assert_eq!(account(&node, ADA), (messages(&expected), expected["subscriptions"].clone()));
}

/// Runs an operation once on a store of the given format and checks the outcome. The returned value must be
/// the same with and without a fault.
type FaultScenario = fn(&str, &mut FaultRun) -> Value;

fn rounds(formats: &[&str], work: FaultScenario) {
    if !traced::is_possible() {
        return;
    }
    let first = testkit::seed(0) as usize;
    let seeds = first..first + testkit::size("ROOST_FAULT_ROUNDS", FAULTS.len() as u64, 12) as usize;
    // Each cycle through the faults starts one format later, so that every fault is paired with every format.
    let format_of = |seed: usize| formats[(seed / FAULTS.len() + seed % FAULTS.len()) % formats.len()];
    // Run the formats in parallel: each needs its own fault-free run, and much of the time is spent waiting.
    std::thread::scope(|scope| {
        for format in seeds.clone().map(format_of).collect::<BTreeSet<_>>() {
            let seeds = seeds.clone().filter(move |seed| format_of(*seed) == format);
            scope.spawn(move || rounds_in(format, work, seeds));
        }
    });
}

fn rounds_in(format: &str, work: FaultScenario, seeds: impl Iterator<Item = usize>) {
    let mut undisturbed = FaultRun::default();
    let result = work(format, &mut undisturbed);
    for seed in seeds {
        let fault = FAULTS[seed % FAULTS.len()];
        let mut random = StdRng::seed_from_u64(seed as u64);
        let mut draw = || {
            let step = draw_step(&undisturbed.steps, fault, &mut random);
            println!("seed {seed}: {format}, {fault:?} at {} number {}", step.call, step.number);
            let (part, keeps_running) = random.random();
            let mut run = FaultRun { fault: Some((fault, step)), part, keeps_running, ..FaultRun::default() };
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

/// Picks a random step. The kind of system call is drawn first, so that a single rename is as likely as all
/// reads together.
fn draw_step(steps: &[SyscallStep], fault: Fault, random: &mut StdRng) -> SyscallStep {
    let mut steps: Vec<_> = steps.iter().filter(|step| fault.can_hit(step)).collect();
    let mut calls: Vec<_> = steps.iter().map(|step| step.call.clone()).collect();
    calls.dedup();
    let call = &calls[random.random_range(0..calls.len())];
    steps.retain(|step| step.call == *call);
    steps[random.random_range(0..steps.len())].clone()
}

/// One execution of an operation, with or without a fault.
#[derive(Default)]
struct FaultRun {
    fault: Option<(Fault, SyscallStep)>,
    /// Fraction of a torn write that reaches the file.
    part: f64,
    /// True if a node that survives the fault keeps running. Otherwise it is killed before it can repair
    /// anything.
    keeps_running: bool,
    steps: Vec<SyscallStep>,
    has_hit: bool,
}

impl FaultRun {
    /// Runs `act` while the fault is injected. On return the node is serving again: either the same process,
    /// or one that the given function started.
    fn during<T>(&mut self, node: &mut Node, start: fn(&mut Node), act: impl FnOnce(&Node) -> T) -> T {
        let traced = Traced::attach(node, self.fault.as_ref().map(|(fault, step)| (*fault, step)));
        let done = act(node);
        let ends = matches!(self.fault, Some((Fault::Kill | Fault::Torn, _)));
        if ends {
            // Kill the node in case the fault missed.
            node.signal(nix::sys::signal::Signal::SIGKILL);
        }
        let trace = traced.finish(ends);
        self.steps = trace.steps();
        let Some((fault, step)) = &self.fault else { return done };
        let hit = trace.hit(*fault, step);
        println!("    {}", hit.unwrap_or("missed"));
        self.has_hit = hit.is_some();
        if ends || !self.keeps_running || trace.has_hit_elsewhere() {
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

/// The expected contents of Ada's INBOX, according to the node's acknowledgements.
#[derive(Default)]
struct ExpectedInbox {
    present: BTreeMap<u64, String>,
    /// Unacknowledged messages. Each may be present at most once.
    unknown: Vec<String>,
    greatest_uid: u64,
    count: usize,
}

impl ExpectedInbox {
    /// Saves a unique message of about `kib` KiB. Returns whether it was acknowledged.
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
        self.present.insert(uid, message);
        true
    }

    fn save(&mut self, node: &Node, kibs: &[usize]) {
        kibs.iter().for_each(|kib| assert!(self.try_to_save(node, *kib)));
    }

    fn expunge(&mut self, node: &Node, uid: u64) {
        node.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", &uid.to_string()]).ok();
        self.present.remove(&uid);
    }

    /// Checks that INBOX has every acknowledged message, byte for byte, and no expunged one.
    fn check(&mut self, node: &Node) {
        let fetched = node.roost(&["fetch", ADA, "uid text", "mailbox", "INBOX", "--json"]).json();
        let mut shown = BTreeSet::new();
        for message in fetched.as_array().unwrap() {
            let (uid, text) = (message["uid"].as_u64().unwrap(), message["text"].as_str().unwrap());
            let known = self.present.entry(uid).or_insert_with(|| {
                let at = self.unknown.iter().position(|unknown| unknown == text);
                self.unknown
                    .swap_remove(at.unwrap_or_else(|| panic!("UID {uid} was removed, or never stored")))
            });
            assert!(known == text && shown.insert(uid), "UID {uid} is another message");
            self.greatest_uid = self.greatest_uid.max(uid);
        }
        assert_eq!(shown, self.present.keys().copied().collect());
    }

    /// Checks that the node accepts new mail, and that everything survives one more kill.
    fn final_check(mut self, mut node: Node, start: fn(&mut Node)) -> Value {
        self.save(&node, &[1]);
        kill(&mut node);
        start(&mut node);
        self.check(&node);
        node.roost(&["verify", ADA]).ok();
        kill(&mut node);
        Value::Null
    }
}

fn purge(format: &str, run: &mut FaultRun) -> Value {
    let (mut node, mut expected) = (start(format), ExpectedInbox::default());
    let later: fn(&mut Node) = |node| clock::start_ahead(node, 1);
    expected.save(&node, &[2, 1100, 3]);
    expected.expunge(&node, 2);
    node.stop();
    later(&mut node);
    expected.check(&node);
    let storage = node.path(&format!("mail/example.org/ada/{format}/storage"));
    let has_room =
        || files(&storage).values().any(|file| String::from_utf8_lossy(file).contains("Subject: number 2"));
    assert!(has_room());
    run.during(&mut node, later, |node| node.roost(&["purge", ADA]));
    expected.check(&node);
    node.roost(&["purge", ADA]).ok();
    assert!(!has_room());
    expected.final_check(node, later)
}

fn rotation(format: &str, run: &mut FaultRun) -> Value {
    let (mut node, mut expected) = (start(format), ExpectedInbox::default());
    // An mdbox file holds at most 10 MiB. The filler message is expunged so that the checks need not read it
    // each time.
    expected.save(&node, &[1, if format == "mdbox" { 10_230 } else { 1 }]);
    expected.expunge(&node, 2);
    let storage = node.path(&format!("mail/example.org/ada/{format}/storage"));
    let count = || std::fs::read_dir(&storage).unwrap().count();
    let before = count();
    run.during(&mut node, Node::start_again, |node| expected.try_to_save(node, 20));
    assert!(run.fault.is_some() || count() == before + 1, "another file is begun");
    expected.check(&node);
    expected.final_check(node, Node::start_again)
}

fn checkpoint(format: &str, run: &mut FaultRun) -> Value {
    let (mut node, mut expected) = (start(format), ExpectedInbox::default());
    let rebuild = ["index", "rebuild", ADA];
    // The third checkpoint deletes the first one, and the journal segments before the second.
    for _ in 0..2 {
        expected.save(&node, &[1]);
        node.roost(&rebuild).ok();
    }
    expected.save(&node, &[1]);
    expected.expunge(&node, 1);
    run.during(&mut node, Node::start_again, |node| node.roost(&rebuild));
    expected.check(&node);
    node.roost(&rebuild).ok();
    expected.final_check(node, Node::start_again)
}

/// Returns the directory name of a store in this format.
fn directory(format: &str) -> &'static str {
    STORES.iter().find(|(sample, _)| *sample == format).unwrap().1
}

fn adoption(format: &str, run: &mut FaultRun) -> Value {
    let mut node = Node::start();
    unpack_sample(format, &node, "ada");
    let store = node.path("mail/example.org/ada").join(directory(format));
    let adopt = ["adopt", store.to_str().unwrap(), "--user", ADA];
    run.during(&mut node, Node::start_again, |node| node.roost(&adopt));
    // An account that failed to open is retried only after a delay.
    eventually("it is adopted", || {
        (node.roost(&adopt).code == 0 && node.roost(&["dump", ADA]).code == 0).then_some(())
    });
    let (messages, subscriptions) = account(&node, ADA);
    kill(&mut node);
    Value::from_iter([messages.into(), subscriptions])
}

/// Releases Ada's account into Grace's home, so that Grace's account shows what Dovecot would receive.
fn release(format: &str, run: &mut FaultRun) -> Value {
    let mut node = Node::start();
    unpack_sample(format, &node, "ada");
    let before = account(&node, ADA);
    let released = node.path("mail/example.org/grace").join(directory(format));
    let release = ["release", ADA, "--to", format, released.to_str().unwrap()];
    let has_ended = run.during(&mut node, Node::start_again, |node| node.roost(&release).code == 0);
    if released.join("roost-release-unfinished").exists() {
        assert!(!has_ended);
        std::fs::remove_dir_all(&released).unwrap();
    }
    // Output without the marker file must be complete.
    if files(&released).is_empty() {
        assert!(!has_ended);
        node.roost(&release).ok();
    }
    assert_eq!(account(&node, ADA), before);
    assert_eq!(without_guids(account(&node, GRACE)), without_guids(before));
    kill(&mut node);
    Value::Null
}
