//! The part of doveadm's HTTP API that control panels use. A request is a list of `[COMMAND, PARAMETERS, TAG]`.
//!
//! Invariants:
//! - Each request needs one of `api.tokens`, and a token that may only read changes nothing.
//! - A token for some users stays in their accounts, and learns no path and no other user's name.
//! - A command with a parameter that Roost does not know is not run.
//! - A browser's stored password is not enough, because a page of another site cannot send this content type.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, DefaultBodyLimit};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine};
use codec::imap::MailboxNaming;
use config::ApiScope;
use model::MailboxName;
use model::rights::{AclSubject, Identifier};
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::credentials;
use crate::admin::acl::{AclChange, DeleteAclEntry, GetAcl, SetRights};
use crate::admin::dicts::{DictKey, ListDictValues, SetDictValue, UnsetDictValue};
use crate::admin::doveadm::{
    ACL, DICT, MAILBOX, QUOTA, acl_rows, dict_rows, mailbox_rows, quota_rows, removal_query, to_json,
    with_other_accounts,
};
use crate::admin::login::LookUpUsers;
use crate::admin::mailboxes::{CreateMailboxes, DeleteMailboxes, ListMailboxes, parse_name, parse_names};
use crate::admin::messages::MoveMessages;
use crate::admin::quota::GetQuota;
use crate::admin::users::is_pattern;
use crate::admin::{AccountOperation, AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::reach::Reach;
use crate::context::tokens::{ApiClient, Tokens};
use crate::frontend::protocols;
use crate::server::startup::Startup;

const BODY_BYTES_MAX: usize = 128 << 10;
const READING: [&str; 4] = ["user", "quotaGet", "mailboxList", "aclGet"];
/// These need the scope `admin`. That includes `dictIter`, because a dictionary can hold password hashes.
const CHANGING: [&str; 8] =
    ["dictIter", "dictSet", "dictUnset", "move", "mailboxCreate", "mailboxDelete", "aclSet", "aclDelete"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
enum Command {
    User {
        user_mask: Words,
    },
    QuotaGet {
        user: String,
    },
    MailboxList {
        user: String,
        #[serde(default)]
        mailbox_mask: Words,
        #[serde(default)]
        subscriptions: bool,
    },
    MailboxCreate {
        user: String,
        mailbox: Words,
        #[serde(default)]
        subscriptions: bool,
    },
    MailboxDelete {
        user: String,
        mailbox: Words,
        #[serde(default)]
        subscriptions: bool,
        #[serde(default)]
        recursive: bool,
        #[serde(default)]
        require_empty: bool,
    },
    Move {
        user: String,
        destination_mailbox: String,
        query: Words,
    },
    AclGet {
        user: String,
        mailbox: String,
    },
    AclSet {
        user: String,
        mailbox: String,
        id: String,
        right: Words,
    },
    AclDelete {
        user: String,
        mailbox: String,
        id: String,
    },
    DictIter {
        user: Option<String>,
        dict_uri: String,
        prefix: String,
    },
    DictSet {
        user: Option<String>,
        dict_uri: String,
        key: String,
        value: String,
    },
    DictUnset {
        user: Option<String>,
        dict_uri: String,
        key: String,
    },
}

/// A list, which doveadm also takes as one string.
#[derive(Default, Deserialize)]
#[serde(untagged)]
enum Words {
    One(String),
    Many(Vec<String>),
    #[default]
    None,
}

impl Words {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(word) => std::slice::from_ref(word),
            Self::Many(words) => words,
            Self::None => &[],
        }
    }

    fn into_list(self) -> Vec<String> {
        self.as_slice().to_vec()
    }
}

