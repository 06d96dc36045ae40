//! The blocking HTTP client for user databases, the search cluster, webhooks and push services.
//!
//! Requests carry passwords, tokens and mail data. So the client follows no redirect, uses no proxy from the
//! environment, and keeps the credentials of a URL out of errors.

mod public;
mod tls;

use std::time::Duration;

use base64::Engine as _;
use percent_encoding::percent_decode_str;
use ureq::Agent;
pub use ureq::Error;
use ureq::http::{HeaderMap, StatusCode, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector as _, TcpConnector};

pub use public::{PostReply, PublicClient, is_public};
pub use tls::{TlsConfig, tls_config};

const REPLY_BYTES_MAX: u64 = 1 << 20;

/// A base URL, with its pool of connections.
#[derive(Clone)]
pub struct HttpEndpoint {
    agent: Agent,
    /// The URL without its credentials.
    url: String,
    pub host: String,
    /// The URL's credentials as an `Authorization` value.
    login: Option<String>,
}

#[derive(Default)]
pub struct HttpRequest<'a> {
    /// Replaces GET, or POST for a request with a body.
    pub method: Option<&'a str>,
    /// Appended to the URL.
    pub suffix: &'a str,
    pub authorization: Option<String>,
    pub headers: &'a [(&'a str, &'a str)],
    /// The content type and the body.
    pub body: Option<(&'a str, String)>,
}

pub struct HttpReply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: String,
}

impl HttpEndpoint {
    /// Returns `None` unless the URL is valid and its scheme is `http` or `https`.
    pub fn new(url: &str, tls: &TlsConfig) -> Option<Self> {
        let uri = url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
        let authority = uri.authority()?.as_str();
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let login =
            base64::engine::general_purpose::STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>());

        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .max_idle_connections_per_host(8);
        let connector = ().chain(TcpConnector::default()).chain(tls.clone());
        Some(Self {
            agent: Agent::with_parts(config.build(), connector, DefaultResolver::default()),
            url: url.replacen(authority, host, 1),
            host: host.to_owned(),
            login: (!login.is_empty()).then(|| format!("Basic {login}")),
        })
    }

    /// Returns the status and the body of the reply. The request may be sent twice.
    pub fn send(&self, request: &HttpRequest<'_>, timeout: Duration) -> Result<(u16, String), Error> {
        self.fetch(request, timeout).map(|reply| (reply.status.as_u16(), reply.body))
    }

    /// Like [`Self::send`], with the reply's header.
    pub fn fetch(&self, request: &HttpRequest<'_>, timeout: Duration) -> Result<HttpReply, Error> {
        // The server may have closed a pooled connection.
        self.exchange(request, timeout).or_else(|error| {
            if matches!(error, Error::Io(_)) { self.exchange(request, timeout) } else { Err(error) }
        })
    }

    /// Sends a file with PUT. Returns the status, and at most `reply_bytes_max` of the plain text in the reply.
    pub fn put_for_text(
        &self,
        content_type: &str,
        file: &[u8],
        reply_bytes_max: u64,
        timeout: Duration,
    ) -> Result<(u16, Vec<u8>), Error> {
        // A pooled connection may have been closed, and a file is too costly to send twice.
        let mut head = ureq::http::Request::put(&self.url).header("Connection", "close");
        head = head.header("Content-Type", content_type).header("Accept", "text/plain");
        if let Some(login) = &self.login {
            head = head.header("Authorization", login);
        }

        let request = self.agent.configure_request(head.body(file)?).timeout_global(Some(timeout)).build();
        let mut reply = self.agent.run(request)?;
        let mut text = Vec::new();
        std::io::Read::read_to_end(
            &mut std::io::Read::take(reply.body_mut().as_reader(), reply_bytes_max),
            &mut text,
        )?;
        Ok((reply.status().as_u16(), text))
    }

    fn exchange(&self, request: &HttpRequest<'_>, timeout: Duration) -> Result<HttpReply, Error> {
        let base = if request.suffix.starts_with('/') { self.url.trim_end_matches('/') } else { &self.url };
        let method = request.method.unwrap_or(if request.body.is_some() { "POST" } else { "GET" });
        let mut head = ureq::http::Request::builder()
            .method(method)
            .uri(format!("{base}{}", request.suffix))
            .header("Accept", "application/json");

        let login =
            request.authorization.as_deref().or(self.login.as_deref()).map(|value| ("Authorization", value));
        for (name, value) in request.headers.iter().chain(&login) {
            head = head.header(*name, *value);
        }

        match &request.body {
            Some((kind, body)) => self.run(head.header("Content-Type", *kind).body(body)?, timeout),
            None => self.run(head.body(())?, timeout),
        }
    }

    fn run(
        &self,
        request: ureq::http::Request<impl ureq::AsSendBody>,
        timeout: Duration,
    ) -> Result<HttpReply, Error> {
        let mut reply =
            self.agent.run(self.agent.configure_request(request).timeout_global(Some(timeout)).build())?;
        let body = reply.body_mut().with_config().limit(REPLY_BYTES_MAX).read_to_vec()?;
        let (head, _) = reply.into_parts();
        Ok(HttpReply {
            status: head.status,
            headers: head.headers,
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}
