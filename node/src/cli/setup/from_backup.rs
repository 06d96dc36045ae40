//! `roost init --from-backup` brings a lost site back from its backup and its secrets.
//!
//! The mail is restored by a node that this command starts without listeners for clients, and stops again.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use auth::passdb::SecretText;
use backup::Repository;
use clap::Args;
use config::{BackupDestination, Config, FileKind, NodeRole};
use serde_json::{Value as Json, json};
use store::transform::Encoding;
use toml::{Table, Value};

use super::draft::{self, Draft};
use super::init::{self, InitArgs};
use super::misconfigured;
use crate::admin::health::CheckSite;
use crate::admin::{AdminError, ErrorKind, wire};
use crate::cli::Globals;
use crate::cli::child_node::ChildNode;
use crate::cli::client::{self, CommandInput};
use crate::cli::exit::{Exit, print_line};
use crate::context::verdict::SiteHealth;
use crate::frontend::key_files::KeyFiles;
use crate::process::Audience;
use crate::server::options;
use crate::settings::keys::{overlay, set};
use crate::settings::saved::SavedSettings;
use crate::settings::scripts::Scripts;

const READY_WITHIN: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// Restore a lost site from its backup.to. For s3://BUCKET/PREFIX, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "LOCATION")]
    pub(super) from_backup: Option<String>,
    /// The address of the backup's S3 server [default: $AWS_ENDPOINT_URL, or AWS]
    #[arg(long, value_name = "URL", requires = "from_backup")]
    endpoint: Option<String>,
    /// The region of the backup's bucket [default: $AWS_REGION, or us-east-1]
    #[arg(long, value_name = "NAME", requires = "from_backup")]
    region: Option<String>,
    /// A CA for the S3 server's certificate
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    ca: Option<PathBuf>,
}

impl BackupArgs {
    /// The `[backup]` that reaches the location before the site's own is known.
    fn access(&self, location: &str) -> Result<config::Backup, AdminError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let to = if location.starts_with("s3://") {
            BackupDestination::Bucket(location.to_owned())
        } else {
            BackupDestination::Directory(std::path::absolute(location)?)
        };

        Ok(config::Backup {
            to: Some(to),
            endpoint: self.endpoint.clone().or_else(|| variable("AWS_ENDPOINT_URL")),
            region: self.region.clone().or_else(|| variable("AWS_REGION")),
            access_key: Some(config::AccessKeyId(SecretText::Environment("AWS_ACCESS_KEY_ID".to_owned()))),
            secret_key: Some(SecretText::Environment("AWS_SECRET_ACCESS_KEY".to_owned())),
            ca: self.ca.clone().map(Into::into),
            ..config::Backup::default()
        })
    }
}

pub(super) fn run(location: &str, args: &InitArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let access = args.backup.access(location)?;
    let saved = read_settings(&access)?;
    let own = draft::resolve(&args.address)?;

    let mut draft =
        Draft::new(&globals.config_file(), NodeRole::Full, lost_table(&saved, &access)?, &args.machine)?;
    if let Some(lost) = draft.get("listen.peer").and_then(|peer| peer.as_str()?.parse::<SocketAddr>().ok()) {
        draft.move_listeners(lost.ip(), own.ip());
    }
    draft.set("listen.peer", own.to_string());
    if let Some(site) = &args.site {
        draft.set("cluster.site", site.as_str());
    }

    let config = draft.load()?;
    check_secrets(&config, &draft.file, &saved.site.scripts)?;
    if config.node.state_dir.join("raft").exists() {
        let why = format!(
            "{} has the state of a node: empty it, or use --state-dir. To continue a restore, start that node and run \
             `roost restore -A`",
            config.node.state_dir.display()
        );
        return Err(AdminError::new(ErrorKind::CannotCreate, why));
    }
    init::create(&mut draft, &config, &args.address, Some(saved.site.scripts))?;

    let mut output = Vec::new();
    let restored = restore(&config, &draft.file, globals.json, &mut output);
    report(&config, &draft.file, &output, globals.json);
    match restored {
        Ok(Exit::Ok) => Ok(Exit::Ok),
        Ok(exit) => Err(unfinished(ErrorKind::from_exit_code(exit.code())?, "the restore is not complete")),
        Err(error) => Err(unfinished(error.kind, &error.message)),
    }
}

fn unfinished(kind: ErrorKind, why: &str) -> AdminError {
    AdminError::new(
        kind,
        format!("{why}\nthe node is set up: remove the cause, start it, and run `roost restore -A`"),
    )
}

