//! The URL of a PostgreSQL or MySQL server, as a set of parameters with libpq's names.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use url::Url;

use crate::SettingsError;

/// MySQL's and PostgreSQL's names for each TLS parameter. Both work for either server.
const TLS_PARAMETERS: [(&str, &str); 4] =
    [("ssl-mode", "sslmode"), ("ssl-ca", "sslrootcert"), ("ssl-cert", "sslcert"), ("ssl-key", "sslkey")];

#[derive(Default)]
pub(super) struct Address(BTreeMap<String, String>);

impl Address {
    /// Refuses a parameter that is neither in `known` nor about TLS, because it may be a misspelt restriction.
    pub(super) fn parse(url: &str, known: &[&str]) -> Result<Self, SettingsError> {
        let query = url.split_once('?').unwrap_or_default().1;
        if query.split('=').next().is_some_and(|key| key.contains('@')) {
            return Err(SettingsError::invalid("url", "write a ? in the password as %3F"));
        }
        let url = Url::parse(url).map_err(|error| SettingsError::invalid("url", error))?;

        let mut address = Self::default();
        for (key, value) in url.query_pairs() {
            let key = match TLS_PARAMETERS.iter().find(|(mysql, postgres)| key == *mysql || key == *postgres)
            {
                Some((_, postgres)) => *postgres,
                None if known.contains(&&*key) => &*key,
                None => return Err(SettingsError::Unsupported(key.to_string())),
            };
            address.0.insert(key.to_owned(), value.into_owned());
        }

        let port = url.port().map(|port| port.to_string()).unwrap_or_default();
        for (key, value) in [
            ("host", url.host_str().unwrap_or_default().trim_matches(['[', ']'])),
            ("port", port.as_str()),
            ("user", url.username()),
            ("password", url.password().unwrap_or_default()),
            ("dbname", url.path().trim_start_matches('/')),
        ] {
            address.set_default(key, &percent_decode_str(value).decode_utf8_lossy());
        }
        Ok(address)
    }

    /// An empty value is the same as none.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn set_default(&mut self, key: &str, value: &str) {
        if self.get(key).is_none() {
            self.0.insert(key.to_owned(), value.to_owned());
        }
    }

    pub(super) fn port(&self, default: u16) -> Result<u16, SettingsError> {
        self.get("port")
            .map_or(Ok(default), str::parse)
            .map_err(|error| SettingsError::invalid("port", error))
    }
}
