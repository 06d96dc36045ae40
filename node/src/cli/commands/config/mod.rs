//! `roost config`: its commands, and those that need no node, which validate, print or convert a configuration.

pub(crate) mod apply;
mod first_stores;
pub(crate) mod reload;
mod versions;

use std::path::{Path, PathBuf};

use auth::passdb::SecretText;
use clap::{Args, Subcommand};
use config::Config;
use config_import::{Finding, Impact, Imported};
use nix::unistd::geteuid;
use rustix::fs::{FileType, Mode};
use serde_json::{Value, json};

use crate::accounts::homes::owners;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::cli::output::Context;
use crate::server::preflight::{self, PreflightReport};
use crate::server::programs::{self, Unusable};
use crate::server::reconfigure::follow_settings;
use crate::server::{load_config, privileges};
use crate::settings::node_file::NodeFile;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check a configuration, and the users, certificates and files that it refers to
    ///
    /// When run as root, it checks access as the user in node.run_as. Exits with 78 if a node could not run
    /// with this configuration.
    Check(FileArgs),
    /// Print the configuration in effect
    Show(ShowArgs),
    /// Reload a node's configuration and report which changes need a restart
    ///
    /// When run as root, it hands the node the certificates and keys that only root may read. It also works for an edge
    /// and an arbiter.
    Reload,
    /// Print the site's settings as TOML, without a node's own keys
    ///
    /// Until the first `roost config apply`, they are those in this node's file. With --json, the scripts are printed too.
    Export,
    Apply(apply::ApplyArgs),
    /// List the versions of the site's settings, and what each has changed
    History,
    Rollback(apply::RollbackArgs),
    /// Translate a Dovecot 2.3 or 2.4 configuration, and print it as roost.toml
    ///
    /// Settings that do not carry over are listed on standard error. Exits with 1 if users would notice that.
    Import(ImportArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// dovecot.conf, or a file with the output of `doveconf -nP`
    #[arg(value_name = "DOVECOT_CONF")]
    file: PathBuf,
    /// Value for node.state_dir
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Value for node.admin_socket
    #[arg(long, value_name = "PATH")]
    admin_socket: Option<PathBuf>,
    /// Value for cluster.site; the two servers of a replicator pair need different ones
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Value for replication.slot; each site needs its own
    #[arg(long, value_name = "N")]
    slot: Option<u8>,
    /// Value for node.id; each server of a mail tree needs its own
    #[arg(long, value_name = "ID")]
    node: Option<u8>,
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// Configuration file to read [default: same as --config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Skip the checks of users and files, for example for another machine's configuration
    #[arg(long)]
    syntax_only: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Configuration file to read [default: same as --config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Print every key with its default and description
    #[arg(long)]
    defaults: bool,
}

pub(crate) fn check(args: &FileArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let file = args.file.clone().unwrap_or_else(|| globals.config_file());
    let read = if args.syntax_only { NodeFile::read(&file) } else { follow_settings::read_file(&file) };
    let loaded = read.and_then(|file| Ok((file.load()?, file)));
    let new_defaults = loaded.as_ref().map(|(config, file)| file.new_defaults(config)).unwrap_or_default();
    let PreflightReport { errors, warnings, users, locked_out, weak_hashes } = match loaded {
        Ok((config, _)) if args.syntax_only => preflight::examine_text(&config),
        Ok((config, file)) => preflight::examine(&file, &config),
        Err(errors) => PreflightReport { errors, ..PreflightReport::default() },
    };

    let ok = errors.is_empty();
    if globals.json {
        let value = json!({
            "ok": ok, "mistakes": errors, "warnings": warnings, "users": users, "locked_out": locked_out, "weak_hashes": weak_hashes,
            "new_defaults": new_defaults,
        });
        print_line(format_args!("{value:#}"));
    } else {
        for error in &errors {
            eprint_line(error);
        }
        for warning in &warnings {
            eprint_line(format_args!("warning: {warning}"));
        }
        for note in &new_defaults {
            eprint_line(format_args!("note: {note}"));
        }
        if ok {
            print_line(format_args!("{}: ok", file.display()));
        }
    }
    Ok(if ok { Exit::Ok } else { Exit::Error(ErrorKind::Config) })
}

pub(crate) fn show(args: &ShowArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let json = globals.json;
    let file = args.file.clone().unwrap_or_else(|| globals.config_file());
    let config = if args.defaults { Ok(Config::default()) } else { load_config(&file) };
    let config = config.map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;

    let text = config::show(&config, args.defaults);
    if json {
        let table: Value = toml::from_str(&text).map_err(|error| {
            AdminError::new(ErrorKind::Software, format!("cannot parse the generated TOML: {error}"))
        })?;
        print_line(format_args!("{table:#}"));
    } else {
        print_line(text.trim_end());
    }
    Ok(Exit::Ok)
}

/// Tries the databases, the programs and the first users' stores, with the rights that the node will have. If the process
/// runs as root, it permanently drops that.
fn try_as_node(imported: &mut Imported) -> Result<(), AdminError> {
    let mut is_node = false;
    let tried = imported.try_connections(|config| {
        privileges::start_passwd_reader(config).map_err(std::io::Error::other)?;
        // `config check` reports a user that does not exist.
        let Some(user) = config.node.run_as.as_deref().and_then(|user| privileges::look_up(user).ok()) else {
            return Ok(());
        };

        if privileges::is_root() {
            let became = privileges::become_node(config, Some(user), || Ok(()));
            is_node = became.is_ok();
            // Where the right to change uids cannot be kept, the databases can still be tried.
            return if privileges::is_root() { became.map_err(std::io::Error::other) } else { Ok(()) };
        }
        is_node = user.uid() == geteuid().as_raw() && owners::first_valid_uid(config).is_none();
        Ok(())
    })?;

    let Some(tried) = tried else { return Ok(()) };
    if !is_node {
        let text = "the programs and the users' stores were not tried; import as root on the machine that will run the node";
        imported.add(Finding::new(Impact::Note, "node.run_as", text));
        return Ok(());
    }

    for Unusable { key, why } in programs::unusable(&tried.config) {
        imported.add(Finding::new(Impact::Unsupported, key, why));
    }
    for finding in first_stores::preview(&tried.config, &tried.users) {
        imported.add(finding);
    }
    Ok(())
}

/// The output can have the secrets of the input, so a file that gets it is no more readable than that.
fn hide_output_from_others(imported: &Imported, source: &Path) -> std::io::Result<()> {
    let output = std::io::stdout();
    let stat = rustix::fs::fstat(&output)?;
    let has_secret =
        |config: Config| config.secrets().iter().any(|(_, secret)| matches!(secret, SecretText::Inline(_)));
    let is_private = config::parse(&imported.toml, source).map_or(true, has_secret)
        || rustix::fs::stat(source)
            .is_ok_and(|source| !Mode::from_raw_mode(source.st_mode).contains(Mode::ROTH));

    if is_private && FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile {
        rustix::fs::fchmod(&output, Mode::from_raw_mode(stat.st_mode) & Mode::RWXU)?;
    }
    Ok(())
}

pub(crate) fn import(args: &ImportArgs, json: bool) -> Result<Exit, AdminError> {
    let options = config_import::ImportOptions {
        state_dir: args.state_dir.clone(),
        admin_socket: args.admin_socket.clone(),
        site: args.site.clone(),
        slot: args.slot,
        node: args.node,
    };
    let imported = config_import::import(&args.file, &options);
    let mut imported = imported.map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;
    hide_output_from_others(&imported, &args.file)?;
    try_as_node(&mut imported)?;

    let Imported { toml, findings } = imported;
    if json {
        let value =
            |one: &Finding| json!({ "kind": one.impact.name(), "setting": one.setting, "text": one.text });
        print_line(format_args!(
            "{:#}",
            json!({ "toml": toml, "findings": findings.iter().map(value).collect::<Value>() })
        ));
    } else {
        std::io::Write::write_all(&mut std::io::stdout(), toml.as_bytes())?;
    }

    for finding in findings.iter().filter(|finding| finding.impact != Impact::NotNeeded) {
        eprint_line(finding);
    }
    Ok(if findings.iter().any(|finding| finding.impact == Impact::Unsupported) {
        Exit::Error(ErrorKind::CheckFailed)
    } else {
        Exit::Ok
    })
}

impl ConfigCommand {
    /// Whether this is one node's part of `config apply`, which changes no setting.
    pub(crate) fn is_share(&self) -> bool {
        matches!(self, Self::Apply(args) if args.is_share())
    }
}

pub(crate) async fn run(context: &Context, command: ConfigCommand) -> Result<Exit, AdminError> {
    match command {
        ConfigCommand::Reload => reload::run(context).await,
        ConfigCommand::Export => versions::export(context).await,
        ConfigCommand::History => versions::history(context).await,
        ConfigCommand::Apply(args) => apply::run(context, args).await,
        ConfigCommand::Rollback(args) => apply::run_rollback(context, &args).await,
        ConfigCommand::Check(_) | ConfigCommand::Show(_) | ConfigCommand::Import(_) => {
            Err(AdminError::usage("this command does not run inside a node"))
        }
    }
}
