//! Asks the running Dovecot about its users.
//!
//! Even a query makes Dovecot update its indexes and create folders, so each runs on overlays. A start of `doveadm`
//! costs far more than a user, so one process answers for many. If it fails, each half of them is asked again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use nfs_compat::DiskFs;
use nfs_compat::publish::replace_unsynced;

use super::overlay::{Elsewhere, Overlays};
use super::view::{self, AccountView, Row, Rows};
use crate::admin::{AdminError, ErrorKind};
use crate::server::rehearsal::Scratch;

const EXIT_NO_USER: i32 = 67;
const EXIT_REFUSED: i32 = 77;
/// Bounds the copies of the indexes of many users.
const OVERLAY_BYTES_MAX: u64 = 256 << 20;
/// Passdbs that can accept a user whom a lookup does not find.
const BLIND_DRIVERS: [&str; 7] = ["pam", "shadow", "bsdauth", "lua", "checkpassword", "imap", "ldap"];

pub(super) struct Dovecot {
    program: PathBuf,
    config: PathBuf,
    scratch: Scratch,
    /// The drivers of the passdbs for ordinary users.
    pub(super) passdbs: Vec<String>,
}

/// A user's entry in Dovecot's userdb.
pub(super) struct DovecotUser {
    pub(super) name: String,
    pub(super) home: Option<PathBuf>,
    /// The home, the mail and the indexes.
    pub(super) paths: Vec<PathBuf>,
}

impl Dovecot {
    pub(super) fn new(program: &Path, config: &Path, scratch: Scratch) -> Result<Self, AdminError> {
        let passdbs = config_import::passdb_drivers(config);
        let dovecot =
            Self { program: program.to_owned(), config: std::path::absolute(config)?, scratch, passdbs };
        let unusable = |why: String| {
            let program = program.display();
            AdminError::new(
                ErrorKind::Config,
                format!("{program} is not Dovecot's, or cannot read the configuration: {why}"),
            )
        };

        // A link to Roost would be compared with itself.
        let output =
            dovecot.run(&["config", "-h", "base_dir"]).map_err(|error| unusable(error.to_string()))?;
        if !output.status.success() {
            return Err(unusable(view::reason(&output)));
        }
        Ok(dovecot)
    }

    /// Fails unless overlays can be mounted on these paths.
    pub(super) fn check_overlays(&self, paths: &[PathBuf]) -> Result<(), AdminError> {
        let overlays = Overlays { elsewhere: Elsewhere::Read, ..self.overlays(paths.to_vec()) };
        let output = overlays.command("true".as_ref())?.output()?;
        if output.status.success() {
            return Ok(());
        }
        let why = format!(
            "{}; a rehearsal needs root, with the right to mount. See \"Rehearsing in a container\" in docs/migrate/installations.md",
            view::reason(&output)
        );
        Err(AdminError::new(ErrorKind::NotPermitted, why))
    }

    fn overlays(&self, paths: Vec<PathBuf>) -> Overlays {
        Overlays {
            scratch: self.scratch.clone(),
            paths,
            elsewhere: Elsewhere::Write,
            hidden: None,
            bytes_max: None,
        }
    }

