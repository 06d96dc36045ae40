//! Generates large mailboxes and caches them on disk between runs.
//!
//! Invariants:
//! - Each message is stored once and hard-linked into both servers' Maildirs, so they share its bytes and
//!   cached pages. Neither server modifies a message file.
//! - Each server imports its own mdbox from such a Maildir. A run uses a copy of that mdbox.
//! - A cached store is complete, because it is built under a temporary name and then renamed.
//!
//! Layout:
//!
//! ```text
//! DATA/messages/THOUSAND/NUMBER      message files in Maildir format
//! DATA/mdbox-COUNT-SERVER/           that server's mail root, with the messages in user 0's INBOX
//! ```

use std::fs::{self, DirBuilder, File};
use std::io::Write as _;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jepsen::external::{run_with, unprivileged_command, with_lf};
use jepsen::hosts::tool;
use jepsen::server::{Kind, Server, Setup, roost_binary, unprivileged, user};

use crate::mail::message;
use crate::servers::{self, Format};

const IMPORT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Files per subdirectory of `messages`.
const SHARD: u64 = 1000;
/// Base of the timestamps in file names, which make the names sort in arrival order.
const FIRST_SECOND: u64 = 1_700_000_000;
/// The standard Maildir subdirectories. Any other entry is server metadata.
pub(crate) const MAILDIR: [&str; 3] = ["cur", "new", "tmp"];
/// The directory that holds the users' homes, as `jepsen` configures both servers.
const DOMAIN: &str = "example.org";

/// Prefixes of temporary directories, which a killed run leaves behind.
const TEMP_PREFIXES: [&str; 3] = ["jepsen-", "mail-", "making-"];

/// The data directory, which caches stores between runs.
#[derive(Debug)]
pub(crate) struct Stores {
    data: PathBuf,
    /// Excludes other benchmark runs from the directory.
    _lock: File,
}

