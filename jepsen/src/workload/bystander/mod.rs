//! The bystander test: a few users only deliver, log in and read, while something else is in trouble.
//!
//! Each trouble is held in place until every bystander has been served again. No bystander may be refused or deferred,
//! and the server's memory must stay within its budgets. The seed decides the sizes.

mod crowds;
pub mod homes;
mod neighbours;
mod requests;

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use testkit::client::Wire;
use testkit::wait;

use crate::rng::SeedRng;
use crate::server::{Kind, Ports, Server, Setup, password, roost_binary, user};

/// The first users are the bystanders.
const BYSTANDERS: usize = 2;
/// The first of the users who are in trouble, or cause it.
pub const VICTIM: usize = BYSTANDERS;
const USERS: usize = 400;
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between a bystander's rounds.
const THINK_TIME: Duration = Duration::from_millis(250);
const ROUND_TIME_MAX: Duration = Duration::from_secs(3);
/// The default `limits.user_memory`, the memory of one JMAP response, and as much again for the rest.
const GROWTH_KIB_MAX: u64 = (2 * (64 + 128)) << 10;

pub struct Trouble {
    pub name: &'static str,
    /// True if it mounts a file system.
    pub mounts: bool,
    prepare: fn(&mut Setup, &Addresses),
    run: fn(&Scene) -> anyhow::Result<()>,
}

const fn plain(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { name, mounts: false, prepare: |_, _| (), run }
}

const fn mounting(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { name, mounts: true, prepare: |setup, _| homes::allow_mounts(setup), run }
}

const fn computing(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { name, mounts: false, prepare: requests::use_one_thread, run }
}

pub const TROUBLES: &[Trouble] = &[
    mounting("hung-home", homes::hung_home),
    mounting("hung-homes", homes::hung_homes),
    mounting("hung-new-home", homes::hung_new_home),
    Trouble {
        prepare: |setup, _| homes::allow_backups(setup),
        ..mounting("backup", homes::backup_with_hung_home)
    },
    mounting("commands", homes::commands_in_hung_home),
    plain("unreadable-home", homes::unreadable_home),
    plain("login-storm", crowds::login_storm),
    plain("first-logins", crowds::first_logins),
    plain("list-delivery", crowds::list_delivery),
    plain("mass-expunge", requests::mass_expunge),
    plain("stalled-readers", requests::stalled_readers),
    Trouble { prepare: requests::serve_jmap, ..plain("dear-jmap", requests::dear_jmap) },
    computing("dear-imap", requests::dear_imap),
    computing("busy-imap", requests::busy_imap),
    computing("pipelined-imap", requests::pipelined_imap),
    computing("long-headers", requests::long_headers),
    computing("dear-references", requests::dear_references),
    computing("kicked-searches", requests::kicked_searches),
    Trouble {
        prepare: neighbours::use_silent_servers,
        ..plain("silent-servers", neighbours::silent_servers)
    },
    Trouble { prepare: neighbours::use_silent_search, ..plain("silent-search", neighbours::silent_search) },
    Trouble { prepare: neighbours::allow_few_files, ..plain("silent-monitors", neighbours::silent_monitors) },
];

/// What a trouble needs besides the server's usual ports.
struct Addresses {
    jmap: SocketAddr,
    /// Accepts connections in the kernel, and never answers.
    silent: TcpListener,
}

/// A running server with its bystanders.
struct Scene<'a> {
    server: &'a Server,
    addresses: &'a Addresses,
    rng: Mutex<SeedRng>,
    bystanders: [Bystander; BYSTANDERS],
}

#[derive(Default)]
struct Bystander {
    rounds: AtomicU64,
    has_ended: AtomicBool,
}

/// Starts a server, and runs one trouble beside the bystanders.
pub fn run(name: &str, seed: u64) -> anyhow::Result<()> {
    let trouble =
        TROUBLES.iter().find(|trouble| trouble.name == name).with_context(|| format!("no trouble {name}"))?;
    let addresses = Addresses { jmap: testkit::reserve_port(), silent: TcpListener::bind("127.0.0.1:0")? };
    let mut setup = Setup { users: USERS, ..Setup::of(Kind::Roost) };
    (trouble.prepare)(&mut setup, &addresses);

    let mut server = Server::start(setup)?;
    let before_kib = peak_memory_kib(&server)?;
    let scene = Scene {
        server: &server,
        addresses: &addresses,
        rng: Mutex::new(SeedRng::new(seed)),
        bystanders: Default::default(),
    };
    let outcome = scene.play(trouble);
    outcome
        .with_context(|| format!("{name} with seed {seed}; the server's log ends:\n{}", server.log_tail()))?;

    server.alive()?;
    let grown_kib = peak_memory_kib(&server)? - before_kib;
    ensure!(grown_kib <= GROWTH_KIB_MAX, "{name} with seed {seed} took {} MiB", grown_kib >> 10);
    Ok(())
}

