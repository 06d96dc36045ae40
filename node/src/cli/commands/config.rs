//! `roost config check|show|reload|import` validates, prints, reloads or converts the configuration.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use config::Config;
use config_import::Impact;
use serde_json::{Value, json};

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::cli::output::Context;
use crate::cli::preflight::{self, PreflightReport};
use crate::server::{load_config, privileges, reload};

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
    Reload,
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
    let PreflightReport { errors, warnings, users, locked_out, weak_hashes } = match load_config(&file) {
        Ok(config) if args.syntax_only => {
            PreflightReport { warnings: config.warnings(), ..PreflightReport::default() }
        }
        Ok(config) => preflight::examine(&config),
        Err(errors) => PreflightReport { errors, ..PreflightReport::default() },
    };

    let ok = errors.is_empty();
    if globals.json {
        let value = json!({
            "ok": ok, "mistakes": errors, "warnings": warnings, "users": users, "locked_out": locked_out, "weak_hashes": weak_hashes,
        });
        print_line(format_args!("{value:#}"));
    } else {
        for error in &errors {
            eprint_line(error);
        }
        for warning in &warnings {
            eprint_line(format_args!("warning: {warning}"));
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
    imported.try_connections(|user| match privileges::run_as(Some(user)) {
        Ok(Some(run_as)) => run_as.drop_privileges().map_err(std::io::Error::other),
        // `config check` reports a user that does not exist.
        Ok(None) | Err(_) => Ok(()),
    })?;

    let config_import::Imported { toml, findings } = imported;
    if json {
        let value = |one: &config_import::Finding| json!({ "kind": one.impact.name(), "setting": one.setting, "text": one.text });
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

pub(crate) async fn reload(context: &Context) -> Result<Exit, AdminError> {
    context.on_site(reload::ReloadConfig, |reply| reload_text(&reply.details)).await
}

fn reload_text(reloaded: &reload::Reloaded) -> String {
    let mut text = String::new();
    for key in &reloaded.applied {
        text.push_str(&format!("{key}: applied\n"));
    }
    for key in &reloaded.needs_restart {
        text.push_str(&format!("{key}: changed; takes effect when the node is restarted\n"));
    }
    for file in &reloaded.stale_files {
        text.push_str(&format!("{file}\n"));
    }

    if text.is_empty() {
        text.push_str("nothing has changed; users and certificates are read again by themselves\n");
    }
    text
}
