//! The ACL groups and quota rules that post-login programs have given to users.
//!
//! They travel with a session to the owner of its account, and apply on a node while the user has a session there. The
//! latest login decides.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::passdb::UserFields;
use auth::{LoginContext, UserRecord};
use parking_lot::Mutex;
use rpc::relay::{Login, RelayOpen};
use session::LoginFailed;

use crate::accounts::homes::Homes;
use crate::cluster::sessions::SessionTable;
use crate::integrations::post_login::{LoginDecision, LoginPrograms};
use crate::time;

/// Covers the time until a session is registered, and that for which JMAP remembers a login.
const GRACE: Duration = Duration::from_secs(60);
const PROTOCOLS: [&str; 4] = ["imap", "pop3", "managesieve", "jmap"];

pub struct LoginFields {
    programs: LoginPrograms,
    homes: Homes,
    sessions: Arc<SessionTable>,
    table: Mutex<FieldTable>,
}

#[derive(Default)]
struct FieldTable {
    users: HashMap<String, (Instant, UserFields)>,
    /// The size at which expired entries are removed.
    sweep_at: usize,
}

impl LoginFields {
    pub fn new(programs: LoginPrograms, homes: Homes, sessions: Arc<SessionTable>) -> Self {
        Self { programs, homes, sessions, table: Mutex::default() }
    }

    /// Runs the post-login programs. Returns the fields that they set, unless none is for this service.
    pub(super) async fn run_programs(
        &self,
        record: &UserRecord,
        facts: &LoginContext,
    ) -> Result<Option<UserFields>, LoginFailed> {
        let programs = &self.programs;
        if programs.is_empty() {
            return Ok(None);
        }

        let user = record.user.as_str();
        let decision = async { programs.run(record, &self.homes.home(record)?, facts).await };
        match decision.await {
            Ok(LoginDecision::Skipped) => Ok(None),
            Ok(LoginDecision::Accepted(fields)) => Ok(Some(fields)),
            Ok(LoginDecision::Refused(reason)) => {
                tracing::info!(user, reason, "the user may not log in");
                auth::attempts::report_refusal(user, facts, &reason);
                Err(LoginFailed::Credentials)
            }
            Err(error) => {
                tracing::warn!(user, "a post-login program failed: {error:#}");
                Err(LoginFailed::Unavailable(format!("{error:#}")))
            }
        }
    }

    pub(crate) fn of(&self, user: &str) -> Option<UserFields> {
        if self.programs.is_empty() {
            return None;
        }
        let (stored, fields) = self.table.lock().users.get(user).cloned()?;
        self.is_current(user, stored).then_some(fields)
    }

    pub(crate) fn added_to<'a>(&self, record: &'a UserRecord) -> Cow<'a, UserRecord> {
        let mut record = Cow::Borrowed(record);
        if let Some(fields) = self.of(record.user.as_str()) {
            record.to_mut().extra.extend(fields);
        }
        record
    }

    /// Takes the fields that come with another node's session. One that moves here may be older than those here.
    pub(crate) fn take_from(&self, open: &RelayOpen) {
        let is_outdated = matches!(open.login, Login::Resumed { .. }) && self.of(&open.user).is_some();
        if let Some(fields) = open.login_fields.clone().filter(|_| !is_outdated) {
            self.store(&open.user, fields);
        }
    }

    pub(super) fn store(&self, user: &str, fields: UserFields) {
        let mut table = self.table.lock();
        if table.users.len() >= table.sweep_at {
            table.users.retain(|user, (stored, _)| self.is_current(user, *stored));
            table.sweep_at = 2 * table.users.len() + 1;
        }
        table.users.insert(user.to_owned(), (time::now(), fields));
    }

    fn is_current(&self, user: &str, stored: Instant) -> bool {
        time::now() < stored + GRACE
            || PROTOCOLS.into_iter().any(|name| self.sessions.count_of(user, name) > 0)
    }
}
