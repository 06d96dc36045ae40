//! `roost pw` hashes a password for the user database.

use auth::{Scheme, scheme};
use clap::Args;
use serde_json::json;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::{Exit, print_line};
use crate::cli::prompt;

/// Hash a password, for a user database: {SCHEME}hash
#[derive(Debug, Args)]
pub(crate) struct PwArgs {
    /// Hash scheme; `-s list` lists the available ones
    #[arg(short = 's', long, value_name = "SCHEME", default_value = "ARGON2ID")]
    pub(crate) scheme: String,
    /// Password to hash; if omitted, prompt for it or read it from standard input
    #[arg(short = 'p', long, value_name = "PASSWORD")]
    pub(crate) password: Option<String>,
    /// Instead, test the password against this hash; exit with 1 if it does not match
    #[arg(short = 't', long, value_name = "HASH")]
    pub(crate) test: Option<String>,
}

pub(crate) fn run(args: &PwArgs, json: bool) -> Result<Exit, AdminError> {
    if let Some(hash) = &args.test {
        let password = args.password.clone().map_or_else(|| prompt::password("Password: "), Ok)?;
        if !scheme::verify(&password, hash, Scheme::Crypt)
            .map_err(|error| AdminError::new(ErrorKind::CheckFailed, error.to_string()))?
        {
            return Err(AdminError::new(ErrorKind::CheckFailed, "Password mismatch"));
        }
        print_line(if json { json!({ "verified": true }).to_string() } else { format!("{hash} (verified)") });
        return Ok(Exit::Ok);
    }

    let names = || Scheme::all().map(Scheme::name).collect::<Vec<_>>();
    if args.scheme.eq_ignore_ascii_case("list") {
        if json {
            print_line(format_args!("{:#}", json!(names())));
        } else {
            print_line(format_args!("{}", names().join(" ")));
        }
        return Ok(Exit::Ok);
    }

    let name = args.scheme.trim_matches(['{', '}']);
    if scheme::check_name(name).is_err() {
        let advice = format!("unknown scheme {}; expected one of {}", args.scheme, names().join(", "));
        return Err(AdminError::usage(advice));
    }
    let password = match &args.password {
        Some(password) => password.clone(),
        None => ask_twice()?,
    };

    let hash = scheme::hash_as(name, &password).map_err(|error| AdminError::usage(error.to_string()))?;
    if json {
        print_line(format_args!("{:#}", json!({ "hash": hash })));
    } else {
        print_line(hash);
    }
    Ok(Exit::Ok)
}

/// Reads the password. On a terminal it prompts twice, because typos are invisible.
fn ask_twice() -> Result<String, AdminError> {
    use std::io::IsTerminal as _;
    let password = prompt::password("Password: ")?;
    if std::io::stdin().is_terminal() && prompt::password("Retype password: ")? != password {
        return Err(AdminError::usage("the passwords do not match"));
    }
    Ok(password)
}