impl Stores {
    /// Locks the directory and removes leftovers. Under root the servers run as `nobody`, so that user must
    /// be able to reach it.
    pub(crate) fn open(data: &Path) -> anyhow::Result<Self> {
        make_dir(data)?;
        let data = data.canonicalize()?;
        if unprivileged()?.is_some() {
            for above in data.ancestors() {
                let may_pass = fs::metadata(above)?.mode() & 1 != 0;
                let above = above.display();
                ensure!(
                    may_pass,
                    "the servers run as user nobody, who cannot enter {above}: choose another --data"
                );
            }
        }
        let lock = File::create(data.join("lock"))?;
        lock.try_lock().with_context(|| format!("another benchmark is using {}", data.display()))?;
        for entry in fs::read_dir(&data)? {
            let entry = entry?;
            if TEMP_PREFIXES.iter().any(|passing| entry.file_name().to_string_lossy().starts_with(passing)) {
                remove(&entry.path())?;
            }
        }
        Ok(Self { data, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.data
    }

    /// Creates an INBOX of `count` messages for user `number` under `root`.
    pub(crate) fn fill(
        &self,
        kind: Kind,
        format: Format,
        root: &Path,
        number: usize,
        count: u64,
    ) -> anyhow::Result<()> {
        match format {
            Format::Maildir => self.link(&home(root, number)?.join("Maildir"), 0..count),
            Format::Mdbox => {
                ensure!(number == 0, "only user 0 can have a generated mdbox");
                let kept = self.mdbox(kind, count)?;
                tool("cp", ["-a".as_ref(), kept.join(".").as_os_str(), root.as_os_str()]).map(drop)
            }
        }
    }

    /// Creates a Maildir with hard links to these messages.
    pub(crate) fn link(&self, maildir: &Path, numbers: Range<u64>) -> anyhow::Result<()> {
        self.write_messages(&numbers)?;
        make_dir(maildir)?;
        for part in MAILDIR {
            make_dir(&maildir.join(part))?;
        }
        for number in numbers {
            let (from, name) = self.file(number);
            fs::hard_link(from, maildir.join("cur").join(name))?;
        }
        Ok(())
    }

    /// Returns a message's cached path and its Maildir file name.
    fn file(&self, number: u64) -> (PathBuf, String) {
        let shard = self.data.join("messages").join((number / SHARD).to_string());
        (shard.join(number.to_string()), file_name(number))
    }

    fn write_messages(&self, numbers: &Range<u64>) -> anyhow::Result<()> {
        let owner = unprivileged()?;
        make_dir(&self.data.join("messages"))?;
        for first in (numbers.start / SHARD * SHARD..numbers.end).step_by(usize::try_from(SHARD)?) {
            let (path, _) = self.file(first);
            let shard = path.parent().context("no directory")?;
            let making = shard.with_extension("making");
            if shard.exists() {
                continue;
            }
            if making.exists() {
                fs::remove_dir_all(&making)?;
            }
            make_dir(&making)?;
            for number in first..first + SHARD {
                let mut file = File::create(making.join(number.to_string()))?;
                file.write_all(&with_lf(&message(number)))?;
                if let Some(owner) = owner {
                    fchown(&file, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))?;
                }
            }
            fs::rename(making, shard)?;
        }
        Ok(())
    }

    /// Returns this server's cached mdbox mail root, generating it on first use.
    fn mdbox(&self, kind: Kind, count: u64) -> anyhow::Result<PathBuf> {
        let kept = self.data.join(format!("mdbox-{count}-{}", servers::name(kind)));
        if kept.exists() {
            return Ok(kept);
        }
        eprintln!(
            "{}: importing {count} messages into an mdbox for this and later runs",
            servers::name(kind)
        );
        let making = tempfile::Builder::new().prefix("making-").tempdir_in(&self.data)?;
        chown_to_server(making.path())?;
        let root = making.path().join("root");
        make_dir(&root)?;

        // The sandbox lets a node read only below its mail root.
        let from = root.join("from");
        self.link(&from, 0..count)?;

        let mut server = Server::start(Setup {
            users: 1,
            mail_root: Some(root.clone()),
            place: Some(self.data.clone()),
            ..servers::without_sync(kind)
        })?;
        let config = server.config_path();
        let mut import = match kind {
            Kind::Roost => {
                let mut command = std::process::Command::new(roost_binary()?);
                command
                    .arg("--config")
                    .arg(config)
                    .args(["dsync", "sync", &user(0), "--yes", "--with"])
                    .arg(&from);
                command
            }
            Kind::Dovecot => {
                let mut command = unprivileged_command("doveadm")?;
                let from = format!("maildir:{}", from.display());
                command.arg("-c").arg(config).args(["import", "-u", &user(0), &from, "", "ALL"]);
                command.current_dir(making.path());
                command
            }
        };
        let ran = run_with(&mut import, b"", IMPORT_TIMEOUT)?;
        ensure!(ran.status.success(), "{import:?} ended with {}: {}", ran.status, ran.combined_output());
        server.stop()?;

        remove(&from)?;
        fs::rename(root, &kept)?;
        Ok(kept)
    }
}

/// Removes all server metadata from a user's Maildir and the mail root, leaving only the messages.
pub(crate) fn strip_metadata(root: &Path, number: usize) -> anyhow::Result<()> {
    remove(&root.join(".roost"))?;
    let home = home(root, number)?;
    remove(&home.join(".roost"))?;
    for entry in fs::read_dir(home.join("Maildir"))? {
        let entry = entry?;
        if !MAILDIR.iter().any(|part| entry.file_name() == *part) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Creates a Maildir with its own files of these messages.
pub(crate) fn write_maildir(maildir: &Path, numbers: Range<u64>) -> anyhow::Result<()> {
    make_dir(maildir)?;
    for part in MAILDIR {
        make_dir(&maildir.join(part))?;
    }

    for number in numbers {
        let path = maildir.join("cur").join(file_name(number));
        write(&path, std::str::from_utf8(&with_lf(&message(number)))?)?;
    }
    Ok(())
}

/// Leaves the directories as if they had last changed some hours ago.
pub(crate) fn backdate_directories(root: &Path) -> anyhow::Result<()> {
    let root = root.display().to_string();
    tool("find", [&root, "-type", "d", "-exec", "touch", "-d", "3 hours ago", "{}", "+"]).map(drop)
}

/// Removes a file or a directory tree if it exists.
pub(crate) fn remove(path: &Path) -> anyhow::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    let removed = if found.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}

/// Returns a user's home directory, creating it if needed.
pub(crate) fn home(root: &Path, number: usize) -> anyhow::Result<PathBuf> {
    let domain = root.join(DOMAIN);
    let home = domain.join(format!("user{number}"));
    make_dir(&domain)?;
    make_dir(&home)?;
    Ok(home)
}

/// Creates a directory owned by the servers' user, unless it exists.
pub(crate) fn make_dir(path: &Path) -> anyhow::Result<()> {
    if !path.exists() {
        let made = DirBuilder::new().recursive(true).mode(0o755).create(path);
        made.with_context(|| format!("cannot create {}", path.display()))?;
        chown_to_server(path)?;
    }
    Ok(())
}

/// Writes a file that the servers own.
pub(crate) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text)?;
    chown_to_server(path)
}

fn chown_to_server(path: &Path) -> anyhow::Result<()> {
    if let Some(owner) = unprivileged()? {
        chown(path, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))?;
    }
    Ok(())
}

fn file_name(number: u64) -> String {
    format!("{}:2,{}", base_name(number), flags(number))
}

/// A message's Maildir file name, without flags. The microseconds are scattered, as in real names. If they
/// counted up with the seconds, thousands of names would collide in Dovecot's hash table and slow it down.
fn base_name(number: u64) -> String {
    let (microseconds, process) = (number * 618_033 % 1_000_000, 1000 + number / 256);
    format!("{}.M{microseconds}P{process}.bench", FIRST_SECOND + number)
}

/// A message's Maildir flag letters, in sorted order. Most messages are seen, and some are answered or
/// flagged.
fn flags(number: u64) -> &'static str {
    match number % 20 {
        0 => "",
        1 => "RS",
        2 => "FS",
        _ => "S",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// Dovecot hashes file names with the symbol hash of the ELF specification.
    #[test]
    fn file_names_rarely_collide_in_dovecots_hash_table() {
        let step = |hash: u32, byte: u8| {
            let sum = (hash << 4).wrapping_add(byte.into());
            (sum ^ (sum >> 28 << 4)) % (1 << 28)
        };
        let hashes: BTreeSet<_> =
            (0..10_000).map(|number| super::base_name(number).bytes().fold(0, step)).collect();
        assert!(hashes.len() > 9900, "{} distinct hashes", hashes.len());
    }
}
