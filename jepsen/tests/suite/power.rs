//! Tests power failures on filesystems where delivery relies on more than POSIX guarantees: syncing a new
//! file persists its name, and syncing a linked file persists the link.
//!
//! The disk is an image file. A copy taken while it is mounted contains only what the filesystem has written
//! to the device.
#![expect(clippy::disallowed_methods, reason = "a disk is made of a file")]

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use jepsen::external::{equals_ignoring_trace, find};
use jepsen::hosts::tool;
use jepsen::server::{Kind, Server, Setup};
use tempfile::TempDir;

/// Large enough for the minimum size of XFS.
const DISK_BYTES: u64 = 320 << 20;
const USERS: usize = 3;
const CUTS: usize = 4;

/// A loop-mounted disk image.
struct Disk {
    _directory: TempDir,
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    /// Formats an image with the program `make` and mounts it. Returns `None` if the test is skipped.
    fn create(make: &str, options: &[&str]) -> anyhow::Result<Option<Self>> {
        if !nix::unistd::geteuid().is_root() {
            testkit::skip_unsupported("only root may mount a disk");
            return Ok(None);
        }
        if let Some(why) =
            Kind::Roost.missing().or(find(make).is_none().then(|| format!("{make} is missing")))
        {
            testkit::skip(&why);
            return Ok(None);
        }
        let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir()?;
        let [image, at] = ["image", "disk"].map(|name| directory.path().join(name));
        fs::create_dir(&at)?;
        File::create(&image)?.set_len(DISK_BYTES)?;
        tool(make, options.iter().map(Path::new).chain([&*image]))?;
        let disk = Self { _directory: directory, image, at };
        disk.mount()?;
        Ok(Some(disk))
    }

    fn mount(&self) -> anyhow::Result<()> {
        tool("mount", ["-o".as_ref(), "loop".as_ref(), &*self.image, &self.at]).map(drop)
    }

    /// Discards all data that has not reached the device. No files on the disk may be open.
    fn lose_power(&self) -> anyhow::Result<()> {
        let copy = self.image.with_extension("copy");
        tool("cp", ["--sparse=always".as_ref(), &*self.image, &copy])?;
        tool("umount", [&self.at])?;
        fs::rename(&copy, &self.image)?;
        self.mount()
    }

    fn serve(&self) -> anyhow::Result<Server> {
        Server::start(Setup { mail_root: Some(self.at.join("mail")), ..Setup::of(Kind::Roost) })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _stays_while_in_use = tool("umount", [&self.at]);
    }
}

fn survives(make: &str, options: &[&str]) -> anyhow::Result<()> {
    let Some(disk) = Disk::create(make, options)? else { return Ok(()) };
    let mut server = disk.serve()?;
    assert!(!server.log().contains("nojournal"), "{}", server.log_tail());
    // Every second message is too large for the server to buffer in memory.
    let message = |user: usize, number: usize| {
        let lines = if (user + number).is_multiple_of(2) { 1 } else { 20_000 };
        format!("Subject: {user} {number}\r\n\r\n{}", "in time\r\n".repeat(lines)).into_bytes()
    };
    let mut delivered = 0;
    for cut in 1..=CUTS {
        for number in delivered..delivered + cut {
            (0..USERS).try_for_each(|user| server.deliver(user, &message(user, number)))?;
        }
        delivered += cut;
        server.kill();
        disk.lose_power()?;
        server.restart()?;
        for user in 0..USERS {
            let mut imap = server.imap(user)?;
            imap.select("INBOX")?;
            let fetched = imap.uid_fetch("1:*", "(BODY.PEEK[])")?;
            let is_there = |number| {
                fetched
                    .iter()
                    .any(|one| equals_ignoring_trace(one.body().unwrap_or_default(), &message(user, number)))
            };
            let lost: Vec<_> = (0..delivered).filter(|number| !is_there(*number)).collect();
            assert!(lost.is_empty(), "cut {cut}: user {user} has lost {lost:?}");
        }
    }
    Ok(())
}

#[test]
fn acknowledged_mail_survives_power_loss_on_ext4() -> anyhow::Result<()> {
    survives("mkfs.ext4", &["-qF"])
}

#[test]
fn acknowledged_mail_survives_power_loss_on_xfs() -> anyhow::Result<()> {
    survives("mkfs.xfs", &["-qf"])
}

/// Without a journal, a rename takes two writes, and the power can fail between them.
#[test]
fn a_node_warns_of_ext4_without_a_journal() -> anyhow::Result<()> {
    let Some(disk) = Disk::create("mkfs.ext4", &["-qF", "-O", "^has_journal"])? else { return Ok(()) };
    let log = disk.serve()?.log();
    assert!(log.contains("tune2fs -O has_journal /dev/loop"), "{log}");
    Ok(())
}
