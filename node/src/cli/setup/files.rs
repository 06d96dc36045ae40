//! Creates a machine's directories and files, and takes all of them back unless the command succeeds.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::Config;
use nfs_compat::remove_auxiliary_tree;
use nfs_compat::{DiskFs, EntryKind, Fs, publish};
use nix::unistd::{Gid, chown};
use rpc::pki::CertificateAndKey;

use super::misconfigured;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::eprint_line;
use crate::roster::Roster;
use crate::roster::store::{self, RosterStore};
use crate::server::options;
use crate::server::privileges::{self, RunAs};
use crate::server::sockets::{create_directory, set_mode};
use crate::settings::SiteSettings;
use crate::settings::history::{self, History, Revision};
use crate::time;
use crate::volume::{self, startup_check};

const BYTES_MAX: u64 = 1 << 20;

/// Who may read a file.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    Everybody,
    NodesGroup,
    /// The node, which may replace it too.
    Node,
    /// The user who starts the node.
    Starter,
}

enum Change {
    Created(PathBuf),
    CreatedOnVolume(PathBuf),
    /// The earlier file has been moved to the second path.
    Replaced(PathBuf, PathBuf),
}

pub(super) struct NewFiles {
    fs: DiskFs,
    /// `None` unless this process is root.
    pub(super) run_as: Option<RunAs>,
    changes: Vec<Change>,
}

fn cannot_create(error: impl std::fmt::Display) -> AdminError {
    AdminError::new(ErrorKind::CannotCreate, format!("{error:#}"))
}

impl NewFiles {
    /// Makes the directories of the configuration, the keys and the state.
    pub(super) fn begin(config: &Config, file: &Path) -> Result<Self, AdminError> {
        let run_as = privileges::run_as(config.node.run_as.as_deref());
        let run_as = run_as
            .map_err(|error| misconfigured(format!("{error:#}; create it, or name another with --run-as")))?;
        let mut files = Self { fs: DiskFs::new(), run_as, changes: Vec::new() };

        let keys = file.with_file_name("pki");
        for directory in files.note_missing(&keys, Change::Created).iter().rev() {
            files.fs.create_dir(directory).map_err(cannot_create)?;
            set_mode(directory, 0o755).map_err(cannot_create)?;
        }
        let state_dir = &config.node.state_dir;
        files.make_for_node(state_dir)?;

        // It may have been made for the package's user, and Dovecot's mail has another.
        if let Some(run_as) =
            run_as.filter(|_| files.fs.read_dir(state_dir).is_ok_and(|found| found.is_empty()))
        {
            run_as.chown(state_dir).map_err(cannot_create)?;
        }
        Ok(files)
    }

    /// The missing ancestors, the deepest first.
    fn note_missing(&mut self, path: &Path, change: fn(PathBuf) -> Change) -> Vec<PathBuf> {
        let missing = path.ancestors().take_while(|ancestor| !self.fs.exists(ancestor).unwrap_or(true));
        let missing: Vec<PathBuf> = missing.map(Path::to_owned).collect();
        self.changes.extend(missing.last().cloned().map(change));
        missing
    }

    fn make_for_node(&mut self, directory: &Path) -> Result<(), AdminError> {
        self.note_missing(directory, Change::Created);
        create_directory(directory, self.run_as).map_err(cannot_create)?;
        self.run_as.map(|run_as| run_as.chown_if_new(directory)).transpose().map_err(cannot_create)?;
        Ok(())
    }

    /// Works as the node's user.
    pub(super) fn on_volume<T>(&self, work: impl FnOnce() -> Result<T, AdminError>) -> Result<T, AdminError> {
        privileges::as_node(self.run_as, work).map_err(AdminError::internal)?
    }

    /// Makes the mail root of a new site.
    pub(super) fn make_mail_root(&mut self, root: &Path) -> Result<(), AdminError> {
        // Root may be unable to look into a file server's directory, which then needs no change.
        if !matches!(self.fs.read_dir(root), Err(error) if !error.is_not_found()) {
            self.make_for_node(root)?;
        }

        let own = [volume::directory(root), store::directory(root)];
        let missing =
            self.on_volume(|| Ok(own.into_iter().find(|path| !self.fs.exists(path).unwrap_or(true))))?;
        self.changes.extend(missing.map(Change::CreatedOnVolume));
        Ok(())
    }

    /// Fails if a node would refuse the mount, or could not write to it.
    pub(super) fn check_volume(&self, root: &Path) -> Result<(), AdminError> {
        let name = format!("setup-{:08x}", rand::random::<u32>());
        let report = self.on_volume(|| {
            Ok(startup_check::run_probe(&self.fs, root, startup_check::PROBE_DIR.as_ref(), &name, false))
        })?;

        let refused: Vec<String> = report.refused().map(ToString::to_string).collect();
        if refused.is_empty() { Ok(()) } else { Err(misconfigured(refused.join("\n"))) }
    }