    pub(super) fn protocols(&self) -> io::Result<Vec<String>> {
        let output = self.run(&["config", "-h", "protocols"])?;
        Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect())
    }

    /// The name under which users without an active script see the default one.
    pub(super) fn default_script(&self) -> io::Result<String> {
        let output = self.run(&["config", "-h", "plugin/sieve_default_name"])?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// The second value is false if the list may be incomplete.
    pub(super) fn users(&self) -> io::Result<(Vec<String>, bool)> {
        let output = self.run(&["user", "*"])?;
        Ok((
            String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect(),
            output.status.success(),
        ))
    }

    pub(super) fn user(&self, name: &str) -> io::Result<Option<DovecotUser>> {
        Ok(self.look_up(&[name])?.pop().flatten())
    }

    /// Returns an entry for each name.
    pub(super) fn look_up(&self, names: &[&str]) -> io::Result<Vec<Option<DovecotUser>>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }

        let output = self.run(&[&["-f", "json", "user", "--"], names].concat())?;
        // The output is empty for a user whom Dovecot cannot serve, and the next query says why.
        let rows = view::rows(&output).unwrap_or_default();
        if let [name] = names {
            let is_known = output.status.code() != Some(EXIT_NO_USER);
            return Ok(vec![is_known.then(|| DovecotUser::new(name, &rows))]);
        }

        let entries: Vec<&[Row]> = rows.chunk_by(|_, next| view::cell(next, "field") != "uid").collect();
        if output.status.success() && entries.len() == names.len() {
            return Ok(names
                .iter()
                .zip(entries)
                .map(|(name, rows)| Some(DovecotUser::new(name, rows)))
                .collect());
        }
        in_halves(names, |half| self.look_up(half))
    }

    /// `common` are the paths of the mail that users share.
    pub(super) fn accounts(
        &self,
        users: &[&DovecotUser],
        common: &[PathBuf],
    ) -> io::Result<Vec<AccountView>> {
        AccountView::read(users, &|users, command, operands| self.ask(users, common, &command, operands))
    }

    pub(super) fn account(&self, user: &DovecotUser, common: &[PathBuf]) -> io::Result<AccountView> {
        Ok(self.accounts(&[user], common)?.pop().unwrap_or_default())
    }

    /// Dovecot lists each name with a dot in a Maildir, even that of a file such as `.dovecot.sieve`.
    pub(super) fn opens(&self, user: &DovecotUser, common: &[PathBuf], folder: &str) -> io::Result<bool> {
        let status = self.ask(&[user], common, &["mailbox", "status"], &["--", "messages", folder])?;
        Ok(status.iter().flatten().any(|rows| !rows.is_empty()))
    }

    /// Returns the rows of each user.
    pub(super) fn ask(
        &self,
        users: &[&DovecotUser],
        common: &[PathBuf],
        command: &[&str],
        operands: &[&str],
    ) -> io::Result<Vec<Rows>> {
        let paths = users.iter().flat_map(|user| &user.paths).chain(common).cloned().collect();
        let run = |whom: [&str; 2], bytes_max| {
            let overlays = Overlays { bytes_max, ..self.overlays(paths) };
            self.finish(
                overlays.command(&self.program)?,
                &[&["-f", "json"], command, &whom, operands].concat(),
            )
        };
        match users {
            [] => return Ok(Vec::new()),
            [user] => return Ok(vec![view::rows(&run(["-u", &user.name], None)?)]),
            _ => {}
        }

        let list = self.scratch.path().join("users");
        let names: String = users.iter().map(|user| format!("{}\n", user.name)).collect();
        replace_unsynced(&DiskFs::new(), &list, names.as_bytes()).map_err(io::Error::other)?;
        let output = run(["-F", &list.to_string_lossy()], Some(OVERLAY_BYTES_MAX))?;
        if view::lacks_command(&output) {
            return Ok(vec![view::rows(&output); users.len()]);
        }

        let is_whole =
            output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("Error: ");
        let Some(rows) = view::rows(&output).ok().filter(|_| is_whole) else {
            return in_halves(users, |half| self.ask(half, common, command, operands));
        };
        let mut by_user: BTreeMap<String, Vec<Row>> = BTreeMap::new();
        rows.into_iter().for_each(|row| by_user.entry(view::cell(&row, "username")).or_default().push(row));
        Ok(users.iter().map(|user| Ok(by_user.remove(&user.name).unwrap_or_default())).collect())
    }

    /// Whether the passdbs certainly keep this user out.
    pub(super) fn refuses_login(&self, user: &str) -> io::Result<bool> {
        let output = self.run(&["auth", "lookup", "-x", "service=imap", "--", user])?;
        let has_no_login =
            String::from_utf8_lossy(&output.stdout).lines().any(|line| line.trim().starts_with("nologin"));
        Ok(match output.status.code() {
            Some(EXIT_NO_USER) => !self.passdbs.iter().any(|driver| BLIND_DRIVERS.contains(&driver.as_str())),
            code => code == Some(EXIT_REFUSED) || has_no_login,
        })
    }

    /// Whether a passdb gives this user's logins another name.
    pub(super) fn logs_in_as(&self, user: &str, other: &str) -> io::Result<bool> {
        let output = self.run(&["auth", "lookup", "-f", "user", "-x", "service=imap", "--", user])?;
        Ok(user != other && output.status.success() && output.stdout.trim_ascii() == other.as_bytes())
    }

    pub(super) fn takes_mail(&self, user: &str, service: &str) -> io::Result<bool> {
        let output = self.run(&["user", "-u", "-x", &format!("service={service}"), "--", user])?;
        Ok(output.status.success())
    }

    fn run(&self, arguments: &[&str]) -> io::Result<Output> {
        self.finish(Command::new(&self.program), arguments)
    }

    fn finish(&self, mut command: Command, arguments: &[&str]) -> io::Result<Output> {
        // A worker would run outside the namespace.
        command.arg("-c").arg(&self.config).args(["-o", "doveadm_worker_count=0"]).args(arguments);
        command.stdin(Stdio::null()).output()
    }
}

impl DovecotUser {
    fn new(name: &str, rows: &[Row]) -> Self {
        let fields: Row =
            rows.iter().map(|row| (view::cell(row, "field"), view::cell(row, "value"))).collect();
        let home = fields.get("home").filter(|home| !home.is_empty()).map(PathBuf::from);
        Self { name: name.to_owned(), home, paths: paths_in(&fields) }
    }
}

fn in_halves<T, R>(all: &[T], ask: impl Fn(&[T]) -> io::Result<Vec<R>>) -> io::Result<Vec<R>> {
    let (first, second) = all.split_at(all.len() / 2);
    let mut answers = ask(first)?;
    answers.extend(ask(second)?);
    Ok(answers)
}

fn paths_in(fields: &Row) -> Vec<PathBuf> {
    let is_path = |name: &String| name == "home" || name == "mail" || name.ends_with("_path");
    let values = fields.iter().filter(|(name, _)| is_path(name)).flat_map(|(_, value)| value.split(':'));
    let paths = values.map(|part| Path::new(part.split_once('=').map_or(part, |(_, path)| path)));
    paths.filter(|path| path.is_absolute()).map(Path::to_owned).collect()
}
