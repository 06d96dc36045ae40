//! `roost config apply` and `roost config rollback` change the settings of all sites.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::client::{self, CommandInput};
use crate::cli::exit::{Exit, eprint_line};
use crate::cli::output::Context;
use crate::cli::{Globals, prompt};
use crate::context::settings::set_keys;
use crate::roster::Roster;
use crate::server::load_config;
use crate::server::reconfigure::all_sites::{self, AppliedAtAllSites, IfLeftOut};
use crate::server::reconfigure::apply_settings::{self, CheckSettings, SettingsApplied, TakeSettings, Terms};
use crate::settings::node_file::NodeFile;
use crate::settings::scripts::{self, NamedScript, Script, Scripts};
use crate::settings::{SiteSettings, keys};
use crate::volume::io_pool::{IoClass, Whose};

/// Give all nodes the settings in a file, with the scripts that they name
///
/// Shows the difference, and has every running node check the settings. If one refuses, the command exits with 78 and
/// nothing changes. A node that is down takes them before it serves. Start from `roost config export`.
///
/// The peer sites get the shared keys. If one does not answer, the others change, and the command exits with 75.
#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// The site's settings, as TOML
    #[arg(value_name = "FILE", required_unless_present_any = ["settings", "check", "take"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,

    /// The file and its scripts, as the client has read them.
    #[arg(long, hide = true, conflicts_with_all = ["file", "check", "take"])]
    settings: Option<String>,
    /// These two are set by the node that has the command, for each node of the site.
    #[arg(long, hide = true, conflicts_with_all = ["file", "take"])]
    check: Option<String>,
    #[arg(long, hide = true, conflicts_with = "file")]
    take: bool,
}

/// Apply an earlier version of the site's settings again
///
/// It is checked as by `roost config apply`, and becomes a new version.
#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// A version from `roost config history` [default: the one before the present]
    #[arg(value_name = "VERSION")]
    to: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Args)]
struct Consent {
    /// Only show the difference, and have the nodes check it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for a confirmation
    #[arg(long)]
    yes: bool,
    /// Leave the peer sites as they are
    #[arg(long)]
    this_site: bool,
    /// Change nothing unless all sites take the settings
    #[arg(long, conflicts_with = "this_site")]
    all_sites: bool,
    #[arg(long, hide = true)]
    based_on: Option<u64>,
}

impl ApplyArgs {
    pub(super) fn is_share(&self) -> bool {
        self.check.is_some() || self.take
    }
}

#[derive(Deserialize)]
struct Exported {
    version: u64,
}

impl Consent {
    fn terms(&self) -> Terms {
        Terms { based_on: self.based_on, dry_run: self.dry_run }
    }

    /// Sends a command. Without `--yes`, the operator first sees its dry run.
    fn send(&self, command: &[&str], globals: &Globals) -> Result<Exit, AdminError> {
        let socket = client::socket(globals)?;
        let send = |options: &[&str]| {
            let json = globals.json.then_some(&"--json");
            let sites = self.this_site.then_some(&"--this-site").or(self.all_sites.then_some(&"--all-sites"));
            let words =
                json.into_iter().chain(command).chain(sites).chain(options).map(|word| (*word).to_owned());
            client::send(&socket, words.collect(), CommandInput::Empty, &mut std::io::stdout())
        };

        if self.dry_run || self.yes {
            return send(&[if self.dry_run { "--dry-run" } else { "--yes" }]);
        }
        if globals.json {
            return Err(AdminError::usage("with --json, add --yes or --dry-run"));
        }

        let Exported { version } =
            client::ask(&socket, ["--json", "config", "export"].map(str::to_owned).into())?;
        let based_on = format!("--based-on={version}");
        let shown = send(&["--dry-run", &based_on])?;
        if shown != Exit::Ok {
            return Ok(shown);
        }
        prompt::confirm("Apply this to all nodes?")?;
        send(&["--yes", &based_on])
    }
}

pub(crate) fn send(args: &ApplyArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let file = args.file.as_ref().ok_or_else(|| AdminError::usage("name the file with the settings"))?;
    let settings = read(file, globals).map_err(|errors| {
        AdminError::new(ErrorKind::Config, format!("{}\nnothing has changed", errors.join("\n")))
    })?;
    let settings = format!("--settings={}", json!(settings));
    args.consent.send(&["config", "apply", &settings], globals)
}

pub(crate) fn send_rollback(args: &RollbackArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let version = args.to.map(|version| version.to_string());
    let command: Vec<&str> = ["config", "rollback"].into_iter().chain(version.as_deref()).collect();
    args.consent.send(&command, globals)
}

fn read(path: &Path, globals: &Globals) -> Result<SiteSettings, Vec<String>> {
    let file = NodeFile::read(path)?;
    let node = NodeFile::read(&globals.config_file()).ok();

    // A node's whole file can be applied, because its own keys then stay as they are.
    let own = node.as_ref().map(|node| keys::leaves(&node.table)).unwrap_or_default();
    let given = keys::leaves(&file.table);
    let table = keys::select(&file.table, |key| !keys::is_own(key) || own.get(key) != given.get(key));
    if keys::leaves(&table).len() < given.len() {
        eprint_line("roost: this node's own keys are left out");
    }

    let mut scripts = Scripts::new();
    for NamedScript { key, name } in scripts::named_in(&table) {
        let directories = [Some(&file), node.as_ref()].into_iter().flatten().map(NodeFile::directory);
        let mut found = directories.map(|directory| Script::read(&directory.join(&name)));
        if let Some(script) =
            found.find(|script| !script.as_ref().is_err_and(nfs_compat::Error::is_not_found))
        {
            scripts.insert(name, script.map_err(|error| vec![format!("{key}: {error}")])?);
        }
    }

    let settings = SiteSettings { toml: table.to_string(), scripts };
    settings.validate()?;
    Ok(settings)
}

