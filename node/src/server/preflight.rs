//! Checks the files, sockets and users that a configuration refers to, in the same order and with the same
//! privileges as `roost serve`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use auth::PassdbOptions;
use auth::passdb::PasswdFile;
use config::{Config, Endpoint};
use model::count::counted;
use nfs_compat::{DiskFs, EntryKind, Fs};
use nix::unistd::{AccessFlags, access};

use crate::accounts::quota::Quotas;
use crate::budgets::descriptors::{self, FileLimit};
use crate::delivery::global_scripts::GlobalScripts;
use crate::delivery::run_scripts;
use crate::frontend::key_files::KeyFiles;
use crate::frontend::tls;
use crate::roster::{follower, store};
use crate::sandbox::{AllowedPaths, Confinement};
use crate::server::{
    Misconfigured, databases, follow_roster, options, peer_listener, privileges, programs, sockets,
};
use crate::settings::node_file::NodeFile;
use crate::volume::startup_check;

/// The longest path of a UNIX socket on Linux.
const SOCKET_PATH_BYTES_MAX: usize = 107;

#[derive(Default)]
pub(crate) struct PreflightReport {
    pub(crate) errors: Vec<String>,
    pub(crate) warnings: Vec<String>,
    pub(crate) users: usize,
    pub(crate) locked_out: usize,
    pub(crate) weak_hashes: usize,
}

/// Fails if a node that is new to a site could not serve. Its vote would be needed as soon as it answered, so its
/// exit could stop the others.
pub(super) fn before_first_vote(config: &Config, keys: &Arc<KeyFiles>) -> Result<(), Misconfigured> {
    let fs = DiskFs::new();
    let is_new = config.is_cluster() && startup_check::served_tree_id(&fs, config).is_none();
    if !is_new || !fs.exists(&::store::paths::superblock(&config.mail.root)).unwrap_or(false) {
        return Ok(());
    }

    let errors = examine_settings(config, keys).errors;
    if errors.is_empty() { Ok(()) } else { Err(Misconfigured::of_all(errors)) }
}

/// Checks what the site's keys name, as the node's user.
pub(super) fn examine_settings(config: &Config, keys: &Arc<KeyFiles>) -> PreflightReport {
    let mut report = PreflightReport { warnings: config.unserved_sources(), ..PreflightReport::default() };
    report.check_settings(config, keys);
    // A node can serve without these, so they neither keep it from starting nor block other changes.
    report.warnings.extend(programs::for_mail(config).iter().map(ToString::to_string));
    report
}

/// Runs the checks that need nothing but the configuration itself.
pub(crate) fn examine_text(config: &Config) -> PreflightReport {
    PreflightReport { warnings: config.unserved_sources(), ..PreflightReport::default() }
}

/// Runs all checks. If the process runs as root, it permanently switches to the user in `node.run_as`.
pub(crate) fn examine(file: &NodeFile, config: &Config) -> PreflightReport {
    let mut report = examine_text(config);
    let fs = DiskFs::new();
    if config.listen.all().next().is_none()
        && config.listen.peer.is_none()
        && config.listen.admin_http.is_empty()
    {
        report.errors.push("the node would serve nothing: add a listener to [listen]".to_owned());
    }
    report.check_sockets(config, &fs);

    descriptors::raise_limit();
    let shortage = FileLimit::current().shortage(config.limits.connections);
    report.warnings.extend(shortage.map(|(what, change)| format!("in this shell, {what}: {change}")));

    let keys = Arc::new(KeyFiles::from(file.copy_keys(config)));
    // When started as root, the node creates these directories if they are missing and changes their owner if
    // they are empty and root's.
    let mut directories = vec![("node.state_dir", &config.node.state_dir), ("mail.root", &config.mail.root)];
    directories.retain(|(key, path)| match fs.read_dir(path) {
        _ if config.is_edge() || (*key == "mail.root" && !config.is_full_node()) => false,
        Ok(entries) => !entries.is_empty() || !privileges::is_root() || privileges::user_of(path).is_some(),
        Err(error) => !error.is_not_found(),
    });

    report.record_error("", privileges::start_passwd_reader(config));
    let setting = config.node.run_as.as_deref();
    let run_as = setting.map(privileges::look_up).transpose().and_then(|_| privileges::run_as(setting));
    let dropped = run_as.and_then(|run_as| match run_as {
        Some(run_as) => run_as.drop_privileges(),
        None => Ok(()),
    });
    report.record_error("", dropped);
    for (key, path) in directories {
        report.check_directory(key, path, AccessFlags::W_OK | AccessFlags::X_OK);
    }

    let certificates = options::tls(config, &options::node_name(config));
    let skipped = tls::acceptor(&certificates, Arc::new(DiskFs::new()), Arc::clone(&keys))
        .map(|(_, all)| all.skipped());
    let warn = |(name, why)| format!("tls: {name} is skipped: {why}");
    let checked = skipped.map(|skipped| report.warnings.extend(skipped.into_iter().map(warn)));
    report.record_error("tls: ", checked);
    if config.cluster.tls.certificate.is_some() {
        report.record_error("cluster.tls: ", peer_listener::tls(config, &fs, &keys).map(drop));
    }

    report.check_votes(config, &keys);
    report.check_helpers(config);
    report.check_sandbox(file, config);
    report.check_settings(config, &keys);
    if config.is_full_node() {
        report.errors.extend(programs::for_mail(config).iter().map(ToString::to_string));
    }
    report
}

