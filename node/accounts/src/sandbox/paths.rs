//! Derives the paths that a sandboxed node may use from its configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use config::{Config, DictDriver, NamedFile, ScriptSource, UserPath};
use nfs_compat::{DiskFs, Fs};

/// Name resolution, system users, time zones, CAs and mount tables.
const SYSTEM: [&str; 8] = ["/etc", "/usr", "/lib", "/lib64", "/proc", "/sys", "/dev/urandom", "/dev/null"];
/// The directories that all users or programs share.
const SHARED: [&str; 8] = ["/", "/dev", "/etc", "/home", "/run", "/tmp", "/usr", "/var"];
const BACKUP_VOLUME_WAIT: Duration = Duration::from_secs(10);
const SQLITE_MAGIC: &[u8; 15] = b"SQLite format 3";

pub struct AllowedPaths {
    pub readable: Vec<PathBuf>,
    pub writable: Vec<PathBuf>,
}

/// A rule names an inode, and editors and certbot replace files. So a file needs its directory, and that of its
/// link's target. A directory that all users share is not worth that.
fn around(file: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    [std::path::absolute(file), file.canonicalize()].into_iter().flatten().map(|path| match path.parent() {
        Some(parent) if !is_shared(parent) && !path.is_dir() => parent.to_owned(),
        Some(_) | None => path,
    })
}

fn is_shared(directory: &Path) -> bool {
    SHARED.iter().any(|shared| directory == Path::new(shared))
}

impl AllowedPaths {
    pub fn of(config: &Config, config_file: &Path, read: &dyn Fn(&Path) -> String) -> Result<Self> {
        for path in &config.node.sandbox_paths {
            ensure!(path.exists(), "node.sandbox_paths: {} does not exist", path.display());
        }

        let mut paths =
            Self { readable: SYSTEM.map(Into::into).into(), writable: config.node.sandbox_paths.clone() };
        let files = config.named_files().into_iter().map(|file| file.path.as_path());
        paths.readable.extend(files.chain([config_file, "/etc/resolv.conf".as_ref()]).flat_map(around));
        // certbot's files are links into a directory beside it.
        let certificates =
            config.tls.directory.iter().flat_map(|live| [live.clone(), live.with_file_name("archive")]);
        paths.readable.extend(certificates.filter(|directory| directory.is_dir()));
        let databases = config.auth.passdb.iter().chain(&*config.auth.userdb);
        paths.readable.extend(databases.filter_map(|entry| Some(entry.passwd_files()?.directory())));
        paths.readable.extend(
            ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os).map(PathBuf::from),
        );

