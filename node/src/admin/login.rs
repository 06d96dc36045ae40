//! Tries a login and explains the result.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use auth::{LoginContext, LoginOutcome, Password};
use model::ownership::OwnerNode;
use model::user::account_id;
use schemars::JsonSchema;
use serde::Serialize;

use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::time;

/// The address that failed test logins are charged to. No real client has it, so a test never delays one.
const TEST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

#[derive(Serialize)]
pub(crate) struct TestLogin {
    pub(crate) user: String,
    pub(crate) password: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct AcceptedLogin {
    pub(crate) user: String,
    pub(crate) home: String,
    pub(crate) extra: BTreeMap<String, String>,
    /// The node that owns the account.
    pub(crate) owner: Option<u8>,
}

impl SiteOperation for TestLogin {
    type Reply = AcceptedLogin;
    const COMMAND: &str = "auth test";
    const OPERANDS: &[&str] = &["user", "password"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let facts = LoginContext::direct("auth-test", TEST_ADDRESS, true);
        let password = Password::new(self.password.as_str());
        let checked = services.auth.login(&self.user, &password, &facts, time::now()).await;

        let record = match checked.outcome {
            LoginOutcome::Ok(record) => record,
            LoginOutcome::BadCredentials => {
                let why = services.auth.explain_failure(&self.user, &facts).await;
                let why = why.map_err(AdminError::try_again)?;
                return Err(AdminError::new(ErrorKind::NotPermitted, why));
            }
            LoginOutcome::Disabled => {
                return Err(AdminError::new(ErrorKind::NotPermitted, "this user may not log in"));
            }
            LoginOutcome::PlaintextForbidden => {
                return Err(AdminError::new(
                    ErrorKind::NotPermitted,
                    "plaintext passwords are not allowed here",
                ));
            }
            LoginOutcome::TemporaryFailure(reason) => return Err(AdminError::try_again(reason)),
        };

        let home = services
            .homes
            .home(&record)
            .map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;
        let owner = match services.router.owner(account_id(&record.account)) {
            OwnerNode::Local => Some(context.running.config.node.id),
            OwnerNode::Node(node) => Some(node),
            OwnerNode::Unowned => None,
        };
        Ok(AcceptedLogin {
            user: record.user.to_string(),
            home: home.display().to_string(),
            extra: record.extra.clone(),
            owner,
        })
    }
}
