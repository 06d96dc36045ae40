//! Asks Dovecot's own `doveadm` what a user sees.
//!
//! Even a query makes Dovecot update its indexes and create folders. So it runs in a mount namespace of its own, where
//! an overlay in memory takes the changes to the user's directories. Where that is not possible, the operator is told.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use super::compare::{AccountView, Folder, QuotaLimits};
use crate::admin::{AdminError, ErrorKind};

const EXIT_USAGE: i32 = 64;
const EXIT_NO_USER: i32 = 67;

/// Its arguments are a directory for the changes, the directories to protect, `--`, and a command.
const OVERLAY_SCRIPT: &str = r#"
set -e
mount -t tmpfs roost "$1"
top=$1 count=0
shift
while [ "$1" != -- ]; do
    count=$((count + 1))
    at=$top/$count
    mkdir -p "$at/lower" "$at/upper" "$at/work"
    ls "$1" > /dev/null
    chown --reference="$1" "$at/upper"
    chmod --reference="$1" "$at/upper"
    mount --bind "$1" "$at/lower"
    mount -t overlay roost -o "lowerdir=$at/lower,upperdir=$at/upper,workdir=$at/work" "$1"
    shift
done
shift
exec "$@"
"#;

type Row = BTreeMap<String, String>;

pub(super) struct Doveadm {
    program: PathBuf,
    config: PathBuf,
    /// The mount point for the overlays' changes. It stays empty outside their namespaces.
    scratch: tempfile::TempDir,
    warnings: RefCell<BTreeSet<&'static str>>,
}

impl Doveadm {
    pub(super) fn new(program: &Path, config: &Path) -> Result<Self, AdminError> {
        let doveadm = Self {
            program: program.to_owned(),
            config: std::path::absolute(config)?,
            scratch: tempfile::tempdir()?,
            warnings: RefCell::default(),
        };

        // A link to Roost would be compared with itself.
        let output = doveadm.run(&[], &["config", "-h", "base_dir"])?;
        if !output.status.success() {
            let why = format!(
                "{} is not Dovecot's, or cannot read the configuration: {}",
                program.display(),
                errors(&output)
            );
            return Err(AdminError::new(ErrorKind::Config, why));
        }
        Ok(doveadm)
    }

