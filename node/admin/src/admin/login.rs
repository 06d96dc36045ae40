//! Tries a login and explains the result, and shows what the user databases say.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use async_trait::async_trait;
use auth::authenticator::standing::Prospect;
use auth::{LoginContext, LoginOutcome, Password};
use model::ownership::OwnerNode;
use model::user::account_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::is_pattern;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::time;

/// The address that failed test logins are charged to. No real client has it, so a test never delays one.
const TEST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

#[derive(Serialize)]
pub struct TestLogin {
    pub user: String,
    pub password: String,
}

#[derive(Serialize, JsonSchema)]
pub struct AcceptedLogin {
    pub user: String,
    pub home: String,
    pub extra: BTreeMap<String, String>,
    /// The node that owns the account.
    pub owner: Option<u8>,
}

#[async_trait]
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

        if services.directory.catalog.read().entry(&record.account).record.is_handed_back() {
            return Err(AdminError::try_again(
                "the password is right, but the user was handed back: run `roost adopt` first",
            ));
        }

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

/// Asks the passdbs about a user, without a password.
#[derive(Serialize)]
pub struct CheckLogin {
    pub user: String,
}

#[derive(Serialize, Deserialize)]
pub struct LoginProspect {
    pub may_log_in: bool,
    /// False if the password is empty or locked.
    pub has_password: bool,
    pub reason: Option<String>,
    /// The positions of the passdbs that may have to check the user's password or token.
    pub passdbs: Vec<usize>,
}

#[async_trait]
impl SiteOperation for CheckLogin {
    type Reply = LoginProspect;
    const COMMAND: &str = "auth check";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let auth = &context.running.services.auth;
        let prospect = auth.prospect(&self.user).await.map_err(AdminError::try_again)?;
        Ok(LoginProspect {
            passdbs: auth.passdbs_of(&self.user).await.map_err(AdminError::try_again)?,
            may_log_in: prospect == Prospect::Possible,
            has_password: prospect != Prospect::NoPassword,
            reason: match prospect {
                Prospect::Possible => None,
                Prospect::NoPassword => Some("the password is empty or locked".to_owned()),
                Prospect::Refused(why) => Some(why),
            },
        })
    }
}

/// Sends each passdb the login of a made-up user in this user's domain.
#[derive(Serialize)]
pub struct ContactPassdbs {
    pub user: String,
}

#[derive(Serialize, Deserialize)]
pub struct ContactedPassdbs {
    pub failures: Vec<FailingPassdb>,
}

#[derive(Serialize, Deserialize)]
pub struct FailingPassdb {
    /// As in [`LoginProspect::passdbs`]. `None` for a passdb of master users.
    pub passdb: Option<usize>,
    pub why: String,
}

#[async_trait]
impl SiteOperation for ContactPassdbs {
    type Reply = ContactedPassdbs;
    const COMMAND: &str = "auth contact";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let auth = &context.running.services.auth;
        let failures = auth.contact_passdbs(&self.user).await.map_err(AdminError::try_again)?;
        let failures = failures.into_iter().map(|one| FailingPassdb { passdb: one.passdb, why: one.why });
        Ok(ContactedPassdbs { failures: failures.collect() })
    }
}

/// Lists the users that match a pattern, or shows one user's fields.
#[derive(Serialize)]
pub struct LookUpUsers {
    pub pattern: String,
}

/// The fields by user. They are empty for a pattern.
#[derive(Serialize, Deserialize)]
pub struct FoundUsers {
    pub users: BTreeMap<String, BTreeMap<String, String>>,
}

#[async_trait]
impl SiteOperation for LookUpUsers {
    type Reply = FoundUsers;
    const COMMAND: &str = "auth lookup";
    const OPERANDS: &[&str] = &["pattern"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        if is_pattern(&self.pattern) {
            let listed = services.auth.users().await.map_err(AdminError::try_again)?;
            let names = listed.iter().map(|listed| listed.user.to_string());
            let matching = names.filter(|name| model::user_pattern::matches(&self.pattern, name));
            return Ok(FoundUsers { users: matching.map(|name| (name, BTreeMap::new())).collect() });
        }

        let record = services.auth.lookup(&self.pattern).await.map_err(AdminError::try_again)?;
        let record = record.ok_or_else(|| AdminError::no_user(&self.pattern))?;
        let home = services
            .homes
            .home(&record)
            .map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;

        // Other fields can be secrets of other programs.
        let known = record.extra.iter().filter(|(name, _)| auth::passdb::is_known_field(name));
        let mut fields: BTreeMap<String, String> = known
            .map(|(name, value)| (name.trim_start_matches("userdb_").to_owned(), value.clone()))
            .collect();
        let common = context.running.config.mail.location.as_ref().map(|location| location.text().to_owned());
        fields.extend(record.mail.or(common).map(|location| ("mail".to_owned(), location)));
        fields.insert("home".to_owned(), home.display().to_string());
        Ok(FoundUsers { users: [(record.user.to_string(), fields)].into() })
    }
}

/// Empties the cache of the user databases on every node. Each node's share is its [`CacheFlushed`].
#[derive(Serialize)]
pub struct FlushAuthCache;

#[derive(Serialize, Deserialize)]
pub struct CacheFlushed {
    pub entries: usize,
}

#[async_trait]
impl SiteOperation for FlushAuthCache {
    type Reply = CacheFlushed;
    const COMMAND: &str = "auth flush";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let mut entries = context.running.services.auth.flush_cache();
        if context.forwarded().is_none() {
            for reply in context.ask_other_nodes::<CacheFlushed>(self).await {
                let failed =
                    |why| AdminError::try_again(format!("node {} keeps its cache: {why}", reply.node));
                entries += reply.result.map_err(failed)?.entries;
            }
        }
        Ok(CacheFlushed { entries })
    }
}
