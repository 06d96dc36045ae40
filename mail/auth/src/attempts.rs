//! Tells the program about login attempts, for its record of recent activity.

use std::sync::OnceLock;

use crate::{LoginContext, LoginOutcome};

static OBSERVER: OnceLock<fn(LoginAttempt<'_>)> = OnceLock::new();

/// What became of a login. It has no password.
pub struct LoginAttempt<'a> {
    /// As the client sent it, unless the user was found.
    pub user: &'a str,
    pub facts: &'a LoginContext,
    /// Why the login was refused, in words for a help desk.
    pub refusal: Option<&'a str>,
}

/// Only the first call in a process has an effect.
pub fn observe(observer: fn(LoginAttempt<'_>)) {
    OBSERVER.get_or_init(|| observer);
}

pub fn report_refusal(user: &str, facts: &LoginContext, why: &str) {
    report(LoginAttempt { user, facts, refusal: Some(why) });
}

pub(crate) fn report_outcome(user: &str, facts: &LoginContext, outcome: &LoginOutcome) {
    let why = match outcome {
        LoginOutcome::Ok(record) => {
            return report(LoginAttempt { user: record.user.as_str(), facts, refusal: None });
        }
        LoginOutcome::BadCredentials => "wrong password, or no such user",
        LoginOutcome::Disabled => "the user database does not allow this login",
        LoginOutcome::PlaintextForbidden => "the client sent the password without TLS",
        // The reason is the operator's business, and is in the log.
        LoginOutcome::TemporaryFailure(_) => "the password could not be checked just then",
    };
    report_refusal(user, facts, why);
}

fn report(attempt: LoginAttempt<'_>) {
    if let Some(observer) = OBSERVER.get() {
        observer(attempt);
    }
}
