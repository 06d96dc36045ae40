//! Homes that hang or cannot be read.
//!
//! A home hangs under a FUSE mount whose daemon never answers. As on a `hard` NFS mount, each call below it blocks.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use testkit::client::Failure;
use testkit::wait;

use super::{Scene, TIMEOUT, VICTIM, begin_login, command, deliver_and_read, login_reply, storage};
use crate::server::{Server, Setup, user};

const FUSE_DEVICE: &str = "/dev/fuse";
/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;

/// Why homes cannot be made to hang on this machine, if they cannot.
pub fn obstacle() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("only root may mount a file system".to_owned());
    }
    open_device().err().map(|error| format!("cannot open {FUSE_DEVICE}: {error}"))
}

fn open_device() -> std::io::Result<File> {
    File::options().read(true).write(true).open(FUSE_DEVICE)
}

/// Gives the server its own mount namespace, so that no other program meets a hung home.
pub fn allow_mounts(setup: &mut Setup) {
    setup.wrapper = vec!["unshare".to_owned(), "--mount".to_owned()];
}

/// Dropping it makes the calls that wait fail.
pub struct HungHome {
    device: File,
    home: PathBuf,
}

impl HungHome {
    pub fn of(server: &Server, number: usize) -> anyhow::Result<Self> {
        Self::over(server, server.account_dir(number))
    }

    fn over(server: &Server, home: PathBuf) -> anyhow::Result<Self> {
        let hung = Self { device: open_device()?, home };
        let options = "fd=0,rootmode=40000,user_id=0,group_id=0,allow_other";
        let mut mount = in_namespace_of(server)?;
        mount.args(["mount", "--internal-only", "--no-canonicalize", "-t", "fuse", "-o", options, "hung"]);

        let status = mount.arg(&hung.home).stdin(hung.device.try_clone()?).status()?;
        ensure!(status.success(), "cannot mount over {}", hung.home.display());
        Ok(hung)
    }

    fn heal(self, server: &Server) -> anyhow::Result<()> {
        drop(self.device);
        let status = in_namespace_of(server)?
            .args(["umount", "--lazy", "--no-canonicalize"])
            .arg(&self.home)
            .status()?;
        ensure!(status.success(), "cannot unmount {}", self.home.display());
        Ok(())
    }
}

fn in_namespace_of(server: &Server) -> anyhow::Result<Command> {
    let mut command = Command::new("nsenter");
    command.args(["--mount", "--target", &server.pid().context("not started")?.to_string()]);
    Ok(command)
}

/// Waits until `roost top` lists this many accounts as stuck, and returns their users.
pub fn wait_until_stuck(server: &Server, count: usize) -> anyhow::Result<Vec<String>> {
    let stuck = || {
        let top: Value = serde_json::from_slice(&command(server, &["top", "--json"]).ok()?.stdout).ok()?;
        let stuck = top["accounts"].as_array()?.iter().filter(|account| account["stuck"].is_object());
        let users: Vec<_> = stuck.filter_map(|account| Some(account["user"].as_str()?.to_owned())).collect();
        (users.len() == count).then_some(users)
    };
    wait::until(TIMEOUT, stuck).with_context(|| format!("`roost top` does not list {count} stuck accounts"))
}

/// Waits until the user is served again, and has the mail from before the trouble.
fn check_recovered(server: &Server, number: usize) -> anyhow::Result<()> {
    wait::until(TIMEOUT, || deliver_and_read(server.ports(), number, "after").ok())
        .with_context(|| format!("{} is not served again", user(number)))?;

    let mut imap = server.imap(number)?;
    imap.select("INBOX")?;
    ensure!(imap.uid_search("SUBJECT before")?.len() == 1, "{} has lost mail", user(number));
    Ok(())
}

pub(super) fn hung_home(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    deliver_and_read(server.ports(), VICTIM, "before")?;
    let hung = HungHome::of(server, VICTIM)?;

    let logins = (0..scene.between(40, 48)).map(|_| begin_login(server.ports(), VICTIM));
    let mut logins = logins.collect::<anyhow::Result<Vec<_>>>()?;
    scene.wait_for_bystanders()?;

    // The reply for the second recipient comes after that for the first.
    let recipients = [user(VICTIM), user(VICTIM + 1)];
    let replies = server.lmtp()?.deliver(
        "sender@example.net",
        &[&recipients[0], &recipients[1]],
        b"Subject: both\r\n\r\n",
    )?;
    ensure!(
        matches!(&replies[..], [Err(Failure::Refused(why)), Ok(())] if why.contains("451")),
        "{replies:?}"
    );
    for login in &mut logins {
        let reply = login_reply(login)?;
        ensure!(reply.starts_with("a NO [UNAVAILABLE]"), "{reply}");
    }

    ensure!(wait_until_stuck(server, 1)? == [user(VICTIM)], "another account is listed as stuck");
    let verdict = command(server, &["check"])?;
    let text = String::from_utf8_lossy(&verdict.stdout);
    ensure!(!verdict.status.success() && text.contains(&user(VICTIM)), "the verdict is: {text}");
    ensure!(
        testkit::roost::is_ready(server.ports().admin_http),
        "the node serves the others, but is not ready"
    );
    scene.wait_for_bystanders()?;

    hung.heal(server)?;
    check_recovered(server, VICTIM)
}

