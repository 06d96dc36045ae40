//! The record of what recently happened to users on this node: logins, deliveries, submissions, moves, expunges and
//! changes to scripts.
//!
//! Records are JSON lines in the state directory. A series has two files; when the newer one is full, it replaces the
//! older one. Logins have a series of their own, so that password guessing cannot push the deliveries out.
//!
//! Invariants:
//! - Of a message, only its sender, the address in `From` and its Message-ID are recorded.
//! - Recording never waits for the disk. A crash loses the last second.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::attempts::LoginAttempt;
use nfs_compat::{DiskFs, Fs, IfPresent as _};
use parking_lot::{Condvar, Mutex};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time;

const FLUSH_DELAY: Duration = Duration::from_secs(1);
/// Records are dropped while this much waits for a disk that hangs.
const PENDING_BYTES_MAX: usize = 8 << 20;
const TEXT_CHARACTERS_MAX: usize = 300;
const SERIES: [&str; 2] = ["logins", "mail"];

static RECORDER: OnceLock<Arc<Recorder>> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActivityKind {
    #[default]
    Login,
    LoginRefused,
    Delivery,
    DeliveryRefused,
    Move,
    Expunge,
    MailboxRenamed,
    MailboxDeleted,
    Submission,
    SubmissionRefused,
    ScriptChanged,
}

/// One thing that happened to a user.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Activity {
    // A search finds a line by its first field.
    pub user: String,
    pub unix_ms: u64,
    pub kind: ActivityKind,
    pub node: u8,
    /// Set if all sites were asked
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The protocol, or "command"
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The client's address
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    /// Another user, who has acted in a shared mailbox
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mailbox: Option<String>,
    /// The mailbox after a move or a rename
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    /// The envelope sender
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The address in the From field
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// The label of the app password that a login used
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_password: Option<String>,
    /// What Sieve did with a message, or what was done to a script
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sieve: Option<String>,
    /// The reason for a refusal
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The relay's reply to a submitted message, which has its queue id
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply: Option<String>,
}

impl Activity {
    pub fn new(kind: ActivityKind, user: &str) -> Self {
        Self { kind, user: key_of(user), ..Self::default() }
    }

    pub fn is_login(&self) -> bool {
        matches!(self.kind, ActivityKind::Login | ActivityKind::LoginRefused)
    }

    pub fn record(mut self) {
        let Some(recorder) = RECORDER.get() else { return };
        self.unix_ms = time::unix_us() / 1000;
        self.node = recorder.node;
        for text in [&mut self.from, &mut self.message_id, &mut self.sieve, &mut self.why, &mut self.reply]
            .into_iter()
            .flatten()
        {
            text.truncate(text.floor_char_boundary(TEXT_CHARACTERS_MAX));
        }
        let Ok(line) = serde_json::to_vec(&self) else { return };

        let mut pending = recorder.pending.lock();
        let lines = &mut pending[usize::from(!self.is_login())];
        if lines.len() < PENDING_BYTES_MAX {
            lines.extend(line);
            lines.push(b'\n');
        }
        recorder.has_pending.notify_one();
    }
}

pub fn is_recorded() -> bool {
    RECORDER.get().is_some()
}

fn key_of(user: &str) -> String {
    user.chars().take(TEXT_CHARACTERS_MAX).flat_map(char::to_lowercase).collect()
}

pub fn record_login(LoginAttempt { user, facts, refusal, app_password }: LoginAttempt<'_>) {
    let kind = if refusal.is_some() { ActivityKind::LoginRefused } else { ActivityKind::Login };
    let activity = Activity {
        service: Some(facts.service.to_owned()),
        remote: Some(facts.remote.to_string()),
        why: refusal.map(str::to_owned),
        app_password: app_password.map(str::to_owned),
        ..Activity::new(kind, user)
    };
    activity.record();
}

/// Starts recording in this process, in at most `bytes_max`.
pub fn start(state_dir: &Path, node: u8, bytes_max: u64) -> anyhow::Result<()> {
    let directory = state_dir.join("activity");
    let fs = DiskFs::new();
    if bytes_max == 0 {
        if fs.exists(&directory)? {
            nfs_compat::remove_auxiliary_tree(&fs, &directory)?;
        }
        return Ok(());
    }

    let recorder = Arc::clone(RECORDER.get_or_init(|| Arc::new(Recorder::new(directory, node, bytes_max))));
    auth::attempts::observe(record_login);
    std::thread::Builder::new().name("activity".to_owned()).spawn(move || {
        loop {
            recorder
                .has_pending
                .wait_while(&mut recorder.pending.lock(), |pending| pending.iter().all(Vec::is_empty));
            std::thread::sleep(FLUSH_DELAY);
            recorder.flush();
        }
    })?;
    Ok(())
}

/// Writes what is still in memory. Blocking.
pub fn flush() {
    if let Some(recorder) = RECORDER.get() {
        recorder.flush();
    }
}

/// Which records to find.
pub struct Search<'a> {
    /// `None` stands for all.
    pub names: Option<&'a [String]>,
    /// Text in lower case that each wanted record has. It only spares the decoding of the others.
    pub text: Option<&'a str>,
    pub is_wanted: &'a dyn Fn(&Activity) -> bool,
    /// For each series.
    pub limit: usize,
}

