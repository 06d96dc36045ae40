//! The tokens that give access to `listen.admin_http`. A reload replaces those of the API.

use config::ApiScope;
use parking_lot::RwLock;
use subtle::ConstantTimeEq;

use super::reach::Reach;

pub struct Tokens {
    pub metrics: Option<String>,
    pub api: RwLock<Vec<(String, ApiClient)>>,
}

#[derive(Clone, PartialEq)]
pub struct ApiClient {
    pub name: String,
    pub scope: ApiScope,
    pub reach: Reach,
}

impl Tokens {
    /// Takes over the API tokens. Returns whether they have changed.
    pub fn replace(&self, new: Self) -> bool {
        let new = new.api.into_inner();
        std::mem::replace(&mut *self.api.write(), new.clone()) != new
    }

    pub fn client(&self, given: &str) -> Option<ApiClient> {
        self.api.read().iter().find(|(token, _)| is_same(token, given)).map(|(_, client)| client.clone())
    }
}

/// Compares in constant time.
pub fn is_same(token: &str, given: &str) -> bool {
    token.as_bytes().ct_eq(given.as_bytes()).into()
}
