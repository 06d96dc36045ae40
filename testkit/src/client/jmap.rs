//! A JMAP client on one HTTP connection.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Failure, Result, Wire};

const JSON: &str = "Content-Type: application/json\r\n";

pub struct Jmap {
    wire: Wire,
    /// The header fields of every request.
    fields: String,
    /// The account that calls go to unless they name one.
    pub account: String,
    pub session: Value,
    /// The capabilities of each request.
    pub using: Vec<String>,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The header fields, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Null if the body is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    fn accepted(self) -> Result<Self> {
        if self.status == 200 {
            return Ok(self);
        }
        Err(Failure::Refused(format!("{} {}", self.status, String::from_utf8_lossy(&self.body))))
    }
}

/// The value of an `Authorization` field.
pub fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

impl Jmap {
    /// Sends nothing yet.
    pub fn connect(address: SocketAddr, authorization: Option<&str>, timeout: Duration) -> Result<Self> {
        let authorization =
            authorization.map(|value| format!("Authorization: {value}\r\n")).unwrap_or_default();
        Ok(Self {
            wire: Wire::connect(address, timeout)?,
            fields: format!("Host: {address}\r\n{authorization}"),
            account: String::new(),
            session: Value::Null,
            using: Vec::new(),
        })
    }

    pub fn login(address: SocketAddr, user: &str, password: &str, timeout: Duration) -> Result<Self> {
        let mut client = Self::connect(address, Some(&basic(user, password)), timeout)?;
        client.read_session("/.well-known/jmap")?;
        Ok(client)
    }

    /// Adds header fields to every later request, each with its line end.
    pub fn add_fields(&mut self, fields: &str) {
        self.fields += fields;
    }

    pub fn read_session(&mut self, path: &str) -> Result<()> {
        self.session = self.http("GET", path, "", b"")?.accepted()?.json();
        self.account = self.session["primaryAccounts"]["urn:ietf:params:jmap:mail"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        self.using = self.session["capabilities"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, _)| name.clone())
            .collect();
        Ok(())
    }

    /// The path of one of the session's URLs.
    fn path_of(&self, name: &str) -> String {
        let url = self.session[name].as_str().unwrap_or_default();
        let path = url.split_once("://").and_then(|(_, rest)| rest.find('/').map(|start| &rest[start..]));
        path.unwrap_or(url).replace("{accountId}", &self.account)
    }

    /// `fields` are further header fields, each with its line end. They may announce a wrong length.
    pub fn http(&mut self, method: &str, path: &str, fields: &str, body: &[u8]) -> Result<Response> {
        let length = if fields.contains("Content-Length") {
            String::new()
        } else {
            format!("Content-Length: {}\r\n", body.len())
        };
        let head = format!("{method} {path} HTTP/1.1\r\n{}{fields}{length}\r\n", self.fields);
        self.wire.send(&[head.as_bytes(), body].concat())?;

        let line = self.line()?;
        let status = line.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.ok_or_else(|| Failure::Broken(line.clone()))?;
        let mut head = String::new();
        while let field = self.line()?
            && !field.is_empty()
        {
            head += &(field.to_ascii_lowercase() + "\n");
        }

        let length = head.lines().find_map(|field| field.strip_prefix("content-length: ")?.parse().ok());
        let mut body = self.wire.exact(length.unwrap_or(0))?;
        if head.contains("transfer-encoding: chunked") && !head.contains("text/event-stream") {
            while let Some(chunk) = self.chunk()? {
                body.extend(chunk);
            }
        }
        Ok(Response { status, head, body })
    }

    fn line(&mut self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.wire.line()?).trim_end().to_owned())
    }

    fn chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let line = self.line()?;
        let length = usize::from_str_radix(&line, 16).map_err(|_| Failure::Broken(line))?;
        let chunk = self.wire.exact(length)?;
        self.line()?;
        Ok((length > 0).then_some(chunk))
    }

    pub fn post(&mut self, body: &[u8]) -> Result<Response> {
        self.http("POST", &self.path_of("apiUrl"), JSON, body)
    }

    /// Sends a list of method names with their arguments, and returns the responses. A call's id is its position.
    pub fn request(&mut self, calls: &[(&str, Value)]) -> Result<Vec<Value>> {
        let invocation = |(position, (method, arguments)): (usize, &(&str, Value))| {
            let mut arguments = arguments.clone();
            if arguments["accountId"].is_null() {
                arguments["accountId"] = self.account.clone().into();
            }
            json!([method, arguments, position.to_string()])
        };
        let request = json!({ "using": self.using, "methodCalls": calls.iter().enumerate().map(invocation).collect::<Value>() });

        let mut response = self.post(request.to_string().as_bytes())?.accepted()?.json();
        serde_json::from_value(response["methodResponses"].take())
            .map_err(|error| Failure::Broken(error.to_string()))
    }

    /// Returns the arguments of the response. A method's error is a refusal that begins with its type.
    pub fn call(&mut self, method: &str, arguments: Value) -> Result<Value> {
        let mut response = self.request(&[(method, arguments)])?.into_iter().next().unwrap_or_default();
        if response[0] != method {
            return Err(Failure::Refused(format!(
                "{}: {response}",
                response[1]["type"].as_str().unwrap_or_default()
            )));
        }
        Ok(response[1].take())
    }

    /// Returns the blob's id.
    pub fn upload(&mut self, content: &[u8]) -> Result<String> {
        let uploaded = self
            .http("POST", &self.path_of("uploadUrl"), "Content-Type: message/rfc822\r\n", content)?
            .accepted()?;
        Ok(uploaded.json()["blobId"].as_str().unwrap_or_default().to_owned())
    }

    pub fn download(&mut self, blob: &str) -> Result<Vec<u8>> {
        let path = self
            .path_of("downloadUrl")
            .replace("{blobId}", blob)
            .replace("{name}", "x")
            .replace("{type}", "a/b");
        Ok(self.http("GET", &path, "", b"")?.accepted()?.body)
    }

    /// Turns the connection into an event source. `query` has the parameters.
    pub fn listen(&mut self, query: &str, last_event_id: Option<&str>) -> Result<()> {
        let path = self.path_of("eventSourceUrl");
        let path = format!("{}?{query}", path.split('?').next().unwrap_or_default());
        let fields = last_event_id.map(|id| format!("Last-Event-ID: {id}\r\n")).unwrap_or_default();
        self.http("GET", &path, &fields, b"")?.accepted().map(drop)
    }

    /// Opens an event source that stays open, and returns its first event, which has the present states.
    pub fn follow(&mut self, types: &str) -> Result<Value> {
        self.listen(&format!("types={types}&closeafter=no&ping=0"), None)?;
        self.next_event()?.ok_or_else(|| Failure::Lost("the stream has ended".to_owned()))
    }

    /// The next event as an object of its fields, or `None` at the end of the stream.
    pub fn next_event(&mut self) -> Result<Option<Value>> {
        while let Some(chunk) = self.chunk()? {
            let text = String::from_utf8_lossy(&chunk);
            let field = |(name, value): (&str, &str)| {
                (
                    name.to_owned(),
                    if name == "data" { value.parse().unwrap_or_default() } else { json!(value) },
                )
            };
            let event: Value = text.lines().filter_map(|line| line.split_once(": ")).map(field).collect();
            if !event["event"].is_null() {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

/// The strings of a JSON list.
pub fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// An argument that refers to the result of the call at `position`.
pub fn reference(position: usize, method: &str, path: &str) -> Value {
    json!({ "resultOf": position.to_string(), "name": method, "path": path })
}
