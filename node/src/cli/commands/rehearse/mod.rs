//! `roost rehearse` finds what users would notice after a switch, while Dovecot still serves them.
//!
//! Invariant: no store changes. Dovecot's queries and Roost's node run on overlays.

mod compare;
mod dovecot;
mod node;
pub(crate) mod overlay;
mod stage;
mod view;

use std::path::PathBuf;

use clap::Args;
use nfs_compat::{DiskFs, Fs as _};
use serde::Serialize;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::server::load_config;
use crate::server::rehearsal::Scratch;
use dovecot::Dovecot;
use stage::{Stage, Verdict};

/// How many users are compared if none is named.
const SAMPLE_USERS: usize = 20;
/// The most users of one node.
const BATCH_USERS: usize = 20;

/// Compare what Dovecot serves with what Roost would, before a switch
///
/// Run it as root, with --config naming the imported configuration. It starts a node on overlays, so no store changes.
/// For each user it asks the passdbs, opens the account and delivers a message. It compares the folders with their
/// UIDVALIDITY and number of messages, the subscriptions, the quota limits and the active Sieve script. Without USER
/// or -A, it takes the first 20 users. Exits with 1 if a user would notice a difference.
#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// The configuration of the running Dovecot
    #[arg(value_name = "DOVECOT_CONF")]
    file: PathBuf,
    #[arg(value_name = "USER")]
    users: Vec<String>,
    /// Compare all users that either server can list
    #[arg(short = 'A', long, conflicts_with = "users")]
    all: bool,
    /// Dovecot's own doveadm
    #[arg(long, value_name = "PROGRAM", default_value = "doveadm")]
    doveadm: PathBuf,
}

#[derive(Serialize)]
struct UserReport {
    user: String,
    /// What the user would notice.
    differences: Vec<String>,
    /// True if Roost serves the user already, so that nothing was compared.
    moved: bool,
}

pub(crate) fn run(args: &RehearseArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let config_file = globals.config_file();
    let config =
        load_config(&config_file).map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;

    let directory = tempfile::Builder::new().prefix("rehearsal-").tempdir()?;
    let scratch = Scratch(directory.path().canonicalize()?);
    DiskFs::new().create_dir(&scratch.memory()).map_err(std::io::Error::other)?;
    // The node's user needs to reach its own directories in there.
    crate::server::sockets::set_mode(scratch.path(), 0o711).map_err(std::io::Error::other)?;

    let dovecot = Dovecot::new(&args.doveadm, &args.file, scratch.clone())?;
    let mut stage = Stage::new(config, &config_file, dovecot, scratch)?;
    let mut reports = Vec::new();
    for batch in select_users(args, &mut stage)?.chunks(BATCH_USERS) {
        let batch = if args.users.is_empty() { &stage.without_unused(batch)? } else { batch };
        for (user, verdict) in batch.iter().zip(rehearse(&mut stage, batch)?) {
            let Some(report) = report_of(user, verdict, args, &mut stage)? else { continue };
            for difference in report.differences.iter().filter(|_| !globals.json) {
                print_line(format!("{user}: {difference}").replace(char::is_control, " "));
            }
            reports.push(report);
        }
    }

    for warning in &stage.warnings {
        eprint_line(format!("warning: {warning}").replace(char::is_control, " "));
    }
    summarize(&reports, globals)
}

fn select_users(args: &RehearseArgs, stage: &mut Stage) -> Result<Vec<String>, AdminError> {
    if !args.users.is_empty() {
        return Ok(args.users.clone());
    }

    let (mut users, is_complete) = stage.dovecot.users()?;
    if !is_complete {
        stage.warnings.insert("Dovecot cannot list all its users".to_owned());
    }
    if args.all || users.len() < SAMPLE_USERS {
        users.extend(stage.further_users(&users)?);
    }
    if !args.all {
        users.truncate(SAMPLE_USERS);
    }

    if users.is_empty() {
        return Err(AdminError::usage("neither server can list the users: name some"));
    }
    Ok(users)
}

/// A user who seems to differ gets a second look, because a file can move while an overlay reads its directory.
fn rehearse(stage: &mut Stage, users: &[String]) -> Result<Vec<Verdict>, AdminError> {
    let differs = |verdict: &Verdict| matches!(verdict, Verdict::Compared(lines) if !lines.is_empty());
    let mut verdicts = stage.rehearse(users)?;
    let doubtful = users.iter().zip(&verdicts).filter(|(_, verdict)| differs(verdict));
    let doubtful: Vec<String> = doubtful.map(|(user, _)| user.clone()).collect();

    if !doubtful.is_empty() {
        for (first, second) in
            verdicts.iter_mut().filter(|verdict| differs(verdict)).zip(stage.rehearse(&doubtful)?)
        {
            *first = second;
        }
    }
    Ok(verdicts)
}

/// `None` for a name that is passed over.
fn report_of(
    user: &str,
    verdict: Verdict,
    args: &RehearseArgs,
    stage: &mut Stage,
) -> Result<Option<UserReport>, AdminError> {
    let is_named = !args.users.is_empty();
    let report = |differences, moved| Some(UserReport { user: user.to_owned(), differences, moved });
    Ok(match verdict {
        Verdict::Compared(differences) => report(differences, false),
        Verdict::Moved => report(Vec::new(), true),
        Verdict::Unknown if is_named => return Err(AdminError::no_user(user)),
        Verdict::Unknown => {
            stage.warnings.insert(format!("{user} is listed, but neither server has such a user"));
            None
        }
    })
}

fn summarize(reports: &[UserReport], globals: &Globals) -> Result<Exit, AdminError> {
    let affected = reports.iter().filter(|report| !report.differences.is_empty()).count();
    let compared = reports.iter().filter(|report| !report.moved).count();
    if globals.json {
        let value = serde_json::json!({ "compared": compared, "affected": affected, "users": reports });
        print_line(format_args!("{value:#}"));
    } else {
        print_line(format_args!("{affected} of {compared} users would notice a difference"));
    }

    if compared == 0 {
        let why = if reports.is_empty() {
            "no listed user has mail: name some"
        } else {
            "Roost serves these users already"
        };
        return Err(AdminError::new(ErrorKind::NoUser, format!("nobody was compared, because {why}")));
    }
    Ok(if affected == 0 { Exit::Ok } else { Exit::Error(ErrorKind::CheckFailed) })
}