impl PreflightReport {
    fn check_settings(&mut self, config: &Config, keys: &Arc<KeyFiles>) {
        self.record_error("", GlobalScripts::read(&config.sieve, Arc::new(DiskFs::new())).map(drop));
        self.record_error("", run_scripts::options(config).map(drop));
        self.record_error("", options::quotas(config).map(drop));
        self.record_error("", crate::server::http::access::load_tokens(config, keys).map(drop));
        self.record_error(
            "",
            options::search::search_engine(config, keys, Arc::new(DiskFs::new())).map(drop),
        );
        self.record_error("", options::search::extraction_servers(config, keys).map(drop));
        self.record_error("", databases::kerberos(config, keys).map(drop));
        self.errors.extend(programs::at_login(config).iter().map(ToString::to_string));
        self.record_error("", options::search::webhooks(config, keys).map(drop));
        self.record_error("", options::sending::relay_options(config, keys).map(drop));
        self.record_error("", options::sending::push(config, keys).map(drop));

        let encoding = options::storage::encoding(config, keys);
        if encoding.as_ref().is_ok_and(|encoding| !encoding.can_read_back()) {
            self.warnings.push(options::storage::UNREADABLE.to_owned());
        }
        self.record_error("", encoding.map(drop));
        let claim = site_claim::SiteClaim::new(std::sync::Arc::new(DiskFs::new()), &config.mail.root);
        self.record_error("", options::storage::bucket(config, keys, claim).map(drop));
        self.record_error("", options::backup::destination(config, keys).map(drop));

        for dict in config.dict.iter() {
            self.record_error("", options::dict(dict, keys).map(drop));
        }
        if let Some(global) = &config.sieve.global {
            self.check_directory("sieve.global", global, AccessFlags::X_OK);
        }
        self.check_users(config, &DiskFs::new(), keys);
    }

    fn check_sandbox(&mut self, file: &NodeFile, config: &Config) {
        if Confinement::of(config) == Confinement::ConfiguredPaths
            && let Ok(allowed) = AllowedPaths::of(config, &file.path, &|_| String::new())
        {
            self.errors.extend(allowed.lost_when_replaced(config));
        }
    }

    /// Starts other processes, which a running node cannot do.
    fn check_helpers(&mut self, config: &Config) {
        if config.is_full_node() && config.auth.mechanisms.contains(&config::Mechanism::Gssapi) {
            let started = pam::kerberos::SecurityContext::acceptor(&[]);
            self.record_error("auth.gssapi: ", started.map(drop).map_err(Into::into));
        }

        for entry in config.search.extract.iter().filter(|entry| !entry.command.is_empty()) {
            use crate::sandbox::extractor::{Obstacle, obstacle};
            match obstacle(&entry.command) {
                None => {}
                Some(Obstacle::CannotRun(why)) => self.errors.push(format!("search.extract: {why}")),
                Some(Obstacle::Complains(said)) => self.warnings.push(format!(
                    "search.extract: {:?} may fail for every file, because its sandbox allows no temporary files. It says: {said}",
                    entry.command
                )),
            }
        }
    }

    fn record_error(&mut self, prefix: &str, outcome: anyhow::Result<()>) {
        self.errors.extend(outcome.err().map(|error| format!("{prefix}{error:#}")));
    }

    /// The members of a site that has a roster are those in it.
    fn check_votes(&mut self, file: &Config, keys: &KeyFiles) {
        let fs = Arc::new(DiskFs::new());
        let has_roster = file.can_invite() && fs.exists(&store::directory(&file.mail.root)).unwrap_or(false);
        let config = if has_roster || (file.is_full_node() && file.cluster.tls.ca_key.is_some()) {
            match follow_roster::open(file.clone(), fs, keys) {
                Ok(roster) => roster.config(),
                Err(error) => return self.errors.push(format!("{error:#}")),
            }
        } else {
            follower::with_known_members(file.clone())
        };

        if config.cluster.member.len() == 2 && !config.is_edge() {
            self.warnings.push(
                "two members have no spare vote: the loss of either stops the site. Add an arbiter or a third node"
                    .to_owned(),
            );
        }
    }