        if config.is_full_node() {
            paths.add_mail(config);
            paths.add_backups(config);
            paths.add_databases(config, read);
        } else if config.cluster.joined || !config.is_edge() {
            paths.writable.push(config.node.state_dir.clone());
        }
        Ok(paths)
    }

    /// A message for each configured file that the node could not read any more once it was replaced.
    pub fn lost_when_replaced(&self, config: &Config) -> Vec<String> {
        let is_allowed = |directory: &Path| {
            self.readable.iter().chain(&self.writable).any(|allowed| directory.starts_with(allowed))
        };

        let mut messages = Vec::new();
        for NamedFile { key, path, .. } in config.named_files() {
            let mut alone = around(path).filter(|allowed| !allowed.is_dir());
            let directory = alone.find_map(|file| {
                Some(file.parent()?.to_owned()).filter(|parent| is_shared(parent) && !is_allowed(parent))
            });
            messages.extend(directory.map(|directory| {
                format!(
                    "{key}: the sandbox cannot follow a replacement of {}, because all users share {}. Move the file \
                     into a directory of its own",
                    path.display(),
                    directory.display()
                )
            }));
        }
        messages
    }

    fn add_mail(&mut self, Config { node, mail, acl, sieve, dict, log, .. }: &Config) {
        self.writable
            .extend([&node.state_dir, &mail.root].into_iter().chain(mail.alternative_volume()).cloned());
        self.writable.extend(log.audit.iter().chain([&node.admin_socket]).flat_map(|file| around(file)));

        let public: Vec<_> = acl.namespace.iter().filter_map(config::PublicNamespace::store).collect();
        let stores = mail
            .location
            .iter()
            .chain(&public)
            .flat_map(|at| [&at.root].into_iter().chain(&at.alternative).chain(&at.mbox_inbox));
        let dicts = dict.iter().filter(|dict| dict.driver == DictDriver::File).flat_map(|dict| &dict.path);
        self.writable
            .extend(stores.chain(dicts).filter_map(UserPath::common_prefix).flat_map(|path| around(&path)));

        let directories = dict.iter().filter(|dict| dict.driver == DictDriver::Directory);
        self.writable.extend(directories.filter_map(|dict| dict.path.as_ref()?.fixed()));

        let indexes =
            acl.namespace.iter().flat_map(|namespace| &namespace.private_index).chain(&acl.private_index);
        let sides =
            mail.location.iter().chain(&public).flat_map(|at| [&at.index, &at.control, &at.list_index]);
        let read_only = indexes.chain(&mail.attachment_dir).chain(&mail.attribute_file);
        self.readable.extend(read_only.filter_map(UserPath::common_prefix));
        // A hand-back writes Dovecot's indexes, lists and personal scripts.
        let personal = sieve.personal.iter().flat_map(|own| [&own.directory, &own.active]);
        self.writable.extend(sides.flatten().chain(personal.clone()).filter_map(UserPath::common_prefix));

        // The required scripts are among the named files.
        let scripts = sieve.sources().filter_map(|(_, source)| match source {
            ScriptSource::Optional(path) => path.common_prefix(),
            ScriptSource::Required(_) | ScriptSource::Dict { .. } => None,
        });
        let personal = personal.filter_map(UserPath::common_prefix);
        self.readable.extend(scripts.chain(personal).flat_map(|path| around(&path)));
    }

    /// A rule has to open its path, and a backup volume that hangs must not keep the node from starting.
    fn add_backups(&mut self, config: &Config) {
        let Some(directory) = config.backup.directory() else { return };
        let (sender, answer) = std::sync::mpsc::channel();
        let probed = directory.clone();
        std::thread::spawn(move || sender.send(probed.is_dir()));

        if answer.recv_timeout(BACKUP_VOLUME_WAIT) == Ok(true) {
            self.writable.push(directory.clone());
        } else {
            tracing::warn!(
                "backup.to is missing or does not answer; the sandbox excludes it until the next start"
            );
        }
    }

    /// Adds the files that URLs, `settings` and Dovecot's files name, such as CAs and SQLite databases.
    fn add_databases(&mut self, config: &Config, read: &dyn Fn(&Path) -> String) {
        let users = || config.auth.passdb.iter().chain(&*config.auth.userdb);
        let urls = users().map(|entry| &entry.url).chain(config.dict.iter().map(|dict| &dict.url));
        let settings = users().flat_map(|entry| entry.settings.values());
        for value in urls.flatten().flatten().map(|url| &url.0).chain(settings) {
            // Opening the database reports a value that cannot be read.
            if let Ok(text) = userdb::read_secret("url", value, &|path| Ok(read(path).into())) {
                self.add_named_in(&text);
            }
        }

        let files =
            users().map(|entry| &entry.dovecot_file).chain(config.dict.iter().map(|dict| &dict.dovecot_file));
        for file in files.flatten() {
            self.add_named_in(&read(file));
        }
    }

    fn add_named_in(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
            // OAuth's signing keys are the only directory that a database names.
            let names_directory = line.contains("fs:posix:");
            for path in line.split([' ', '\t', '=', ':', '?', '&', '"']).map(Path::new) {
                if path.is_file() && is_sqlite(path) {
                    self.writable.extend(around(path));
                } else if path.is_file() || (names_directory && path.is_dir()) {
                    self.readable.extend(around(path));
                }
            }
        }
    }
}

fn is_sqlite(path: &Path) -> bool {
    let mut start = [0; SQLITE_MAGIC.len()];
    DiskFs::new().open(path).and_then(|file| file.read_at(&mut start, 0)).is_ok() && start == *SQLITE_MAGIC
}