pub(super) async fn run(context: &Context, args: ApplyArgs) -> Result<Exit, AdminError> {
    if let Some(check) = args.check {
        return context.on_site(CheckSettings { check }, |_| String::new()).await;
    }
    if args.take {
        return context.on_site(TakeSettings, |_| String::new()).await;
    }

    let settings =
        args.settings.ok_or_else(|| AdminError::usage("this command does not run inside a node"))?;
    let settings = apply_settings::decode(&settings)?;
    let outcome = apply(context, settings, args.consent.terms(), &args.consent).await?;
    if !args.consent.dry_run {
        forget_former_keys(context).await?;
    }
    outcome.report(context).await
}

struct Outcome {
    text: String,
    reply: serde_json::Value,
    exit: Exit,
}

impl Outcome {
    async fn report(self, context: &Context) -> Result<Exit, AdminError> {
        Ok(context.respond(self.text, self.reply).await?.and(self.exit))
    }
}

async fn apply(
    context: &Context,
    settings: SiteSettings,
    terms: Terms,
    consent: &Consent,
) -> Result<Outcome, AdminError> {
    if !context.covers_peers((consent.this_site || consent.all_sites).then_some(consent.all_sites)) {
        let applied = apply_settings::apply(context, settings, terms).await?;
        return Ok(Outcome { text: text(&applied, consent), reply: json!(applied), exit: Exit::Ok });
    }

    let if_left_out = if consent.all_sites { IfLeftOut::ChangeNothing } else { IfLeftOut::ChangeOthers };
    let applied = all_sites::apply(context, settings, terms, if_left_out).await?;
    Ok(Outcome {
        text: all_sites_text(&applied, &context.running.config.cluster.site, consent),
        reply: json!(applied),
        // A dry run must lead to the question.
        exit: if terms.dry_run { Exit::Ok } else { Exit::of_answers(&applied.unreachable_sites) },
    })
}

/// The operator has decided which of the keys that a reset has lost the site gets back.
async fn forget_former_keys(context: &Context) -> Result<(), AdminError> {
    let running = &context.running;
    let Some(roster) = running.roster.current().filter(|roster| !roster.former_keys.is_empty()) else {
        return Ok(());
    };

    let file = running.config_file.clone();
    let load = move || load_config(&file).map(|config| set_keys(&config)).unwrap_or_default();
    let present = running.services.threads.run(Whose::Node, IoClass::Command, load).await?;
    let lacking: Vec<&str> = roster.former_keys.difference(&present).map(String::as_str).collect();
    if !lacking.is_empty() {
        context.warn(format!("warning: before its reset, this site also had {}", lacking.join(", "))).await?;
    }

    let forget = |roster: &mut Roster| {
        roster.former_keys.clear();
        Ok(())
    };
    Ok(running.change_roster(forget).await?)
}

pub(super) async fn run_rollback(context: &Context, args: &RollbackArgs) -> Result<Exit, AdminError> {
    let (settings, present) = apply_settings::earlier(context, args.to).await?;
    let terms = Terms { based_on: args.consent.based_on.or(Some(present)), ..args.consent.terms() };
    apply(context, settings, terms, &args.consent).await?.report(context).await
}

fn all_sites_text(applied: &AppliedAtAllSites, own_site: &str, consent: &Consent) -> String {
    let mut text = format!("== site {own_site}\n{}", site_text(&applied.own, consent));
    for peer in &applied.sites {
        text += &format!("== site {}\n{}", peer.site, site_text(&peer.applied, consent));
    }
    if !applied.only_here.is_empty() {
        text +=
            &format!("These belong to one site, and change only here: {}\n", applied.only_here.join(", "));
    }
    text + dry_run_text(consent)
}

fn text(applied: &SettingsApplied, consent: &Consent) -> String {
    site_text(applied, consent) + dry_run_text(consent)
}

/// A dry run with `--based-on` is followed by a question.
fn dry_run_text(consent: &Consent) -> &'static str {
    if consent.dry_run && consent.based_on.is_none() {
        "This was a dry run: nothing has changed.\n"
    } else {
        ""
    }
}

fn site_text(applied: &SettingsApplied, consent: &Consent) -> String {
    let is_answer = consent.based_on.is_some() && !applied.dry_run;
    let mut text = if is_answer { String::new() } else { plan_text(applied) };

    if !applied.dry_run {
        text += &format!("The site has version {} of its settings.\n", applied.version);
        if applied.nodes.iter().any(|node| !node.needs_restart.is_empty()) {
            text += "Run `roost cluster restart` for the keys that need it.\n";
        }
    }
    text
}

fn plan_text(applied: &SettingsApplied) -> String {
    let mut text = String::new();
    for change in &applied.changes {
        text += &format!("{}\n", change.name);
        text.extend(change.removed.iter().map(|line| format!("  - {line}\n")));
        text.extend(change.added.iter().map(|line| format!("  + {line}\n")));
    }
    if applied.changes.is_empty() {
        text += "There is no difference.\n";
    }

    for node in &applied.nodes {
        text += &format!("node {}: ok", node.node);
        for (when, keys) in [("at once", &node.applied), ("after a restart", &node.needs_restart)] {
            if !keys.is_empty() {
                text += &format!("; {when}: {}", keys.join(", "));
            }
        }
        text += "\n";
    }
    text.extend(
        applied
            .down
            .iter()
            .map(|node| format!("node {node}: down; it takes the settings before it serves\n")),
    );
    text
}
