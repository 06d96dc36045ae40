//! Applies the rules of other services to the calls that do their work. It runs where the client's credentials are.

use auth::LoginContext;
use auth::authenticator::standing::Proof;
use jmap::push::{CredentialKind, PushCredential};
use jmap::request::SUBMIT;
use jmap::{Call, CallOutcome, ErrorKind};

use super::login::Caller;
use super::owner::unavailable;
use crate::frontend::submission;
use crate::services::admission::{Occasion, is_allowed};

pub(super) enum Guarded {
    Passed(Call),
    Answered(CallOutcome),
}

impl Caller {
    pub(super) async fn guard(&self, mut call: Call) -> jmap::Result<Guarded> {
        match call.kind() {
            _ if call.name == SUBMIT && !self.may_use(submission::PROTOCOL).await? => {
                return jmap::refuse_submissions(call.arguments).map(Guarded::Answered);
            }
            "SieveScript" if !self.may_use("managesieve").await? => {
                return Err(ErrorKind::Forbidden.because("this user may not manage Sieve scripts"));
            }
            "PushSubscription" => call.credential = self.push_credential().await?,
            _ => {}
        }
        Ok(Guarded::Passed(call))
    }

    async fn may_use(&self, service: &'static str) -> jmap::Result<bool> {
        let occasion = Occasion::OtherService(&self.record, &self.proof);
        let answer =
            self.connection.service.services.may_use(occasion, &LoginContext { service, ..self.facts }).await;
        is_allowed(answer).map_err(unavailable)
    }

    /// `None` if push is off.
    async fn push_credential(&self) -> jmap::Result<Option<PushCredential>> {
        let Some(pusher) = &self.connection.service.pusher else { return Ok(None) };
        let (login, kind) = match (&self.proof, self.record.app_password) {
            (Proof::Token { .. }, _) => (self.record.user.as_str(), CredentialKind::Token),
            (Proof::Password { user, .. }, Some(id)) => (user.as_str(), CredentialKind::AppPassword(id)),
            (Proof::Password { user, .. }, None) => (user.as_str(), CredentialKind::Password),
        };
        let mark = pusher.mark(login, kind).await.map_err(unavailable)?;

        // A remembered login with the former password must not get the mark of the new one.
        if !self.may_use(self.facts.service).await? {
            return Err(ErrorKind::Forbidden.because("the credentials are no longer valid"));
        }
        Ok(Some(PushCredential {
            login: login.to_owned(),
            kind,
            mark,
            client: Some(pusher.client_of(&self.facts)),
        }))
    }
}