    pub(super) fn warnings(&self) -> BTreeSet<&'static str> {
        self.warnings.borrow().clone()
    }

    pub(super) fn users(&self) -> Result<Vec<String>, AdminError> {
        let output = self.run(&[], &["user", "*"])?;
        if !output.status.success() {
            self.warnings.borrow_mut().insert("Dovecot cannot list all its users");
        }
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
    }

    /// `None` if Dovecot does not know the user.
    pub(super) fn account(&self, user: &str) -> Result<Option<AccountView>, AdminError> {
        let output = self.run(&[], &["-f", "json", "user", "--", user])?;
        if output.status.code() == Some(EXIT_NO_USER) {
            return Ok(None);
        }
        let rows = rows(&output).map_err(|why| AdminError::try_again(why).for_user(user))?;
        let fields: Row = rows.iter().map(|row| (cell(row, "field"), cell(row, "value"))).collect();

        let mut view = AccountView { home: fields.get("home").map(PathBuf::from), ..AccountView::default() };
        let protected = self.protectable(directories(&fields));
        if let Err(why) = self.fill(&mut view, user, &protected) {
            view.faults.push(format!("nothing was compared, because Dovecot cannot read the account: {why}"));
        }
        Ok(Some(view))
    }

    fn fill(&self, view: &mut AccountView, user: &str, protected: &[PathBuf]) -> Result<(), String> {
        let ask = |command: [&str; 2], rest: &[&str]| {
            let arguments = [&["-f", "json"][..], &command, &["-u", user], rest].concat();
            self.run(protected, &arguments).map_err(|error| error.to_string())
        };

        for row in rows(&ask(["mailbox", "status"], &["messages uidvalidity", "*"])?)? {
            let messages = cell(&row, "messages").parse().unwrap_or(0);
            let folder = Folder { uid_validity: cell(&row, "uidvalidity").parse().ok(), messages };
            view.folders.insert(cell(&row, "mailbox"), folder);
        }
        view.listed = rows(&ask(["mailbox", "list"], &[])?)?.iter().map(|row| cell(row, "mailbox")).collect();
        let subscribed = rows(&ask(["mailbox", "list"], &["-s"])?)?;
        view.subscriptions = subscribed.iter().map(|row| cell(row, "mailbox")).collect();

        let warning = "quota limits were not compared, because doveadm does not load the quota plugin";
        view.quota = self.plugin_rows(&ask(["quota", "get"], &[])?, warning)?.map(|rows| quota_limits(&rows));

        let warning = "Sieve scripts were not compared, because doveadm has no sieve command";
        let scripts = self.plugin_rows(&ask(["sieve", "list"], &[])?, warning)?.unwrap_or_default();
        let active = scripts.iter().find(|row| cell(row, "active") == "ACTIVE");
        view.active_script = active.map(|row| cell(row, "script"));
        Ok(())
    }

    /// `None` if the command's plugin is missing.
    fn plugin_rows(&self, output: &Output, warning: &'static str) -> Result<Option<Vec<Row>>, String> {
        if output.status.code() == Some(EXIT_USAGE) || errors(output).contains("Unknown command") {
            self.warnings.borrow_mut().insert(warning);
            return Ok(None);
        }
        rows(output).map(Some)
    }

    /// Returns the directories, or none if overlays cannot be mounted on them.
    fn protectable(&self, directories: Vec<PathBuf>) -> Vec<PathBuf> {
        let probe = self.in_overlay(&directories).arg("true").stdin(Stdio::null()).output();
        if probe.is_ok_and(|output| output.status.success()) {
            return directories;
        }
        self.warnings.borrow_mut().insert(
            "overlays could not be mounted, so Dovecot may have updated its indexes, as it does at a login",
        );
        Vec::new()
    }

    fn in_overlay(&self, directories: &[PathBuf]) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", OVERLAY_SCRIPT, "sh"]);
        command.arg(self.scratch.path()).args(directories).arg("--");
        command
    }

    fn run(&self, protected: &[PathBuf], arguments: &[&str]) -> Result<Output, AdminError> {
        let mut command = if protected.is_empty() {
            Command::new(&self.program)
        } else {
            let mut command = self.in_overlay(protected);
            command.arg(&self.program);
            command
        };

        // A worker would run outside the namespace.
        command.arg("-c").arg(&self.config).args(["-o", "doveadm_worker_count=0"]).args(arguments);
        command.stdin(Stdio::null()).output().map_err(|error| {
            AdminError::new(ErrorKind::Config, format!("cannot run {}: {error}", self.program.display()))
        })
    }
}

/// The outermost existing directories that have the user's home, mail and indexes.
fn directories(fields: &Row) -> Vec<PathBuf> {
    let is_path = |name: &String| name == "home" || name == "mail" || name.ends_with("_path");
    let values = fields.iter().filter(|(name, _)| is_path(name)).flat_map(|(_, value)| value.split(':'));
    let paths = values.map(|part| Path::new(part.split_once('=').map_or(part, |(_, path)| path)));

    let existing = paths
        .filter(|path| path.is_absolute())
        .filter_map(|path| path.ancestors().find(|above| above.is_dir()));
    let all: BTreeSet<&Path> = existing.filter(|directory| directory.parent().is_some()).collect();
    let is_inside = |directory: &Path| directory.ancestors().skip(1).any(|above| all.contains(above));
    all.iter().filter(|directory| !is_inside(directory)).map(|directory| directory.to_path_buf()).collect()
}

/// The limits of the first quota root.
fn quota_limits(rows: &[Row]) -> QuotaLimits {
    let limit = |kind: &str| {
        let row = rows.iter().find(|row| cell(row, "type") == kind)?;
        cell(row, "limit").parse().ok().filter(|limit| *limit > 0)
    };
    QuotaLimits { kibibytes: limit("STORAGE"), messages: limit("MESSAGE") }
}

fn rows(output: &Output) -> Result<Vec<Row>, String> {
    if !output.status.success() {
        return Err(errors(output));
    }
    if output.stdout.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_slice(&output.stdout).map_err(|error| format!("cannot read doveadm's output: {error}"))
}

fn cell(row: &Row, name: &str) -> String {
    row.get(name).cloned().unwrap_or_default()
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("no reason was given").to_owned()
}
