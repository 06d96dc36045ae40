//! Binds a method and a path to an operation. The types of the binding determine the route's parameters and the
//! schema of its reply.

use std::collections::BTreeMap;

use config::ApiScope;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::openapi::{reply_schema, request_schema};
use super::parameters::Parameter;
use crate::admin::{AccountOperation, AdminContext, AdminError, SiteOperation};
use crate::context::tokens::ApiClient;

const PAGE_DEFAULT: usize = 100;

pub(super) struct Endpoint {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    /// The scopes other than `admin` that may use it.
    pub(super) scopes: &'static [ApiScope],
    pub(super) audience: Audience,
    /// The flags that only the operator may set.
    pub(super) operators_flags: &'static [&'static str],
    /// The parameter that names a second user.
    pub(super) other_user: Option<&'static str>,
}

/// Who may use a route, besides the operator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    Nobody,
    /// Whoever reaches the path's `{user}`.
    OfAccount,
    /// Likewise, and a user who has signed in needs no scope for her own account.
    OfAccountOrItsUser,
    /// Everybody, because the handler leaves out what is beyond the caller's reach.
    Filtered,
}

pub(super) struct ApiRoute {
    pub(super) endpoint: Endpoint,
    /// The operation's name in the audit log.
    pub(super) command: &'static str,
    /// In the order of their names.
    pub(super) parameters: Vec<Parameter>,
    pub(super) reply_schema: fn() -> Value,
    /// Takes the checked parameters as an object.
    pub(super) handler: Box<dyn Fn(ApiCall, Value) -> PendingReply + Send + Sync>,
}

type PendingReply = BoxFuture<'static, Result<Value, AdminError>>;

pub(super) struct ApiCall {
    pub(super) context: AdminContext,
    /// The `{user}` of the path, or empty.
    pub(super) user: String,
    pub(super) client: ApiClient,
}

pub(super) fn get(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint { scopes: &[ApiScope::Read], ..Endpoint::new("GET", path, summary) }
}

pub(super) fn post(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new("POST", path, summary)
}

pub(super) fn delete(path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new("DELETE", path, summary)
}

impl Endpoint {
    /// A new route is the operator's alone.
    fn new(method: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self {
            method,
            path,
            summary,
            scopes: &[],
            audience: Audience::Nobody,
            operators_flags: &[],
            other_user: None,
        }
    }

    /// Admits a caller who reaches the path's `{user}`.
    pub(super) fn for_customers(self) -> Self {
        Self { audience: Audience::OfAccount, ..self }
    }

    pub(super) fn for_audience(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }

    pub(super) fn except_with(self, operators_flags: &'static [&'static str]) -> Self {
        Self { operators_flags, ..self }
    }

    /// For a route that takes mail from one name to another. A customer needs both names.
    pub(super) fn with_other_user(self, parameter: &'static str) -> Self {
        Self { other_user: Some(parameter), ..self }
    }

    /// Admits the scope `helpdesk` too.
    pub(super) fn for_helpdesk(self) -> Self {
        let scopes: &[_] = if self.scopes.is_empty() {
            &[ApiScope::Helpdesk]
        } else {
            &[ApiScope::Read, ApiScope::Helpdesk]
        };
        Self { scopes, ..self }
    }

    /// For what tells who writes to a user.
    pub(super) fn not_for_readers(self) -> Self {
        Self { scopes: &[], ..self }
    }

    /// Builds an operation from the parameters, and runs it on the account of the path's `{user}`.
    pub(super) fn account<P, O>(self, build: fn(P) -> Result<O, AdminError>) -> ApiRoute
    where
        P: DeserializeOwned + JsonSchema + Send + 'static,
        O: AccountOperation<Reply: JsonSchema> + 'static,
    {
        self.handler(O::COMMAND, move |call, parameters| async move {
            let user = call.context.target(&call.user, O::LOOKUP).await?;
            call.context.at_owner(&user, &build(parameters)?).await
        })
    }

    /// Builds an operation from the parameters, and runs it.
    pub(super) fn site<P, O>(self, build: fn(P) -> O) -> ApiRoute
    where
        P: DeserializeOwned + JsonSchema + Send + 'static,
        O: SiteOperation<Reply: JsonSchema> + 'static,
    {
        self.handler(
            O::COMMAND,
            move |call, parameters| async move { build(parameters).run(&call.context).await },
        )
    }

    /// For a route whose reply differs from the operation's, such as a page of a list.
    pub(super) fn handler<P, R, F>(
        self,
        command: &'static str,
        handler: impl Fn(ApiCall, P) -> F + Send + Sync + 'static,
    ) -> ApiRoute
    where
        P: DeserializeOwned + JsonSchema,
        R: Serialize + JsonSchema,
        F: Future<Output = Result<R, AdminError>> + Send + 'static,
    {
        let handler = move |call, parameters| {
            let reply = serde_json::from_value(parameters).map(|parameters| handler(call, parameters));
            async move { Ok(json!(reply.map_err(|error| AdminError::usage(error.to_string()))?.await?)) }
                .boxed()
        };
        ApiRoute {
            command: command.split_once(" -").map_or(command, |(name, _)| name),
            parameters: self.parameters(&request_schema::<P>()),
            reply_schema: reply_schema::<R>,
            handler: Box::new(handler),
            endpoint: self,
        }
    }

    fn parameters(&self, schema: &Value) -> Vec<Parameter> {
        let mut parameters = Parameter::of_struct(schema);
        if self.is_in_path("user") {
            parameters.push(Parameter::user());
        }
        parameters.sort_by(|one, other| one.name.cmp(&other.name));
        parameters
    }

    pub(super) fn is_in_path(&self, name: &str) -> bool {
        self.path.contains(&format!("{{{name}}}"))
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Paging {
    /// The value of next in the previous reply
    pub(super) after: Option<String>,
    /// The most items in the reply, 100 by default
    #[schemars(range(max = 1000))]
    limit: Option<usize>,
}

impl Paging {
    pub(super) fn limit(&self) -> usize {
        self.limit.unwrap_or(PAGE_DEFAULT)
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Page<T> {
    items: Vec<T>,
    /// Set if another page follows.
    next: Option<String>,
    /// Why the list may be incomplete.
    warning: Option<String>,
}

impl ApiCall {
    pub(super) async fn on_account<O: AccountOperation>(
        &self,
        operation: &O,
    ) -> Result<O::Reply, AdminError> {
        let user = self.context.target(&self.user, O::LOOKUP).await?;
        self.context.at_owner(&user, operation).await
    }

    /// Sorts the items by `key`, and returns the requested part.
    pub(super) fn page<T>(&self, paging: &Paging, items: Vec<T>, key: fn(&T) -> String) -> Page<T> {
        let mut rest: BTreeMap<_, _> = items.into_iter().map(|item| (key(&item), item)).collect();
        rest.retain(|key, _| Some(key) > paging.after.as_ref());

        let limit = paging.limit();
        let next = if rest.len() > limit { rest.keys().nth(limit - 1).cloned() } else { None };
        let warning = Some(self.context.warnings()).filter(|text| !text.is_empty());
        Page { items: rest.into_values().take(limit).collect(), next, warning }
    }
}
