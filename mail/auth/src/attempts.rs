//! Tells the program about login attempts, for its record of recent activity and for programs that ban addresses.

use std::sync::OnceLock;

use crate::{LoginContext, LoginOutcome};

static OBSERVER: OnceLock<fn(LoginAttempt<'_>)> = OnceLock::new();
static PASSWORD_OBSERVER: OnceLock<PasswordObserver> = OnceLock::new();

type PasswordObserver = Box<dyn Fn(&str, &LoginContext, Password) + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Password {
    Right,
    /// Or the name is unknown.
    Wrong,
}

/// What became of a login. It has no password.
pub struct LoginAttempt<'a> {
    /// As the client sent it, unless the user was found.
    pub user: &'a str,
    pub facts: &'a LoginContext,
    /// Why the login was refused, in words for a help desk.
    pub refusal: Option<&'a str>,
    /// The label of the app password that the client gave.
    pub app_password: Option<&'a str>,
}

/// What the check of a login has found out besides its outcome. The client must not learn it.
#[derive(Clone, Default)]
pub(crate) struct LoginDetails {
    /// Why the right credentials would have been refused too.
    pub(crate) obstacle: Option<String>,
    pub(crate) app_password: Option<String>,
}

/// Only the first call in a process has an effect.
pub fn observe(observer: fn(LoginAttempt<'_>)) {
    OBSERVER.get_or_init(|| observer);
}

/// Like [`observe`], for each password that was checked. The name is as the client sent it.
pub fn observe_passwords(observer: impl Fn(&str, &LoginContext, Password) + Send + Sync + 'static) {
    PASSWORD_OBSERVER.get_or_init(|| Box::new(observer));
}

/// For an edge, which has another node check the password. Only the edge's host can ban the client.
pub fn report_relayed(user: &str, facts: &LoginContext, password: Password) {
    if password == Password::Wrong {
        crate::authenticator::log(&LoginOutcome::BadCredentials, user, facts);
    }
    report_password(user, facts, password);
}

fn report_password(user: &str, facts: &LoginContext, password: Password) {
    if let Some(observer) = PASSWORD_OBSERVER.get() {
        observer(user, facts, password);
    }
}

pub fn report_refusal(user: &str, facts: &LoginContext, why: &str) {
    report(LoginAttempt { user, facts, refusal: Some(why), app_password: None });
}

pub(crate) fn report_outcome(
    user: &str,
    facts: &LoginContext,
    outcome: &LoginOutcome,
    details: &LoginDetails,
) {
    let app_password = details.app_password.as_deref();
    let why = match outcome {
        LoginOutcome::Ok(record) => {
            report_password(user, facts, Password::Right);
            return report(LoginAttempt { user: record.user.as_str(), facts, refusal: None, app_password });
        }
        LoginOutcome::BadCredentials => {
            report_password(user, facts, Password::Wrong);
            details.obstacle.as_deref().unwrap_or("wrong password, or no such user")
        }
        LoginOutcome::Disabled => "the user database does not allow this login",
        LoginOutcome::PlaintextForbidden => "the client sent the password without TLS",
        // The reason is the operator's business, and is in the log.
        LoginOutcome::TemporaryFailure(_) => "the password could not be checked just then",
    };
    report(LoginAttempt { user, facts, refusal: Some(why), app_password });
}

fn report(attempt: LoginAttempt<'_>) {
    if let Some(observer) = OBSERVER.get() {
        observer(attempt);
    }
}
