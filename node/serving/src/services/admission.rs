//! Says whether a user may use a service. Every way in asks here, so that no rule is left out for one of them.
//!
//! The rules are those of the passdbs, Lua's `on_login`, the standby's, and the post-login programs.

use auth::authenticator::standing::{Applicant, Proof};
use auth::{LoginContext, Unavailable, UserRecord};
use session::LoginFailed;

use super::Services;

/// Why the question is asked.
pub(crate) enum Occasion<'a> {
    /// The passdbs and `on_login` have just accepted the client for this service.
    Login(UserRecord),
    /// Likewise, for a client of an MTA, which gets no session here.
    AtMta(UserRecord),
    /// A client that has logged in to one service asks for the work of another, as when it sends by JMAP.
    OtherService(&'a UserRecord, &'a Proof),
    /// A push is due for a client that has logged in with this name, and is not connected.
    Push(&'a str),
}

impl Services {
    /// The service and the client are in `facts`. A refusal is [`LoginFailed::Credentials`].
    pub(crate) async fn may_use(
        &self,
        occasion: Occasion<'_>,
        facts: &LoginContext,
    ) -> Result<UserRecord, LoginFailed> {
        let applicant = match occasion {
            Occasion::Login(record) => return self.admit(record, facts).await,
            Occasion::AtMta(record) => {
                return self.login_fields.run_programs(&record, facts).await.map(|_| record);
            }
            Occasion::OtherService(record, proof) => Applicant::LoggedIn(record, proof),
            Occasion::Push(login) => Applicant::Absent(login),
        };

        let admitted = self.auth.admits_too(applicant, facts).await;
        let admitted = admitted.map_err(|Unavailable(why)| LoginFailed::Unavailable(why))?;
        let record = admitted.ok_or(LoginFailed::Credentials)?;
        self.login_fields.run_programs(&record, facts).await?;
        Ok(record)
    }

    /// Only a login starts a session, which a standby refuses and for which the programs' fields count.
    async fn admit(&self, mut record: UserRecord, facts: &LoginContext) -> Result<UserRecord, LoginFailed> {
        if let Some(why) = self.standby.refusal(facts.service) {
            return Err(LoginFailed::Unavailable(why.into()));
        }

        if let Some(fields) = self.login_fields.run_programs(&record, facts).await? {
            self.login_fields.store(record.user.as_str(), fields.clone());
            record.extra.extend(fields);
        }
        Ok(record)
    }
}

/// Whether an answer of [`Services::may_use`] allows the use. Fails if there is no answer now.
pub(crate) fn is_allowed(answer: Result<UserRecord, LoginFailed>) -> Result<bool, Unavailable> {
    match answer {
        Err(LoginFailed::Unavailable(why)) => Err(Unavailable(why)),
        answer => Ok(answer.is_ok()),
    }
}
