//! `[api]`: access to the management API.

use auth::passdb::SecretText;
use model::user_pattern::exclusion;

use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Reload, Scope};
use crate::section::{Tables, section};
use crate::value::ApiScope;

section! {
    /// `[api]`
    Api requires [] {
        /// Whether listen.admin_http uses TLS, with the certificates in `[tls]`. With api.tokens and an address beyond
        /// loopback, this key is required.
        #[key(scope = Scope::SiteOrNode, edge = Used, arbiter = Used)]
        tls: bool = false,
        /// Whether listen.jmap serves the page /account, and the API for users who sign in with their own passwords.
        self_service: bool = false,
        /// A bearer token. Without any, the API refuses every request. A reload applies changes.
        #[key(copied = Copied::WithinSite, reload = Reload::Live)]
        tokens: Tables<ApiToken> = Tables::default(),
    }
}

section! {
    /// `[[api.tokens]]`
    ApiToken requires ["name", "token", "scope"] {
        /// The client's name in the audit log.
        name: String = String::new(),
        /// At least 8 characters, or "file:PATH" or "env:NAME".
        token: Option<SecretText> = None,
        /// "read" allows only GET, and "admin" allows every request. "helpdesk" may look users up, see their recent
        /// activity, end sessions, revoke app passwords and bring mail back.
        scope: ApiScope = ApiScope::Read,
        /// Limits the token to these users: "ada@example.org", or "*@example.org" for a whole domain. "!" excludes.
        /// Such a token sees nothing of the site itself.
        users: Option<Vec<String>> = None,
    }
}

pub(super) fn check(api: &Api, reader: &mut Reader<'_>) {
    for (index, token) in api.tokens.iter().enumerate() {
        let selects_nobody = |users: &Vec<String>| users.iter().all(|pattern| exclusion(pattern).is_some());
        if token.users.as_ref().is_some_and(selects_nobody) {
            let advice =
                "name at least one user, such as \"*@example.org\", or remove the key for the whole site";
            reader.complain_at(&format!("api.tokens[{index}].users"), advice);
        }
    }
}