    fn check_directory(&mut self, key: &str, path: &Path, needed: AccessFlags) {
        let problem = match (DiskFs::new().metadata(path), access(path, needed)) {
            (Err(error), _) => error.to_string(),
            (Ok(found), _) if found.kind != EntryKind::Directory => {
                format!("{} is not a directory", path.display())
            }
            (Ok(_), Err(error)) => {
                let owner = privileges::user_of(path).unwrap_or_else(|| "root".to_owned());
                format!(
                    "the user that the node runs as cannot use {}: {}; it belongs to {owner}",
                    path.display(),
                    error.desc()
                )
            }
            (Ok(_), Ok(())) => return,
        };
        self.errors.push(format!("{key}: {problem}"));
    }

    fn check_sockets(&mut self, config: &Config, fs: &dyn Fs) {
        let mut paths = vec![("node.admin_socket".to_owned(), &config.node.admin_socket)];
        let mut created = vec![config.node.admin_socket.parent(), Some(&config.node.state_dir)];
        for (name, listener) in config.listen.all() {
            self.record_error(&format!("listen.{name}: "), sockets::owner(listener).map(drop));
            if let Endpoint::Unix(path) = &listener.address {
                paths.push((format!("listen.{name}"), path));
                if listener.create_directory {
                    created.push(path.parent());
                }
            }
        }

        for (key, path) in paths {
            if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
                self.errors
                    .push(format!("{key}: the path of a socket has at most {SOCKET_PATH_BYTES_MAX} bytes"));
            }
            let parent = path
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty() && !created.contains(&Some(parent)));
            if let Some(parent) = parent.filter(|parent| !fs.exists(parent).unwrap_or(true)) {
                self.errors.push(format!("{key}: the directory {} does not exist", parent.display()));
            }
        }
    }

    fn check_users(&mut self, config: &Config, fs: &dyn Fs, keys: &Arc<KeyFiles>) {
        let scripts = databases::script_options(config, keys, &Default::default());
        self.record_error("", databases::hook_script(config, &scripts).map(drop));

        let mut weak = BTreeMap::<&str, usize>::new();
        let auth::Options { passdbs, masters, userdbs, .. } = match options::auth(config, keys, [0; 32]) {
            Ok(options) => options,
            Err(error) => return self.errors.push(format!("{error:#}")),
        };
        for (database, _) in passdbs.iter().chain(&masters).chain(&userdbs) {
            if let PassdbOptions::External(source) = database {
                self.record_error("", options::user_source(source, keys, &scripts).map(drop));
            }
        }
        for file in config.auth.userdb.iter().filter_map(|userdb| userdb.path.as_ref()) {
            self.record_error("auth.userdb: ", auth::passdb::check_passwd_file(fs, file).map_err(Into::into));
        }

        let quotas = Quotas::new(config);
        let check_quota = |fields: &BTreeMap<String, String>| {
            let (_, errors) = quotas.resolve(fields, None);
            errors.iter().map(|error| format!("{error}; the rule is ignored")).collect()
        };
        for (passdb, _) in passdbs.into_iter().chain(masters) {
            let PassdbOptions::PasswdFile(file) = passdb else { continue };
            match PasswdFile::audit(&file, config.auth.default_realm.as_deref(), fs, check_quota) {
                Ok(audit) => {
                    if audit.users == 0 {
                        self.warnings.push(format!("{} has no users", file.path.display()));
                    }
                    self.warnings.extend(audit.warnings);
                    self.users += audit.users;
                    self.locked_out += audit.locked_out;
                    for (scheme, count) in audit.weak {
                        *weak.entry(scheme).or_default() += count;
                    }
                }
                Err(error) => self.errors.push(format!("auth.passdb: {error}")),
            }
        }

        let users = self.users;
        let locked_out = self.locked_out;
        if locked_out > 0 {
            self.warnings.push(format!(
                "{locked_out} of {users} cannot log in because of a mistake in their line",
                users = counted(users, "user")
            ));
        }

        self.weak_hashes = weak.values().sum();
        if self.weak_hashes > 0 {
            let schemes: Vec<String> =
                weak.iter().map(|(scheme, count)| format!("{count} {scheme}")).collect();
            let count = self.weak_hashes;
            let schemes = schemes.join(", ");
            let users = counted(users, "user");
            let verb = if count == 1 { "has" } else { "have" };
            self.warnings.push(format!(
                "{count} of {users} {verb} a weak password hash ({schemes}); `roost pw` makes a strong one"
            ));
        }
    }
}
