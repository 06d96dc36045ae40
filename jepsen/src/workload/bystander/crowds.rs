//! Many logins or recipients at once.

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::slice;

use anyhow::{Context as _, ensure};
use testkit::client::{Wire, in_parallel};
use testkit::site::member_keys;
use testkit::wait;

use super::{Clients, Scene, TIMEOUT, VICTIM, begin_login_as, command, login_reply};
use crate::server::edge::Edge;
use crate::server::{Ports, Server, user};

const HASHED_USER: &str = "hashed@example.org";
/// The bcrypt hash, at a cost of 11, of [`HASHED_PASSWORD`].
const HASH: &str = "{BLF-CRYPT}$2b$11$JtACb1djCi6U965TNyVgwePk/ukryBemGdTTqj3nQpGMvlUze51UK";
const HASHED_PASSWORD: &str = "secret";
const WASTED_HASHES_MAX: usize = 20;

/// Clients send their passwords and leave.
pub(super) fn login_storm(scene: &Scene) -> anyhow::Result<()> {
    storm(scene, scene.server.ports().imap)
}

pub(super) fn start_with_certificates(server: &mut Server) -> anyhow::Result<()> {
    server.add_certificates()?;
    server.restart()
}

pub(super) fn login_storm_at_edge(scene: &Scene) -> anyhow::Result<()> {
    let member = member_keys(slice::from_ref(scene.server.machine()));
    let edge = Edge::start(scene.server.dir(), "a", 1, &member)?;
    edge.wait_ready()?;
    storm(scene, edge.imap)
}

fn storm(scene: &Scene, address: SocketAddr) -> anyhow::Result<()> {
    let server = scene.server;
    let users = server.dir().join("users");
    let listed = fs::read_to_string(&users)?;
    fs::write(users.with_extension("new"), format!("{listed}{HASHED_USER}:{HASH}::::::\n"))?;
    fs::rename(users.with_extension("new"), &users)?;
    wait::until(TIMEOUT, || {
        command(server, &["auth", "lookup", HASHED_USER]).ok()?.status.success().then_some(())
    })
    .context("the server does not read the new user")?;

    // The connections are open before the first password goes out, so that the queue fills faster than it empties.
    let mut clients = Vec::new();
    for _ in 0..scene.between(70, 90) {
        let mut wire = Wire::connect(address, TIMEOUT)?;
        wire.line()?;
        clients.push(wire);
    }
    for wire in &mut clients {
        wire.send(format!("a LOGIN {HASHED_USER} {HASHED_PASSWORD}\r\n").as_bytes())?;
        wire.half_close()?;
    }

    let reply = login_reply(&mut begin_login_as(address, HASHED_USER, HASHED_PASSWORD)?)?;
    ensure!(reply.starts_with("a OK"), "a client that waits gets: {reply}");
    scene.wait_for_bystanders()?;

    let replies = clients.iter_mut().map(|wire| wire.rest());
    let answered =
        replies.filter(|reply| !reply.is_empty() && !reply.starts_with(b"a NO [UNAVAILABLE]")).count();
    let processors = std::thread::available_parallelism()?.get();
    ensure!(answered <= WASTED_HASHES_MAX + processors, "{answered} abandoned logins were hashed");
    Ok(())
}

/// Gives a user a Maildir that no server has seen.
pub fn write_maildir(server: &Server, number: usize, messages: usize) -> anyhow::Result<()> {
    let home = server.account_dir(number);
    let maildir = home.join("Maildir");
    let mut paths = vec![server.mail_root().join("example.org"), home, maildir.clone()];
    for part in ["tmp", "new", "cur"].map(|part| maildir.join(part)) {
        fs::create_dir_all(&part)?;
        paths.push(part);
    }

    for message in 0..messages {
        let file = maildir.join(format!("cur/1700000000.M{message}.old:2,S"));
        fs::write(&file, format!("Subject: {message}\n\ntext\n"))?;
        paths.push(file);
    }
    paths.iter().try_for_each(|path| server.chown(path))
}

/// Users whose Maildirs the server has never seen.
pub(super) fn first_logins(scene: &Scene) -> anyhow::Result<()> {
    const USERS: usize = 20;
    let server = scene.server;
    let messages = scene.between(20, 40) * testkit::size("ROOST_BYSTANDER_SCALE", 1, 20) as usize;
    for number in VICTIM..VICTIM + USERS {
        write_maildir(server, number, messages)?;
    }

    for found in in_parallel(USERS, |index| Ok(server.imap(VICTIM + index)?.select("INBOX")?.exists)) {
        ensure!(found? as usize == messages, "a first login lacks mail");
    }
    scene.wait_for_bystanders()
}

/// One message to hundreds of accounts that do not exist yet.
pub(super) fn list_delivery(clients: &Clients) -> anyhow::Result<()> {
    let count = clients.between(80, 120) * testkit::size("ROOST_BYSTANDER_LIST_SCALE", 1, 3) as usize;
    deliver_to_list(clients.ports, VICTIM..VICTIM + count)?;
    clients.wait_for_bystanders()
}

/// Fails unless each of the users gets the message.
pub fn deliver_to_list(ports: Ports, users: Range<usize>) -> anyhow::Result<()> {
    let recipients: Vec<_> = users.map(user).collect();
    let recipients: Vec<_> = recipients.iter().map(String::as_str).collect();
    for reply in ports.lmtp()?.deliver("list@example.net", &recipients, b"Subject: news\r\n\r\ntext\r\n")? {
        reply?;
    }
    Ok(())
}