    /// Begins or changes the site's roster.
    pub(super) fn write_roster(
        &self,
        config: &Config,
        ca: CertificateAndKey,
        edit: impl Fn(&mut Roster),
    ) -> Result<(), AdminError> {
        self.on_volume(|| {
            let store = RosterStore::open(Arc::new(DiskFs::new()), config.clone(), Some(ca))
                .map_err(misconfigured)?;
            let edit = |roster: &mut Roster| {
                edit(roster);
                Ok(())
            };
            Ok(store.change(edit)?)
        })
    }

    /// Gives a new site the first version of its settings.
    pub(super) fn write_settings(
        &mut self,
        config: &Config,
        ca_key: &str,
        settings: SiteSettings,
    ) -> Result<(), AdminError> {
        settings.validate().map_err(|errors| misconfigured(errors.join("\n")))?;
        let history = History::new(Arc::new(DiskFs::new()), &config.mail.root, ca_key);
        let directory = history::directory(&config.mail.root);

        self.on_volume(|| {
            let version = history.current().map_err(misconfigured)?.map_or(0, |current| current.version) + 1;
            let revision =
                Revision { version, unix_s: time::unix_s(), node: options::node_name(config), settings };
            history.publish(&revision).map_err(cannot_create)
        })?;
        self.changes.push(Change::CreatedOnVolume(directory));
        Ok(())
    }

    pub(super) fn read(&self, path: &Path) -> Option<String> {
        String::from_utf8(self.fs.read(path, BYTES_MAX).ok()?).ok()
    }

    pub(super) fn write(&mut self, path: &Path, text: &str, readers: Readers) -> Result<(), AdminError> {
        if self.fs.exists(path)? {
            let aside = path.with_added_extension("replaced");
            self.fs.rename(path, &aside).map_err(cannot_create)?;
            self.changes.push(Change::Replaced(path.to_owned(), aside));
        } else {
            self.changes.push(Change::Created(path.to_owned()));
        }

        let name = path.file_name().unwrap_or_default().to_string_lossy();
        publish(&self.fs, path.parent().unwrap_or(path), &name, text.as_bytes()).map_err(cannot_create)?;
        let opened = match (readers, self.run_as) {
            (Readers::Everybody, _) => set_mode(path, 0o644),
            (Readers::NodesGroup, Some(run_as)) => chown(path, None, Some(Gid::from_raw(run_as.gid())))
                .map_err(Into::into)
                .and_then(|()| set_mode(path, 0o640)),
            (Readers::Node, Some(run_as)) => run_as.chown(path),
            (Readers::NodesGroup | Readers::Node, None) | (Readers::Starter, _) => Ok(()),
        };
        opened.map_err(cannot_create)
    }

    /// Makes an empty file, unless one exists.
    pub(super) fn make_passwd_file(&mut self, path: &Path, mail_root: &Path) -> Result<(), AdminError> {
        let is_missing = |fs: &DiskFs| !fs.exists(path).unwrap_or(true);
        if !path.starts_with(mail_root) {
            return if is_missing(&self.fs) { self.write(path, "", Readers::NodesGroup) } else { Ok(()) };
        }

        if self.on_volume(|| Ok(is_missing(&self.fs)))? {
            self.on_volume(|| self.fs.create(path).map(drop).map_err(cannot_create))?;
            self.changes.push(Change::CreatedOnVolume(path.to_owned()));
        }
        Ok(())
    }

    pub(super) fn keep(mut self) -> Result<(), AdminError> {
        for change in std::mem::take(&mut self.changes) {
            if let Change::Replaced(_, aside) = change {
                self.fs.unlink_auxiliary(&aside)?;
            }
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), AdminError> {
        match self.fs.metadata(path) {
            Err(error) if error.is_not_found() => Ok(()),
            Ok(found) if found.kind == EntryKind::Directory => Ok(remove_auxiliary_tree(&self.fs, path)?),
            Ok(_) | Err(_) => Ok(self.fs.unlink_auxiliary(path)?),
        }
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for change in self.changes.iter().rev() {
            let undone = match change {
                Change::Created(path) => self.remove(path),
                Change::CreatedOnVolume(path) => self.on_volume(|| self.remove(path)),
                Change::Replaced(path, aside) => self.fs.rename(aside, path).map_err(Into::into),
            };
            if let Err(error) = undone {
                eprint_line(format_args!("roost: cannot take a change back: {error}"));
            }
        }
    }
}