impl Scene<'_> {
    fn play(&self, trouble: &Trouble) -> anyhow::Result<()> {
        let ports = self.server.ports();
        let is_over = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let bystanders = self.bystanders.iter().enumerate();
            let threads: Vec<_> = bystanders
                .map(|(number, one)| scope.spawn(move || one.live(ports, number, is_over)))
                .collect();
            let outcome = self.wait_for_bystanders().and_then(|()| (trouble.run)(self));
            is_over.store(true, Ordering::Release);

            for thread in threads {
                let Ok(served) = thread.join() else { bail!("a bystander's thread panicked") };
                let slowest = served.context("a bystander was not served")?;
                testkit::time_limit("a bystander's slowest round", slowest, ROUND_TIME_MAX);
            }
            outcome
        })
    }

    /// Waits until each bystander has had a round that began after this call.
    fn wait_for_bystanders(&self) -> anyhow::Result<()> {
        let wanted = self.bystanders.each_ref().map(|one| one.rounds.load(Ordering::Acquire) + 2);
        for (one, wanted) in self.bystanders.iter().zip(wanted) {
            let is_served = || one.rounds.load(Ordering::Acquire) >= wanted;
            wait::until(TIMEOUT, || (is_served() || one.has_ended.load(Ordering::Acquire)).then_some(()));
            ensure!(is_served(), "a bystander is not served");
        }
        Ok(())
    }

    fn between(&self, low: usize, high: usize) -> usize {
        low + self.rng.lock().index(high - low + 1)
    }
}

impl Bystander {
    /// Returns the time of the slowest round.
    fn live(&self, ports: Ports, number: usize, is_over: &AtomicBool) -> anyhow::Result<Duration> {
        let mut slowest = Duration::ZERO;
        while !is_over.load(Ordering::Acquire) {
            let began = Instant::now();
            let round = self.rounds.load(Ordering::Acquire);
            deliver_and_read(ports, number, &format!("round {round}"))
                .inspect_err(|_| self.has_ended.store(true, Ordering::Release))?;

            slowest = slowest.max(began.elapsed());
            self.rounds.fetch_add(1, Ordering::AcqRel);
            std::thread::sleep(THINK_TIME);
        }
        Ok(slowest)
    }
}

/// Delivers a message, and reads it in a new session.
pub fn deliver_and_read(ports: Ports, number: usize, subject: &str) -> anyhow::Result<()> {
    let message = format!("Subject: {subject}\r\n\r\ntext\r\n");
    ports.deliver(number, message.as_bytes())?;

    let mut imap = ports.imap(number)?;
    imap.select("INBOX")?;
    let uids = imap.uid_search(&format!("SUBJECT \"{subject}\""))?;
    let uid = uids.last().with_context(|| format!("{} lacks the message {subject:?}", user(number)))?;
    let fetched = imap.uid_fetch(&uid.to_string(), "(BODY.PEEK[])")?;
    let body = fetched.first().and_then(|one| one.body()).unwrap_or_default();
    ensure!(body.ends_with(message.as_bytes()), "the message {subject:?} has changed");
    Ok(imap.logout()?)
}

/// Sends a login without waiting for its reply.
pub fn begin_login(ports: Ports, number: usize) -> anyhow::Result<Wire> {
    begin_login_as(ports, &user(number), &password(number))
}

fn begin_login_as(ports: Ports, user: &str, password: &str) -> anyhow::Result<Wire> {
    let mut wire = Wire::connect(ports.imap, TIMEOUT)?;
    wire.line()?;
    wire.send(format!("a LOGIN {user} {password}\r\n").as_bytes())?;
    Ok(wire)
}

/// The tagged reply to [`begin_login`].
fn login_reply(wire: &mut Wire) -> anyhow::Result<String> {
    loop {
        let line = String::from_utf8_lossy(&wire.line()?).into_owned();
        if line.starts_with("a ") {
            return Ok(line);
        }
    }
}

/// Runs a command on the server's admin socket.
pub fn command(server: &Server, words: &[&str]) -> anyhow::Result<Output> {
    let socket = server.dir().join("admin.sock");
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT.as_secs().to_string()).arg(roost_binary()?);
    Ok(command.arg("--socket").arg(socket).args(words).output()?)
}

fn peak_memory_kib(server: &Server) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid().context("not started")?))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    line.trim().trim_end_matches("kB").trim().parse().context("VmHWM is not a number")
}