/// Whether a mailbox is the one named `parent`, or below it.
fn is_within(name: &str, parent: &str) -> bool {
    let rest = name
        .get(..parent.len())
        .filter(|start| start.eq_ignore_ascii_case(parent))
        .map(|_| &name[parent.len()..]);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn routes(startup: Startup, tokens: Arc<Tokens>) -> Router {
    let handler = move |ConnectInfo(remote), headers: HeaderMap, body: Bytes| async move {
        let Some(client) = token(&headers).and_then(|token| tokens.client(&token)) else {
            let text = "send one of api.tokens as the API key, or as the password of doveadm with a JSON content type\n";
            return (StatusCode::UNAUTHORIZED, text).into_response();
        };

        // A change and its audit record must complete even if the client disconnects.
        let served = tokio::spawn(serve(startup, client, remote, body)).await;
        served.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    };
    Router::new().route("/doveadm/v1", post(handler)).layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
}

fn token(headers: &HeaderMap) -> Option<String> {
    let decoded =
        |scheme| String::from_utf8(BASE64_STANDARD.decode(credentials(headers, scheme)?).ok()?).ok();
    decoded("X-Dovecot-API").or_else(|| {
        let is_json = headers.get(header::CONTENT_TYPE)?.as_bytes().starts_with(b"application/json");
        Some(decoded("Basic").filter(|_| is_json)?.strip_prefix("doveadm:")?.to_owned())
    })
}

async fn serve(startup: Startup, client: ApiClient, remote: SocketAddr, body: Bytes) -> Response {
    let Ok(requests) = serde_json::from_slice::<Vec<(String, Value, String)>>(&body) else {
        return (StatusCode::BAD_REQUEST, "send a JSON array of [COMMAND, PARAMETERS, TAG]\n")
            .into_response();
    };
    let node = match super::running(&startup).await {
        Ok(node) => node,
        Err(unavailable) => return unavailable.into_response(),
    };
    let call = Call {
        names: protocols::names(&node.config),
        context: AdminContext::in_process(node),
        reach: client.reach.clone(),
    };

    let mut replies = Vec::new();
    for (name, mut parameters, tag) in requests {
        let is_change = CHANGING.contains(&name.as_str());
        let error = |kind: &str, code: u8| json!(["error", { "type": kind, "exitCode": code }, tag]);
        let Ok(command) = serde_json::from_value(json!({ &name: parameters })) else {
            let is_known = is_change || READING.contains(&name.as_str());
            replies.push(error(if is_known { "invalidRequest" } else { "unknownMethod" }, 0));
            continue;
        };

        let result = if client.scope == ApiScope::Helpdesk || (is_change && client.scope == ApiScope::Read) {
            Err(AdminError::new(
                ErrorKind::NotPermitted,
                "the scope of this token does not allow this command",
            ))
        } else {
            call.run(command).await
        };
        let code = result.as_ref().map_or_else(|error| error.kind.exit_code(), |_| 0);
        if is_change {
            // A dictionary's value or URI can have a password.
            if let Some(fields) = parameters.as_object_mut() {
                fields.retain(|field, _| !["value", "dictUri"].contains(&field.as_str()));
            }
            tracing::info!(target: replication::AUDIT, token = client.name, remote = %remote.ip(),
                command = name, arguments = %parameters, exit = code, "doveadm API request");
        }
        replies.push(
            result.map_or_else(|_| error("exitCode", code), |reply| json!(["doveadmResponse", reply, tag])),
        );
    }
    Json(replies).into_response()
}

struct Call {
    context: AdminContext,
    names: MailboxNaming,
    reach: Reach,
}

impl Call {
    /// Refuses what would take a customer beyond its users' own accounts. [`Self::ask`] checks the user.
    async fn check_reach(&self, command: &Command) -> Result<(), AdminError> {
        let is_own = |name: &str| self.is_own_mailbox(name);
        let is_allowed = match command {
            _ if self.reach.is_site() => true,
            Command::User { user_mask } => user_mask.as_slice().iter().all(|mask| is_pattern(mask)),
            Command::DictIter { .. } | Command::DictSet { .. } | Command::DictUnset { .. } => false,
            Command::AclSet { user, mailbox, id, .. } => {
                is_own(mailbox) && self.reaches_subject(user, id).await
            }
            Command::AclGet { mailbox, .. } | Command::AclDelete { mailbox, .. } => is_own(mailbox),
            Command::MailboxList { mailbox_mask: names, .. }
            | Command::MailboxCreate { mailbox: names, .. }
            | Command::MailboxDelete { mailbox: names, .. } => {
                names.as_slice().iter().all(|name| is_own(name))
            }
            // A move stays within one account.
            Command::QuotaGet { .. } | Command::Move { .. } => true,
        };

        let refusal =
            || AdminError::new(ErrorKind::NotPermitted, "only the operator of the site may do this");
        is_allowed.then_some(()).ok_or_else(refusal)
    }

    fn is_own_mailbox(&self, name: &str) -> bool {
        let acl = &self.context.running.config.acl;
        let name = self.names.resolve_script_name(name);
        let mut prefixes = acl.namespace.iter().map(|namespace| &namespace.prefix).chain([&acl.prefix]);
        !prefixes.any(|prefix| is_within(&name, prefix))
    }

    async fn reaches_subject(&self, owner: &str, id: &str) -> bool {
        match Identifier::of_dovecot(id, owner).map(|identifier| identifier.subject) {
            Ok(AclSubject::User(user)) => self.context.find_within(&self.reach, &user).await.is_ok(),
            Ok(AclSubject::Owner) => true,
            Ok(AclSubject::Anyone | AclSubject::Authenticated | AclSubject::Group(_)) | Err(_) => false,
        }
    }

    async fn run(&self, command: Command) -> Result<Value, AdminError> {
        self.check_reach(&command).await?;
        match command {
            Command::User { user_mask } => self.users(user_mask).await,
            Command::QuotaGet { user } => {
                let usage = self.ask(&user, &GetQuota).await?;
                Ok(to_json(&QUOTA, &quota_rows(&self.context.running.config.quota.name, usage)))
            }
            Command::MailboxList { user, mailbox_mask, subscriptions } => {
                let list =
                    ListMailboxes { patterns: self.local_names(mailbox_mask), subscribed: subscriptions };
                let mut listed =
                    self.ask(&user, &with_other_accounts(&self.context.running.config.acl, &list)).await?;
                listed.retain(|name| self.reach.is_site() || self.is_own_mailbox(name));
                Ok(to_json(&[MAILBOX], &mailbox_rows(self.names, &list, &listed)))
            }
            Command::MailboxCreate { user, mailbox, subscriptions } => {
                let names = parse_names(&self.local_names(mailbox))?;
                self.change(&user, &CreateMailboxes { names, special_use: None, subscribe: subscriptions })
                    .await
            }
            Command::MailboxDelete { user, mailbox, subscriptions, recursive, require_empty } => {
                let names = parse_names(&self.local_names(mailbox))?;
                self.change(
                    &user,
                    &DeleteMailboxes { names, recursive, require_empty, unsubscribe: subscriptions },
                )
                .await
            }
            Command::Move { user, destination_mailbox, query } => {
                let query = removal_query(self.names, &query.into_list())?;
                self.change(
                    &user,
                    &MoveMessages { to: self.mailbox(&destination_mailbox)?, query, keep: false },
                )
                .await
            }
            Command::AclGet { user, mailbox } => {
                let mut entries = self.ask(&user, &GetAcl { mailbox: self.mailbox(&mailbox)? }).await?;
                entries.retain(|entry| {
                    entry.id.split_once("user=").is_none_or(|(_, user)| self.reach.has_name(user))
                });
                Ok(to_json(&ACL, &acl_rows(entries)))
            }
            Command::AclSet { user, mailbox, id, right } => {
                let change = AclChange { mailbox: self.mailbox(&mailbox)?, id, rights: right.into_list() };
                self.change(&user, &SetRights(change)).await
            }
            Command::AclDelete { user, mailbox, id } => {
                self.change(&user, &DeleteAclEntry { mailbox: self.mailbox(&mailbox)?, id }).await
            }
            Command::DictIter { user, dict_uri, prefix } => {
                let list = ListDictValues(DictKey { user, dict: dict_uri, key: prefix });
                Ok(to_json(&DICT, &dict_rows(list.run(&self.context).await?)))
            }
            Command::DictSet { user, dict_uri, key, value } => {
                let set = SetDictValue { at: DictKey { user, dict: dict_uri, key }, value };
                set.run(&self.context).await.map(|_| json!([]))
            }
            Command::DictUnset { user, dict_uri, key } => {
                let unset = UnsetDictValue(DictKey { user, dict: dict_uri, key });
                unset.run(&self.context).await.map(|_| json!([]))
            }
        }
    }

    async fn users(&self, masks: Words) -> Result<Value, AdminError> {
        let masks = masks.into_list();
        let mut users = std::collections::BTreeMap::new();
        for pattern in &masks {
            users.extend(LookUpUsers { pattern: pattern.clone() }.run(&self.context).await?.users);
        }

        for name in Vec::from_iter(users.keys().cloned()) {
            if !self.context.is_within(&self.reach, &name).await? {
                users.remove(&name);
            }
        }

        let is_listing = masks.iter().any(|mask| is_pattern(mask));
        Ok(if is_listing { json!({ "userList": Vec::from_iter(users.into_keys()) }) } else { json!(users) })
    }

    async fn ask<O: AccountOperation>(&self, user: &str, operation: &O) -> Result<O::Reply, AdminError> {
        if is_pattern(user) {
            return Err(AdminError::usage("name one user"));
        }
        if !self.reach.is_site() {
            self.context.find_within(&self.reach, user).await?;
        }
        self.context.at_owner(&self.context.target(user, O::LOOKUP).await?, operation).await
    }

    async fn change(&self, user: &str, operation: &impl AccountOperation) -> Result<Value, AdminError> {
        match self.ask(user, operation).await {
            Ok(_) => Ok(json!([])),
            // This is doveadm's code for a name that is taken.
            Err(error) if error.kind == ErrorKind::CannotCreate => {
                Err(AdminError::new(ErrorKind::Data, error.message))
            }
            Err(error) => Err(error),
        }
    }

    fn local_names(&self, words: Words) -> Vec<String> {
        words.into_list().iter().map(|name| self.names.resolve_script_name(name)).collect()
    }

    fn mailbox(&self, name: &str) -> Result<MailboxName, AdminError> {
        parse_name(&self.names.resolve_script_name(name))
    }
}
