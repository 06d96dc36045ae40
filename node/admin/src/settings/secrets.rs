//! Finds the secrets that are written in a configuration itself.

use config::{Key, ValueKind};
use toml::Table;

use super::keys::{visit_strings, without_indexes};

/// The ends of the names of parameters and of drivers' settings that hold credentials.
const SECRET_ENDINGS: [&str; 7] = ["pass", "password", "secret", "token", "key", "connect", "authorization"];

/// Replaces each secret by a reference to a file in `secrets/`. Returns their keys.
pub fn withhold(table: &mut Table) -> Vec<String> {
    let mut withheld = Vec::new();
    visit_strings(table, &mut |name, text| {
        if is_secret(&without_indexes(name), text) {
            *text = format!("file:{}", file_for(name));
            withheld.push(name.to_owned());
        }
    });
    withheld
}

/// Relative to the directory of a node's configuration file.
pub fn file_for(key: &str) -> String {
    format!("secrets/{}", key.replace(['[', '/'], "-").replace(']', ""))
}

fn is_secret(key: &str, text: &str) -> bool {
    if text.starts_with("file:") || text.starts_with("env:") {
        return false;
    }
    match Key::named(key).value_kind() {
        ValueKind::Secret => true,
        ValueKind::Url => has_credentials(text),
        ValueKind::DriverSettings => names_secret(key) || has_credentials(text),
        ValueKind::Plain | ValueKind::Script => false,
    }
}

fn names_secret(name: &str) -> bool {
    SECRET_ENDINGS.iter().any(|ending| name.to_ascii_lowercase().ends_with(ending))
}

/// A database user's name alone is no secret, but over HTTP it is often a token.
fn has_credentials(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let user = rest.rsplit_once('@').map(|(user, _)| user);
    let mut parameters = rest.split(['?', '&']).skip(1).filter_map(|pair| pair.split('=').next());

    user.is_some_and(|user| user.contains(':') || scheme.starts_with("http")) || parameters.any(names_secret)
}