fn read_settings(access: &config::Backup) -> Result<SavedSettings, AdminError> {
    let config = Config { backup: access.clone(), ..Config::default() };
    let tree = options::backup::destination(&config, &KeyFiles::default()).map_err(misconfigured)?;
    let tree = tree.ok_or_else(|| AdminError::usage("--from-backup needs a location"))?;

    let json = Repository::open(Arc::clone(&tree), Encoding::default())?.settings()?.ok_or_else(|| {
        misconfigured(format!(
            "{} has no settings, as backups of release 0.3.0 have none: see docs/operate/upgrades.md",
            tree.address()
        ))
    })?;
    serde_json::from_slice(&json).map_err(|_| misconfigured("the backup's settings are of a later release"))
}

/// The lost node's configuration, with the backup where it is now.
fn lost_table(saved: &SavedSettings, access: &config::Backup) -> Result<Table, AdminError> {
    let mut table = saved.site.table().map_err(misconfigured)?;
    overlay(
        &mut table,
        &saved.machine.parse().map_err(|_| misconfigured("the backup's settings are damaged"))?,
    );

    let given = [
        ("backup.to", access.to.as_ref().map(ToString::to_string)),
        ("backup.endpoint", access.endpoint.clone()),
    ];
    for (key, value) in
        given.into_iter().filter(|(key, _)| *key == "backup.to" || access.directory().is_none())
    {
        value.into_iter().for_each(|value| set(&mut table, key, value));
    }
    if access.directory().is_some() {
        for key in ["endpoint", "region", "access_key", "secret_key", "ca"] {
            crate::settings::keys::remove(&mut table, &format!("backup.{key}"));
        }
    }

    // The site gets a new CA, so its peers must join again. Their policies stay.
    let peers =
        table.get_mut("replication").and_then(|replication| replication.get_mut("site")?.as_array_mut());
    for peer in peers.into_iter().flatten().filter_map(Value::as_table_mut) {
        peer.retain(|key, _| key != "peers" && key != "ca");
    }
    Ok(table)
}

/// Fails with all that the backup does not have and this machine lacks.
fn check_secrets(config: &Config, file: &Path, scripts: &Scripts) -> Result<(), AdminError> {
    let is_saved = |path: &Path| scripts.keys().any(|name| file.with_file_name(name) == path);

    let mut missing = Vec::new();
    for named in config.named_files().into_iter().filter(|named| !named.key.starts_with("cluster.tls.")) {
        if !(named.path.exists() || (named.kind == FileKind::Script && is_saved(named.path))) {
            let other = if named.kind == FileKind::PasswdFile { ", or name it with --users" } else { "" };
            missing.push(format!("{}: put back {}{other}", named.key, named.path.display()));
        }
    }
    for name in draft::variables(config).into_iter().filter(|name| std::env::var_os(name).is_none()) {
        missing.push(format!("set the environment variable {name}"));
    }

    if missing.is_empty() {
        return Ok(());
    }
    Err(misconfigured(format!(
        "the backup has no secrets and no users\n{}\nnothing has changed",
        missing.join("\n")
    )))
}

fn restore(config: &Config, file: &Path, as_json: bool, output: &mut Vec<u8>) -> Result<Exit, AdminError> {
    let roost = Command::new(std::env::current_exe()?);
    let mut node = ChildNode::start(roost, file, &Audience::Operator, tempfile::tempfile()?)?;

    let socket = &config.node.admin_socket;
    let words = as_json.then_some("--json").into_iter().chain(["restore", "--all"]).map(str::to_owned);
    let restored = wait_until_ready(&mut node, socket)
        .and_then(|()| client::send(socket, words.collect(), CommandInput::Empty, output));

    if node.stop()?.success() {
        return restored;
    }
    let log = node.log()?;
    let last = log.rsplit_once("ERROR").map_or(log.as_str(), |(_, error)| error);
    Err(misconfigured(format!("the node has failed: {}", last.trim())))
}

fn wait_until_ready(node: &mut ChildNode, socket: &Path) -> Result<(), AdminError> {
    let mut why = String::new();
    let can_store = || {
        why = match client::ask::<SiteHealth>(socket, wire::for_site(&CheckSite)) {
            Ok(health) if health.nodes.iter().any(|node| node.can_store) => return Ok(true),
            Ok(health) => health.verdict.reason,
            Err(error) => error.message,
        };
        Ok(false)
    };

    if node.wait_until(READY_WITHIN, can_store)? {
        return Ok(());
    }
    Err(AdminError::try_again(format!("the node is not ready: {why}")))
}

fn report(config: &Config, file: &Path, restore_output: &[u8], as_json: bool) {
    let site = &config.cluster.site;
    if as_json {
        let restore: Json = serde_json::from_slice(restore_output).unwrap_or_default();
        return print_line(json!({ "config": file, "site": site, "id": config.node.id, "restore": restore }));
    }

    print_line(format_args!(
        "{}{} is node 1 of site {site}. Start it. Unless this is a rehearsal, then run `roost site claim --yes`, and add \
         the other machines and sites with `roost invite`.",
        String::from_utf8_lossy(restore_output),
        file.display()
    ));
}
