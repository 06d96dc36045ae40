//! Runs Dovecot's post-login scripts, which get a user's fields as variables and end with `exec "$@"`.
//!
//! Invariants:
//! - A script that does not execute its arguments has refused the login.
//! - A script cannot move a user's mail, because deliveries would not follow.

use std::collections::BTreeMap;
use std::path::Path;

use auth::passdb::{UserFields, decode_text};
use auth::{LoginContext, UserRecord};
use config::{LoginService, PostLogin};
use userdb::dict::DictUser;

use super::programs::{LOGIN_ACCEPTED, Program, ProgramEnd, Programs, is_plain_variable};

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Names the variables that are fields of the user.
const KEYS: &str = "USERDB_KEYS";
const FIXED: [&str; 3] = ["USER", "HOME", "MAIL"];

type Environment = BTreeMap<String, String>;

pub struct LoginPrograms(Vec<(PostLogin, Programs)>);

pub enum LoginDecision {
    /// No program is configured for this service.
    Skipped,
    /// With the fields that the programs have changed.
    Accepted(UserFields),
    Refused(String),
}

impl LoginPrograms {
    pub fn new(entries: &[PostLogin], config_file: &Path) -> Self {
        let start =
            |entry: &PostLogin| (entry.clone(), Programs::new(config_file, entry.timeout, OUTPUT_BYTES_MAX));
        Self(entries.iter().map(start).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub async fn run(
        &self,
        record: &UserRecord,
        home: &Path,
        facts: &LoginContext,
    ) -> anyhow::Result<LoginDecision> {
        let user = DictUser { name: record.user.to_string(), home: home.to_owned(), identity: None };
        let first = environment_of(record, home, facts);
        let mut latest = None;

        for (entry, programs) in self.0.iter().filter(|(entry, _)| is_for(entry, facts.service)) {
            let path = entry.command.first().map_or("", String::as_str);
            let mut environment = latest.unwrap_or_else(|| first.clone());
            environment.retain(|name, value| is_plain_variable(name) && !value.contains('\0'));

            let program = Program::PostLogin { words: entry.command.clone(), environment };
            let finished = programs.run_to_end(program, &user, b"").await;
            let finished = finished.map_err(|error| error.context(format!("cannot run {path}")))?;
            anyhow::ensure!(
                finished.end != ProgramEnd::TimedOut,
                "{path} was killed after {:?}",
                entry.timeout
            );

            let Some(printed) = finished.output.strip_suffix(LOGIN_ACCEPTED) else {
                return Ok(LoginDecision::Refused(format!("{path} did not execute its arguments")));
            };
            latest = Some(parse_environment(printed));
        }
        Ok(latest.map_or(LoginDecision::Skipped, |last| decide(&first, &last)))
    }
}

fn is_for(entry: &PostLogin, service: &str) -> bool {
    entry.services.iter().any(|listed| match listed {
        LoginService::Sieve => service == "managesieve",
        LoginService::Submission => service == "smtp",
        LoginService::Imap | LoginService::Pop3 | LoginService::Jmap => service == listed.name(),
    })
}

fn environment_of(record: &UserRecord, home: &Path, facts: &LoginContext) -> Environment {
    let variable = |name: &String| name.trim_start_matches("userdb_").to_ascii_uppercase();
    let mut all: Environment =
        record.extra.iter().map(|(name, value)| (variable(name), value.clone())).collect();
    all.extend(record.mail.clone().map(|location| ("MAIL".to_owned(), location)));
    all.insert("HOME".to_owned(), home.display().to_string());
    all.remove("USER");

    all.insert(KEYS.to_owned(), all.keys().map(|name| format!("{name} ")).collect());
    all.insert("USER".to_owned(), record.user.to_string());
    all.insert("IP".to_owned(), facts.remote.to_string());
    all.extend(facts.local.map(|address| ("LOCAL_IP".to_owned(), address.to_string())));
    all
}

fn parse_environment(output: &[u8]) -> Environment {
    // What the script has printed itself comes before the first variable.
    let first_end = output.iter().position(|octet| *octet == 0).unwrap_or(output.len());
    let start = output[..first_end].iter().rposition(|octet| *octet == b'\n').map_or(0, |at| at + 1);

    let pair =
        |text: &[u8]| decode_text(text).split_once('=').map(|(name, value)| (name.into(), value.into()));
    output[start..].split(|octet| *octet == 0).filter_map(pair).collect()
}

fn decide(first: &Environment, last: &Environment) -> LoginDecision {
    let has_changed = |name: &str| last.get(name).is_some_and(|value| first.get(name) != Some(value));
    if let Some(name) = FIXED.into_iter().find(|name| has_changed(name)) {
        return LoginDecision::Refused(format!(
            "a post-login program has changed {name}; set it in the userdb"
        ));
    }

    let mut fields = UserFields::new();
    let keys = last.get(KEYS).map(|keys| keys.to_ascii_uppercase()).unwrap_or_default();
    for name in keys.split_whitespace().filter(|name| has_changed(name)) {
        let field = name.to_ascii_lowercase();
        if field == "acl_groups" || (field.starts_with("quota_") && auth::passdb::is_known_field(&field)) {
            fields.extend(last.get(name).map(|value| (format!("userdb_{field}"), value.clone())));
        } else {
            tracing::warn!(field, "a post-login program has set a field that has no effect");
        }
    }
    LoginDecision::Accepted(fields)
}