/// As when one of several mounts hangs, or a slow volume holds many jobs.
pub(super) fn hung_homes(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let victims = VICTIM..VICTIM + scene.between(34, 40);
    let mut hung = Vec::new();
    for number in victims.clone() {
        server.deliver(number, b"Subject: before\r\n\r\n")?;
        hung.push(HungHome::of(server, number)?);
    }

    let logins = victims.clone().map(|number| begin_login(server.ports(), number));
    let _logins = logins.collect::<anyhow::Result<Vec<_>>>()?;
    scene.wait_for_bystanders()?;
    wait_until_stuck(server, victims.len())?;

    for home in hung {
        home.heal(server)?;
    }
    check_recovered(server, VICTIM)
}

/// The server looks into a home that it does not know while it looks the user up.
pub(super) fn hung_new_home(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    fs::create_dir(server.account_dir(VICTIM))?;
    let _hung = HungHome::of(server, VICTIM)?;

    let logins = (0..scene.between(70, 90)).map(|_| begin_login(server.ports(), VICTIM));
    let _logins = logins.collect::<anyhow::Result<Vec<_>>>()?;
    scene.wait_for_bystanders()?;

    ensure!(wait_until_stuck(server, 1)? == [user(VICTIM)], "another account is listed as stuck");
    let reply = login_reply(&mut begin_login(server.ports(), VICTIM)?)?;
    ensure!(reply.starts_with("a NO [UNAVAILABLE]"), "{reply}");
    Ok(())
}

pub(super) fn allow_backups(setup: &mut Setup) {
    allow_mounts(setup);
    storage::back_up_locally(setup);
}

/// A backup of all accounts reports the one whose home hangs, and saves the others.
pub(super) fn backup_with_hung_home(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let back_up = || command(server, &["backup", "create", "-A"]);
    let count_backups = |number| {
        let listed = command(server, &["backup", "list", &user(number)])?;
        anyhow::Ok(listed.stdout.split(|byte| *byte == b'\n').count())
    };
    for number in [VICTIM, VICTIM + 1] {
        deliver_and_read(server.ports(), number, "before")?;
    }
    ensure!(back_up()?.status.success(), "the first backup fails");

    let _hung = HungHome::of(server, VICTIM)?;
    let before = count_backups(VICTIM + 1)?;
    deliver_and_read(server.ports(), VICTIM + 1, "later")?;
    let second = back_up()?;

    let output = String::from_utf8_lossy(&[second.stdout, second.stderr].concat()).into_owned();
    ensure!(!second.status.success() && output.contains(&user(VICTIM)), "the backup says: {output}");
    ensure!(count_backups(VICTIM + 1)? == before + 1, "another account was not saved: {output}");
    scene.wait_for_bystanders()
}

/// More commands for the user than there are threads for commands, and the deletion of the account.
pub(super) fn commands_in_hung_home(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let run = |words: &[&str], number| {
        let output = command(server, &[words, &[&user(number)]].concat())?;
        ensure!(output.status.code() != Some(TIMED_OUT), "`roost {}` hangs", words.join(" "));
        ensure!(output.status.success() == (number != VICTIM), "{words:?} for {}: {output:?}", user(number));
        Ok(())
    };
    for number in [VICTIM, VICTIM + 1] {
        server.deliver(number, b"Subject: before\r\n\r\n")?;
    }
    let hung = HungHome::of(server, VICTIM)?;

    for _ in 0..scene.between(9, 12) {
        run(&["journal", "show"], VICTIM)?;
    }
    run(&["account", "delete", "--yes"], VICTIM)?;
    run(&["journal", "show"], VICTIM + 1)?;
    run(&["account", "delete", "--yes"], VICTIM + 1)?;
    scene.wait_for_bystanders()?;

    hung.heal(server)?;
    check_recovered(server, VICTIM)
}

/// The accounts take turns at being indexed.
pub(super) fn hang_during_indexing(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let index = |number| command(server, &["index", "text", &user(number)]);
    for number in [VICTIM, VICTIM + 1] {
        deliver_and_read(server.ports(), number, "before")?;
    }

    // The command checks the home before it indexes, so only the messages may hang.
    let _hung = HungHome::over(server, server.account_dir(VICTIM).join("Maildir"))?;
    std::thread::scope(|scope| {
        scope.spawn(|| index(VICTIM));
        wait_until_stuck(server, 1)?;
        let indexed = index(VICTIM + 1)?;
        ensure!(indexed.status.success(), "another account is not indexed: {indexed:?}");
        scene.wait_for_bystanders()
    })
}

pub(super) fn unreadable_home(scene: &Scene) -> anyhow::Result<()> {
    let server = scene.server;
    let home = server.account_dir(VICTIM);
    deliver_and_read(server.ports(), VICTIM, "before")?;
    fs::set_permissions(&home, fs::Permissions::from_mode(0o000))?;

    let logins = (0..scene.between(20, 40)).map(|_| begin_login(server.ports(), VICTIM));
    let _logins = logins.collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(
        server.deliver(VICTIM, b"Subject: refused\r\n\r\n").is_err(),
        "mail went into an unreadable home"
    );
    scene.wait_for_bystanders()?;

    fs::set_permissions(&home, fs::Permissions::from_mode(0o700))?;
    check_recovered(server, VICTIM)
}
