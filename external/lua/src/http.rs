//! HTTP requests for scripts: `roost.http.request`, and Dovecot's `dovecot.http.client`.
//!
//! Invariant: a request ends with the script's time limit, whatever timeout the script has asked for.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use http_client::{HttpEndpoint, HttpReply, HttpRequest, TlsConfig};
use mlua::{ExternalResult, Lua, Result, Table, UserData, UserDataMethods, Value};

use crate::script::time_left;

/// Dovecot's status for a request that has got no reply.
const NO_REPLY: u16 = 9003;

pub(crate) struct Client {
    user_agent: Option<String>,
}

struct Request {
    endpoint: HttpEndpoint,
    method: Option<String>,
    headers: Vec<(String, String)>,
    body: Option<String>,
}

struct Response(std::result::Result<HttpReply, http_client::Error>);

/// Returns the status and the body of the reply.
pub(crate) fn request(lua: &Lua, options: Table) -> Result<(u16, String)> {
    let mut request = Request::new(&options)?;
    request.headers.extend(options.get::<Option<BTreeMap<String, String>>>("headers")?.unwrap_or_default());
    request.body = options.get("body")?;

    let reply = request.submit(lua)?.0.into_lua_err()?;
    Ok((reply.status.as_u16(), reply.body))
}

/// The other options only tune Dovecot's client. One that chooses whom to trust or a route is refused.
pub(crate) fn client(_: &Lua, options: Table) -> Result<Client> {
    for pair in options.pairs::<String, Value>() {
        let (name, _) = pair?;
        if name.starts_with("ssl_") || name.starts_with("proxy_") {
            return Err(format!("dovecot.http.client does not support the option {name}")).into_lua_err();
        }
    }
    Ok(Client { user_agent: options.get("user_agent")? })
}

impl Request {
    fn new(options: &Table) -> Result<Self> {
        static TLS: LazyLock<TlsConfig> = LazyLock::new(|| http_client::tls_config(None));
        let endpoint = HttpEndpoint::new(&options.get::<String>("url")?, &TLS)
            .ok_or("url must be an http:// or https:// address")
            .into_lua_err()?;
        Ok(Self { endpoint, method: options.get("method")?, headers: Vec::new(), body: None })
    }

    fn remove_header(&mut self, name: &str) {
        self.headers.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
    }

    fn submit(&self, lua: &Lua) -> Result<Response> {
        let (kinds, headers): (Vec<_>, Vec<_>) = self
            .headers
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .partition(|(name, _)| name.eq_ignore_ascii_case("content-type"));
        let kind = kinds.first().map_or("application/json", |(_, kind)| *kind);
        let body = self.body.clone().map(|body| (kind, body));

        let request =
            HttpRequest { method: self.method.as_deref(), headers: &headers, body, ..HttpRequest::default() };
        Ok(Response(self.endpoint.fetch(&request, time_left(lua)?)))
    }
}

impl UserData for Client {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_method("request", |_, client, options: Table| {
            let mut request = Request::new(&options)?;
            request.method.get_or_insert_with(|| "GET".to_owned());
            request.headers.extend(client.user_agent.clone().map(|agent| ("User-Agent".to_owned(), agent)));
            Ok(request)
        });
    }
}

impl UserData for Request {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_method_mut("add_header", |_, request, (name, value): (String, String)| {
            request.remove_header(&name);
            request.headers.push((name, value));
            Ok(())
        });
        methods.add_method_mut("remove_header", |_, request, name: String| {
            request.remove_header(&name);
            Ok(())
        });
        methods.add_method_mut("set_payload", |_, request, body: String| {
            request.body = Some(body);
            Ok(())
        });
        methods.add_method("submit", |lua, request, ()| {
            let response = request.submit(lua)?;
            // A script could take the lack of a reply for a wrong password, and go on after its time.
            time_left(lua).map(|_| response)
        });
    }
}

impl UserData for Response {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_method("status", |_, Self(reply), ()| {
            Ok(reply.as_ref().map_or(NO_REPLY, |reply| reply.status.as_u16()))
        });
        methods.add_method("reason", |_, Self(reply), ()| {
            Ok(match reply {
                Ok(reply) => reply.status.canonical_reason().unwrap_or_default().to_owned(),
                Err(error) => error.to_string(),
            })
        });
        methods.add_method("header", |_, Self(reply), name: String| {
            let value = reply.as_ref().ok().and_then(|reply| reply.headers.get(name));
            Ok(value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).unwrap_or_default())
        });
        methods.add_method("payload", |_, Self(reply), ()| {
            Ok(reply.as_ref().map(|reply| reply.body.clone()).unwrap_or_default())
        });
    }
}
