//! `[api]`: access to the management API.

use auth::passdb::SecretText;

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
    }
}
