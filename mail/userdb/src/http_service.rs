//! A web service of the `http` and `oauth2` drivers, with failover between its servers.

use std::time::Duration;

use auth::Unavailable;
pub(crate) use http_client::HttpRequest;
use http_client::{HttpEndpoint, TlsConfig};

use crate::settings::Settings;
use crate::{ReadFile, SettingsError};

/// The time for all servers of one request together.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Equivalent URLs, in order of preference.
pub(crate) struct HttpService(Vec<HttpEndpoint>);

/// Trusts the CA in `tls_ca_cert_file`, or else the system's CAs.
pub(crate) fn tls_config(settings: &mut Settings, read: ReadFile<'_>) -> Result<TlsConfig, SettingsError> {
    let pem = settings.take("tls_ca_cert_file").map(|file| read(file.as_ref())).transpose()?;
    Ok(http_client::tls_config(pem.as_deref()))
}

impl HttpService {
    /// Returns `None` if there is no URL.
    pub(crate) fn new(urls: &[String], tls: &TlsConfig) -> Result<Option<Self>, SettingsError> {
        let servers = urls
            .iter()
            .map(|url| HttpEndpoint::new(url, tls))
            .collect::<Option<_>>()
            .ok_or_else(|| SettingsError::invalid("url", "write an https:// or http:// address"))?;
        Ok((!urls.is_empty()).then_some(Self(servers)))
    }

    /// Returns the body of a successful reply, or `None` if the status is one of `refusals`. Blocking.
    pub(crate) fn send(
        &self,
        request: &HttpRequest<'_>,
        refusals: &[u16],
    ) -> Result<Option<String>, Unavailable> {
        let mut errors = Vec::new();
        for server in &self.0 {
            let error = match server.send(request, TIMEOUT / self.0.len() as u32) {
                Ok((200, body)) => return Ok(Some(body)),
                Ok((status, _)) if refusals.contains(&status) => return Ok(None),
                Ok((status, _)) => http_client::Error::StatusCode(status),
                Err(error) => error,
            };
            errors.push(format!("{}: {error}", server.host));
        }
        Err(Unavailable(errors.join("; ")))
    }
}
