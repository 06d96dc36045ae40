//! The bystander test: a few users only deliver, log in and read, while something else is in trouble.
//!
//! Each trouble is held in place until every bystander has been served again. No bystander may be refused or deferred,
//! and the server's memory must stay within its budgets. The seed decides the sizes.

mod clients;
pub mod crowds;
pub mod homes;
mod messages;
mod neighbours;
pub(crate) mod requests;
mod storage;

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use testkit::client::Wire;
use testkit::wait;

use crate::server::{Kind, Ports, Server, Setup, password, roost_binary, user};
pub(crate) use clients::Clients;
pub use clients::deliver_and_read;

/// The first users are the bystanders.
const BYSTANDERS: usize = 2;
/// The first of the users who are in trouble, or cause it.
pub const VICTIM: usize = BYSTANDERS;
const USERS: usize = 400;
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// The default `limits.user_memory`, the memory of one JMAP response, and as much again for the rest.
const GROWTH_MIB_MAX: u64 = 2 * (64 + 128);
/// For a trouble without large responses: the default `limits.user_memory`, and as much again for the rest.
const READS_GROWTH_MIB_MAX: u64 = 2 * 64;

pub struct Trouble {
    pub name: &'static str,
    /// True if it mounts a file system.
    pub mounts: bool,
    growth_mib_max: u64,
    prepare: fn(&mut Setup, &Addresses),
    start: fn(&mut Server) -> anyhow::Result<()>,
    run: fn(&Scene) -> anyhow::Result<()>,
}

const fn plain(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble {
        name,
        mounts: false,
        growth_mib_max: GROWTH_MIB_MAX,
        prepare: |_, _| (),
        start: Server::restart,
        run,
    }
}

const fn mounting(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { mounts: true, prepare: |setup, _| homes::allow_mounts(setup), ..plain(name, run) }
}

const fn computing(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { prepare: requests::use_one_thread, ..plain(name, run) }
}

const fn reading(name: &'static str, run: fn(&Scene) -> anyhow::Result<()>) -> Trouble {
    Trouble { growth_mib_max: READS_GROWTH_MIB_MAX, ..computing(name, run) }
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
    Trouble { start: storage::start_with_slow_homes, ..plain("slow-volume", storage::slow_volume) },
    Trouble { prepare: |setup, _| storage::back_up_locally(setup), ..plain("restore", storage::restore) },
    Trouble { prepare: storage::use_silent_bucket, ..plain("silent-bucket", storage::silent_bucket) },
    mounting("indexing", homes::hang_during_indexing),
    plain("login-storm", crowds::login_storm),
    Trouble { start: crowds::start_with_certificates, ..plain("edge-storm", crowds::login_storm_at_edge) },
    plain("first-logins", crowds::first_logins),
    plain("list-delivery", |scene| crowds::list_delivery(scene.clients)),
    plain("mass-expunge", |scene| requests::mass_expunge(scene.clients)),
    plain("stalled-readers", |scene| requests::stalled_readers(scene.clients)),
    Trouble { prepare: requests::serve_jmap, ..plain("dear-jmap", requests::dear_jmap) },
    computing("dear-imap", requests::dear_imap),
    computing("busy-imap", requests::busy_imap),
    computing("pipelined-imap", requests::pipelined_imap),
    computing("long-headers", requests::long_headers),
    reading("many-parts", messages::many_parts),
    reading("many-addresses", messages::many_addresses),
    reading("dear-pop3", messages::dear_pop3),
    reading("dear-lmtp", messages::dear_lmtp),
    reading("dear-sieve", messages::dear_sieve),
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
    clients: &'a Clients,
}

/// Starts a server, and runs one trouble beside the bystanders.
pub fn run(name: &str, seed: u64) -> anyhow::Result<()> {
    let trouble =
        TROUBLES.iter().find(|trouble| trouble.name == name).with_context(|| format!("no trouble {name}"))?;
    let addresses = Addresses { jmap: testkit::reserve_port(), silent: TcpListener::bind("127.0.0.1:0")? };
    let mut setup = Setup { users: USERS, ..Setup::of(Kind::Roost) };
    (trouble.prepare)(&mut setup, &addresses);

    let mut server = Server::prepare(setup)?;
    (trouble.start)(&mut server)?;
    let before_kib = peak_memory_kib(&server)?;
    let outcome = Clients::beside(server.ports(), seed, |clients| {
        (trouble.run)(&Scene { server: &server, addresses: &addresses, clients })
    });
    outcome
        .with_context(|| format!("{name} with seed {seed}; the server's log ends:\n{}", server.log_tail()))?;

    server.alive()?;
    let grown_mib = (peak_memory_kib(&server)? - before_kib) >> 10;
    println!("the peak memory has grown by {grown_mib} MiB");
    ensure!(grown_mib <= trouble.growth_mib_max, "{name} with seed {seed} took {grown_mib} MiB");
    Ok(())
}

impl Scene<'_> {
    fn wait_for_bystanders(&self) -> anyhow::Result<()> {
        self.clients.wait_for_bystanders()
    }

    fn between(&self, low: usize, high: usize) -> usize {
        self.clients.between(low, high)
    }

    /// Waits until this many jobs of a queue have a thread.
    fn wait_for_running(&self, queue: &str, wanted: impl Fn(usize) -> bool) -> anyhow::Result<()> {
        let start = format!("roost_queue_running{{queue=\"{queue}\"}} ");
        let mut last = None;
        let reached = wait::until(TIMEOUT, || {
            let page = testkit::http::get(self.server.ports().admin_http, "/metrics", None, TIMEOUT).ok()?;
            last = page.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok());
            last.filter(|running| wanted(*running))
        });
        reached.map(drop).with_context(|| format!("the queue {queue} has {last:?} running jobs"))
    }
}

/// Sends a whole delivery without waiting for any reply.
fn begin_delivery(ports: Ports, number: usize, message: &str) -> anyhow::Result<Wire> {
    let envelope = format!("LHLO mta\r\nMAIL FROM:<sender@example.net>\r\nRCPT TO:<{}>\r\n", user(number));
    let mut wire = Wire::connect(ports.lmtp, TIMEOUT)?;
    wire.line()?;
    wire.send(format!("{envelope}BDAT {} LAST\r\n{message}", message.len()).as_bytes())?;
    Ok(wire)
}

/// Sends a login without waiting for its reply.
pub fn begin_login(ports: Ports, number: usize) -> anyhow::Result<Wire> {
    begin_login_as(ports.imap, &user(number), &password(number))
}

fn begin_login_as(address: SocketAddr, user: &str, password: &str) -> anyhow::Result<Wire> {
    let mut wire = Wire::connect(address, TIMEOUT)?;
    wire.line()?;
    wire.send(format!("a LOGIN {user} {password}\r\n").as_bytes())?;
    Ok(wire)
}

/// The tagged reply to [`begin_login`].
pub(crate) fn login_reply(wire: &mut Wire) -> anyhow::Result<String> {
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
