//! Tells the program about login attempts, for its record of recent activity and for programs that ban addresses.

use std::sync::OnceLock;

use crate::{LoginContext, LoginOutcome};

static OBSERVER: OnceLock<fn(LoginAttempt<'_>)> = OnceLock::new();
static FAILURE_OBSERVER: OnceLock<FailureObserver> = OnceLock::new();

type FailureObserver = Box<dyn Fn(&str, &LoginContext) + Send + Sync>;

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

/// Like [`observe`], for each wrong password or unknown name. The name is as the client sent it.
pub fn observe_failures(observer: impl Fn(&str, &LoginContext) + Send + Sync + 'static) {
    FAILURE_OBSERVER.get_or_init(|| Box::new(observer));
}

pub fn report_refusal(user: &str, facts: &LoginContext, why: &str) {
    report(LoginAttempt { user, facts, refusal: Some(why) });
}

pub(crate) fn report_outcome(user: &str, facts: &LoginContext, outcome: &LoginOutcome) {
    if let (LoginOutcome::BadCredentials, Some(observer)) = (outcome, FAILURE_OBSERVER.get()) {
        observer(user, facts);
    }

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
