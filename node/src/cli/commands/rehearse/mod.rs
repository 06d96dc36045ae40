//! `roost rehearse` finds what users would notice after a switch, while Dovecot still serves them.
//!
//! Invariant: Roost only reads the stores. See [`doveadm`] for Dovecot's side.

mod compare;
mod doveadm;
mod preview;

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::server::load_config;
use crate::time;
use doveadm::Doveadm;
use preview::{Preview, Prospect};

/// How many users are compared if none is named.
const SAMPLE_USERS: usize = 20;

/// Compare what Dovecot serves with what Roost would, before a switch
///
/// Run it as root, with --config naming the imported configuration. For each user it compares the home, the folders
/// with their UIDVALIDITY and number of messages, the subscriptions, the quota limits and the active Sieve script.
/// It needs no running node and changes no store. Without USER or -A, it takes the first 20 users. Exits with 1 if
/// a user would notice a difference.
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
    let config = load_config(&globals.config_file());
    let config = config.map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    let preview = Preview::open(config)?;
    let doveadm = Doveadm::new(&args.doveadm, &args.file)?;

    let mut reports = Vec::new();
    for user in select_users(args, &preview, &doveadm)? {
        let mut report = rehearse(&user, &preview, &doveadm)?;
        // Mail may have arrived between the two looks.
        if !report.differences.is_empty() {
            report = rehearse(&user, &preview, &doveadm)?;
        }

        for difference in report.differences.iter().filter(|_| !globals.json) {
            print_line(format!("{user}: {difference}").replace(char::is_control, " "));
        }
        reports.push(report);
    }

    for warning in doveadm.warnings() {
        eprint_line(format_args!("warning: {warning}"));
    }
    let affected = reports.iter().filter(|report| !report.differences.is_empty()).count();
    let compared = reports.iter().filter(|report| !report.moved).count();
    if globals.json {
        let value = serde_json::json!({ "compared": compared, "affected": affected, "users": reports });
        print_line(format_args!("{value:#}"));
    } else {
        print_line(format_args!("{affected} of {compared} users would notice a difference"));
    }

    if compared == 0 {
        return Err(AdminError::new(
            ErrorKind::NoUser,
            "nobody was compared, because Roost serves these users already",
        ));
    }
    Ok(if affected == 0 { Exit::Ok } else { Exit::Error(ErrorKind::CheckFailed) })
}

fn select_users(
    args: &RehearseArgs,
    preview: &Preview,
    doveadm: &Doveadm,
) -> Result<Vec<String>, AdminError> {
    if !args.users.is_empty() {
        return Ok(args.users.clone());
    }

    let mut users = doveadm.users()?;
    let known: BTreeSet<String> = users.iter().map(|user| preview.canonical(user)).collect();
    users.extend(preview.users().into_iter().filter(|user| !known.contains(user)));
    if !args.all {
        users.truncate(SAMPLE_USERS);
    }

    if users.is_empty() {
        return Err(AdminError::usage("neither server can list the users: name some"));
    }
    Ok(users)
}

fn rehearse(user: &str, preview: &Preview, doveadm: &Doveadm) -> Result<UserReport, AdminError> {
    let report = |differences| UserReport { user: user.to_owned(), differences, moved: false };
    let prospect = preview.prospect(user);
    if matches!(prospect, Ok(Prospect::Moved)) {
        return Ok(UserReport { moved: true, ..report(Vec::new()) });
    }

    let began = time::unix_s();
    Ok(report(match (doveadm.account(user)?, prospect) {
        (None, Ok(Prospect::UnknownUser)) => return Err(AdminError::no_user(user)),
        (None, _) => vec!["Dovecot does not know this user, and Roost would".to_owned()],
        (Some(_), Ok(Prospect::UnknownUser | Prospect::Moved)) => {
            vec!["Roost does not know this user, so logins fail and mail bounces".to_owned()]
        }
        (Some(_), Err(why)) => vec![format!("the account would not open: {why}")],
        (Some(now), Ok(Prospect::Served(then))) => compare::differences(&now, &then, preview, began),
    }))
}
