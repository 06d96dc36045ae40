//! A web service of the `http` and `oauth2` drivers, with failover between its servers.

use std::time::Duration;

use auth::Unavailable;
pub(crate) use http_client::HttpRequest;
use http_client::{HttpEndpoint, TlsConfig};

use crate::settings::Settings;
use crate::{ReadFile, SettingsError};

/// The time for all servers of one request together.
const TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct HttpService {
    /// Equivalent URLs, in order of preference.
    servers: Vec<HttpEndpoint>,
    /// Whether a URL has `NAME:SECRET@`.
    pub(crate) has_credentials: bool,
}

/// How the servers of one database are reached.
pub(crate) struct Transport {
    tls: TlsConfig,
    /// Whether an `http://` address may be another host's.
    allows_plain_text: bool,
}

impl Transport {
    /// Trusts the CA in `tls_ca_cert_file`, or else the system's CAs.
    pub(crate) fn read(settings: &mut Settings, read: ReadFile<'_>) -> Result<Self, SettingsError> {
        let allows_plain_text = !settings.choice("tls", &[("yes", true), ("no", false)])?;
        let pem = settings.take("tls_ca_cert_file").map(|file| read(file.as_ref())).transpose()?;
        let mut tls = http_client::tls_config(pem.as_deref());

        if let Some(name) = settings.take("tls_server_name") {
            let invalid = || SettingsError::invalid("tls_server_name", "write a host name");
            tls = tls.expecting(name).ok_or_else(invalid)?;
        }
        Ok(Self { tls, allows_plain_text })
    }

    fn endpoint(&self, url: &str) -> Result<HttpEndpoint, SettingsError> {
        let endpoint = HttpEndpoint::new(url, &self.tls)
            .ok_or_else(|| SettingsError::invalid("url", "write an https:// or http:// address"))?;

        let host = &endpoint.host;
        let is_plain = url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:"));
        if is_plain && !self.allows_plain_text && !auth::is_loopback(host) {
            let why = format!(
                "logins would be checked with {host} in plain text; use https://, or set settings.tls = false"
            );
            return Err(SettingsError::invalid("url", why));
        }
        Ok(endpoint)
    }
}

impl HttpService {
    /// Returns `None` if there is no URL.
    pub(crate) fn new(urls: &[String], transport: &Transport) -> Result<Option<Self>, SettingsError> {
        let servers = urls.iter().map(|url| transport.endpoint(url)).collect::<Result<_, _>>()?;
        let has_credentials =
            urls.iter().filter_map(|url| url.split('/').nth(2)).any(|host| host.contains('@'));
        Ok((!urls.is_empty()).then_some(Self { servers, has_credentials }))
    }

    /// Returns the body of a successful reply, or `None` if the status is one of `refusals`. Blocking.
    pub(crate) fn send(
        &self,
        request: &HttpRequest<'_>,
        refusals: &[u16],
    ) -> Result<Option<String>, Unavailable> {
        self.send_judging(request, |status, _| refusals.contains(&status))
    }

    /// Like [`Self::send`], where the status and the body together show a refusal.
    pub(crate) fn send_judging(
        &self,
        request: &HttpRequest<'_>,
        is_refusal: impl Fn(u16, &str) -> bool,
    ) -> Result<Option<String>, Unavailable> {
        let mut errors = Vec::new();
        for server in &self.servers {
            let error = match server.send(request, TIMEOUT / self.servers.len() as u32) {
                Ok((200, body)) => return Ok(Some(body)),
                Ok((status, body)) if is_refusal(status, &body) => return Ok(None),
                Ok((status, _)) => http_client::Error::StatusCode(status),
                Err(error) => error,
            };
            errors.push(format!("{}: {error}", server.host));
        }
        Err(Unavailable(errors.join("; ")))
    }
}
