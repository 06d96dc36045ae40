//! Runs a request's calls in order, each at the owner of its account (RFC 8620 §3).

mod copy;
mod parse;
mod reference;

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use crate::account::method_writes;
use crate::standard::weight;
use crate::{Call, CallOutcome, Charge, EmailCopy, Error, ErrorKind, Object, Result, session};
pub use parse::{Problem, Request};

pub const SUBMIT: &str = "EmailSubmission/set";

/// The accounts that one user can reach, by id. An account that does not exist or is not shared is `accountNotFound`.
#[async_trait]
pub trait Accounts: Send + Sync {
    /// The id of the user's own account.
    fn own_id(&self) -> &str;

    /// Some clients tell their user that such a message was sent. `error` is that of a method or of an object.
    fn log_refused_submission(&self, error: &Value);

    async fn call(&self, account: &str, call: Call) -> Result<CallOutcome>;

    async fn download(&self, account: &str, blob: &str) -> Result<Option<Vec<u8>>>;

    /// Returns the blob's id.
    async fn upload(&self, account: &str, content: Vec<u8>) -> Result<String>;

    /// See [`crate::Account::store_copy`].
    async fn store_copy(&self, account: &str, copy: EmailCopy, message: Vec<u8>) -> Result<Value>;
}

/// The response to one call.
struct Invocation {
    name: String,
    arguments: Value,
    call_id: String,
}

impl Invocation {
    /// The error of the method, or those of the objects that it has not created.
    fn errors(&self) -> impl Iterator<Item = &Value> {
        let not_created = self.arguments["notCreated"].as_object().into_iter().flat_map(Object::values);
        not_created.chain((self.name == "error").then_some(&self.arguments))
    }
}

struct Run<'a> {
    accounts: &'a dyn Accounts,
    created: BTreeMap<String, String>,
    responses: Vec<Invocation>,
    /// The memory that the responses and the copies for result references have taken.
    spent: &'a Charge,
}

impl Request {
    /// Whether a call may change something. Any other request can be dropped at any point.
    pub fn writes(&self) -> bool {
        self.method_calls.iter().any(|(name, ..)| method_writes(name))
    }

    /// The caller keeps `spent` until the response is sent.
    pub fn run<'a>(
        self,
        accounts: &'a dyn Accounts,
        session_state: String,
        spent: &'a Charge,
    ) -> BoxFuture<'a, Value> {
        Box::pin(async move {
            let has_created_ids = self.created_ids.is_some();
            let mut run =
                Run { accounts, created: self.created_ids.unwrap_or_default(), responses: Vec::new(), spent };
            for (name, arguments, call_id) in self.method_calls {
                let first = run.responses.len();
                let done = match session::has_method(&self.using, &name) {
                    true => run.call(&name, arguments, &call_id).await,
                    false => Err(ErrorKind::UnknownMethod
                        .because("there is no such method among the capabilities in `using`")),
                };
                if let Err(error) = done {
                    run.responses.push(Invocation {
                        name: "error".to_owned(),
                        arguments: error.to_json(),
                        call_id,
                    });
                }

                if let Some(response) = run.responses.get(first).filter(|_| name == SUBMIT) {
                    response.errors().for_each(|error| accounts.log_refused_submission(error));
                }
            }

            let as_list = |Invocation { name, arguments, call_id }| {
                Value::Array(vec![name.into(), arguments, call_id.into()])
            };
            let mut response = json!({ "sessionState": session_state });
            response["methodResponses"] = run.responses.into_iter().map(as_list).collect();
            if has_created_ids {
                response["createdIds"] = json!(run.created);
            }
            response
        })
    }
}

/// Removes an argument that names an account.
fn take_account(arguments: &mut Object, name: &str) -> Result<String> {
    let id = arguments.remove(name).and_then(|id| id.as_str().map(str::to_owned));
    id.ok_or_else(|| Error::invalid_arguments(format!("{name} is required")))
}

impl Run<'_> {
    async fn call(&mut self, name: &str, arguments: Object, call_id: &str) -> Result<()> {
        self.spend(0)?;
        let mut arguments = self.resolve_references(arguments)?;
        if name == "Core/echo" {
            return self.respond(name, arguments.into(), call_id);
        }

        if name.starts_with("PushSubscription/") {
            let outcome = self.call_owner(self.accounts.own_id(), name, arguments).await?;
            return self.respond(name, outcome.response, call_id);
        }

        let account = take_account(&mut arguments, "accountId")?;
        // The account in which an implied `Email/set` runs.
        let mut follows_in = account.clone();
        let mut outcome = if name.ends_with("/copy") {
            follows_in = take_account(&mut arguments, "fromAccountId")?;
            self.copy(name, &follows_in, &account, arguments).await?
        } else {
            self.call_owner(&account, name, arguments).await?
        };

        outcome.response["accountId"] = account.into();
        self.respond(name, outcome.response, call_id)?;
        if let Some(arguments) = outcome.follow_up {
            let mut response = self.call_owner(&follows_in, "Email/set", arguments).await?.response;
            response["accountId"] = follows_in.into();
            self.respond("Email/set", response, call_id)?;
        }
        Ok(())
    }

    async fn call_owner(&self, account: &str, name: &str, arguments: Object) -> Result<CallOutcome> {
        self.accounts
            .call(
                account,
                Call { name: name.to_owned(), arguments, created: self.created.clone(), credential: None },
            )
            .await
    }

    fn respond(&mut self, name: &str, arguments: Value, call_id: &str) -> Result<()> {
        let bytes = weight(&arguments);
        // An error would tell the client that nothing has changed.
        if !method_writes(name) {
            self.spent.check_room(bytes)?;
        }

        let created = arguments["created"].as_object().filter(|_| name != "Core/echo");
        for (creation_id, object) in created.into_iter().flatten() {
            self.created.extend(object["id"].as_str().map(|id| (creation_id.clone(), id.to_owned())));
        }

        self.spent.add(bytes);
        self.responses.push(Invocation { name: name.to_owned(), arguments, call_id: call_id.to_owned() });
        Ok(())
    }

    fn spend(&self, bytes: usize) -> Result<()> {
        self.spent.spend(bytes, "the responses are too large; split the request")
    }
}