impl Search<'_> {
    /// The newest records that are wanted, the oldest of each series first. Blocking.
    pub fn run(&self) -> nfs_compat::Result<Vec<Activity>> {
        RECORDER.get().map_or(Ok(Vec::new()), |recorder| recorder.find(self))
    }
}

struct Recorder {
    directory: PathBuf,
    node: u8,
    file_bytes_max: u64,
    /// For each series.
    pending: Mutex<[Vec<u8>; 2]>,
    has_pending: Condvar,
    /// Held while the files are written or read.
    files: Mutex<()>,
}

impl Recorder {
    fn new(directory: PathBuf, node: u8, bytes_max: u64) -> Self {
        let file_bytes_max = bytes_max / 4;
        Self {
            directory,
            node,
            file_bytes_max,
            pending: Mutex::default(),
            has_pending: Condvar::new(),
            files: Mutex::default(),
        }
    }

    fn paths(&self, series: &str) -> [PathBuf; 2] {
        [format!("{series}.old"), series.to_owned()].map(|name| self.directory.join(name))
    }

    fn flush(&self) {
        let _files = self.files.lock();
        let pending = std::mem::take(&mut *self.pending.lock());
        for (series, lines) in SERIES.into_iter().zip(pending).filter(|(_, lines)| !lines.is_empty()) {
            if let Err(error) = self.append(series, &lines) {
                tracing::debug!(%error, "cannot record the recent activity");
            }
        }
    }

    fn append(&self, series: &str, lines: &[u8]) -> nfs_compat::Result<()> {
        let fs = DiskFs::new();
        let [older, newer] = self.paths(series);
        match fs.metadata(&newer) {
            Ok(file) if file.length + lines.len() as u64 <= self.file_bytes_max => {
                return fs.open_write(&newer)?.write_at(lines, file.length);
            }
            Ok(_) => fs.rename(&newer, &older)?,
            Err(_) if fs.exists(&self.directory)? => {}
            Err(_) => fs.create_dir(&self.directory)?,
        }

        let excess = lines.len().saturating_sub(usize::try_from(self.file_bytes_max).unwrap_or(usize::MAX));
        fs.create(&newer)?.write_at(&lines[excess..], 0)
    }

    fn find(&self, search: &Search<'_>) -> nfs_compat::Result<Vec<Activity>> {
        self.flush();
        let start = |name: &String| format!("{{\"user\":{},", serde_json::json!(key_of(name)));
        let starts: Option<Vec<String>> = search.names.map(|names| names.iter().map(start).collect());
        // JSON writes some characters in another way.
        let text = search.text.filter(|text| !text.contains(|letter| matches!(letter, '"' | '\\' | ..' ')));
        let may_be_wanted = |line: &&str| {
            starts.as_ref().is_none_or(|starts| starts.iter().any(|start| line.starts_with(start)))
                && text.is_none_or(|text| line.to_lowercase().contains(text))
        };

        let mut found = Vec::new();
        for series in SERIES {
            let bytes = self.read(series)?;
            let lines = String::from_utf8_lossy(&bytes);
            // A crash can leave part of a line.
            let records =
                lines.lines().rev().filter(may_be_wanted).filter_map(|line| serde_json::from_str(line).ok());
            found.extend(records.filter(search.is_wanted).take(search.limit));
        }
        found.reverse();
        Ok(found)
    }

    fn read(&self, series: &str) -> nfs_compat::Result<Vec<u8>> {
        let _files = self.files.lock();
        let mut bytes = Vec::new();
        for path in self.paths(series) {
            bytes.extend(DiskFs::new().read(&path, u64::from(u32::MAX)).if_present()?.unwrap_or_default());
            bytes.push(b'\n');
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_logins_stay_within_the_bound_and_push_no_delivery_out() {
        let directory = tempfile::tempdir().unwrap();
        let recorder = Recorder::new(directory.path().join("activity"), 1, 4000);
        let add = |kind, unix_ms| {
            let activity = Activity { unix_ms, ..Activity::new(kind, "Ada") };
            let line = serde_json::to_string(&activity).unwrap() + "\n";
            recorder.pending.lock()[usize::from(!activity.is_login())].extend(line.bytes());
            recorder.flush();
        };

        add(ActivityKind::Delivery, 0);
        (1..=500).for_each(|unix_ms| add(ActivityKind::LoginRefused, unix_ms));

        let find = |name: &str| {
            let names = [name.to_owned()];
            recorder
                .find(&Search { names: Some(&names), text: None, is_wanted: &|_| true, limit: 1000 })
                .unwrap()
        };
        let found = find("ADA");
        let (logins, mail): (Vec<_>, Vec<_>) = found.iter().partition(|activity| activity.is_login());
        assert!((15..=34).contains(&logins.len()), "{}", logins.len());
        assert_eq!((logins.last().unwrap().unix_ms, mail.len()), (500, 1));
        assert!(find("ad").is_empty());
    }
}
