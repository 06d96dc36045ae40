//! The HTTP client of the `http` and `oauth2` drivers.
//!
//! Requests carry passwords and tokens. So the client follows no redirect, uses no proxy from the
//! environment, and names only the host in an error.

use std::time::Duration;

use auth::Unavailable;
use base64::Engine as _;
use percent_encoding::percent_decode_str;
use ureq::http::{Response, Uri};
use ureq::tls::{Certificate, PemItem, TlsConfig, parse_pem};
use ureq::{Agent, Body};

use crate::settings::Settings;
use crate::{ReadFile, SettingsError};

/// The time for all servers of one request together.
const TIMEOUT: Duration = Duration::from_secs(6);
const REPLY_BYTES_MAX: u64 = 1 << 20;

/// Equivalent URLs, in order of preference.
pub(crate) struct HttpService {
    agent: Agent,
    /// Each URL without its credentials, its host, and the credentials as an `Authorization` value.
    servers: Vec<(String, String, Option<String>)>,
}

#[derive(Default)]
pub(crate) struct HttpRequest<'a> {
    /// Appended to the URL.
    pub(crate) suffix: &'a str,
    pub(crate) authorization: Option<String>,
    /// The content type and the body of a POST.
    pub(crate) body: Option<(&'a str, String)>,
}

/// Trusts the CA in `tls_ca_cert_file`, or else the system's CAs.
pub(crate) fn tls_config(settings: &mut Settings, read: ReadFile<'_>) -> Result<TlsConfig, SettingsError> {
    let roots: Vec<Certificate<'static>> = match settings.take("tls_ca_cert_file") {
        Some(file) => {
            let certificate = |item| {
                if let Ok(PemItem::Certificate(certificate)) = item { Some(certificate) } else { None }
            };
            parse_pem(&read(file.as_ref())?).filter_map(certificate).collect()
        }
        None => rustls_native_certs::load_native_certs()
            .certs
            .iter()
            .map(|der| Certificate::from_der(der).to_owned())
            .collect(),
    };
    let provider = rustls::crypto::ring::default_provider().into();
    Ok(TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(provider).build())
}

impl HttpService {
    /// Returns `None` if there is no URL.
    pub(crate) fn new(urls: &[String], tls: &TlsConfig) -> Result<Option<Self>, SettingsError> {
        let server = |url: &String| {
            let uri =
                url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
            let authority = uri.authority()?.as_str();
            let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
            let login = base64::engine::general_purpose::STANDARD
                .encode(percent_decode_str(login).collect::<Vec<u8>>());
            Some((
                url.replacen(authority, host, 1),
                host.to_owned(),
                (!login.is_empty()).then(|| format!("Basic {login}")),
            ))
        };
        let servers: Vec<_> = urls
            .iter()
            .map(server)
            .collect::<Option<_>>()
            .ok_or_else(|| SettingsError::invalid("url", "write an https:// or http:// address"))?;
        Ok(TIMEOUT.checked_div(servers.len() as u32).map(|timeout| {
            let config = Agent::config_builder().timeout_global(Some(timeout)).http_status_as_error(false);
            Self {
                agent: config.max_redirects(0).proxy(None).tls_config(tls.clone()).build().into(),
                servers,
            }
        }))
    }

    /// Returns the body of a successful reply, or `None` if the status is one of `refusals`. Blocking.
    pub(crate) fn send(
        &self,
        request: &HttpRequest<'_>,
        refusals: &[u16],
    ) -> Result<Option<String>, Unavailable> {
        let mut errors = Vec::new();
        for (url, host, login) in &self.servers {
            let read = |mut reply: Response<Body>| match reply.status().as_u16() {
                200 => reply.body_mut().with_config().limit(REPLY_BYTES_MAX).read_to_string().map(Some),
                status if refusals.contains(&status) => Ok(None),
                status => Err(ureq::Error::StatusCode(status)),
            };
            let exchange = || self.exchange(url, login.as_ref(), request).and_then(read);
            // The server may have closed a pooled connection.
            match exchange()
                .or_else(|error| if matches!(error, ureq::Error::Io(_)) { exchange() } else { Err(error) })
            {
                Ok(body) => return Ok(body),
                Err(error) => errors.push(format!("{host}: {error}")),
            }
        }
        Err(Unavailable(errors.join("; ")))
    }

    fn exchange(
        &self,
        url: &str,
        login: Option<&String>,
        request: &HttpRequest<'_>,
    ) -> Result<Response<Body>, ureq::Error> {
        let mut head =
            ureq::http::Request::get(format!("{url}{}", request.suffix)).header("Accept", "application/json");
        if let Some(value) = request.authorization.as_ref().or(login) {
            head = head.header("Authorization", value);
        }
        match &request.body {
            Some((kind, body)) => {
                self.agent.run(head.method("POST").header("Content-Type", *kind).body(body)?)
            }
            None => self.agent.run(head.body(())?),
        }
    }
}
