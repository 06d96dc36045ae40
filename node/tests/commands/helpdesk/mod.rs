//! The record of recent activity, the help desk's scope in the API, and the console.

mod activity;
pub(crate) mod browser;
mod console;
mod incidents;

use serde_json::Value;

use crate::fixtures::node::TIMEOUT;
use crate::joining::machine::Machine;

/// Each token is its scope with `-token`.
fn with_tokens(machine: &Machine) {
    for scope in ["read", "helpdesk", "admin"] {
        machine.configure(&format!(
            "[[api.tokens]]\nname = \"our {scope}\"\nscope = \"{scope}\"\ntoken = \"{scope}-token\""
        ));
    }
}

/// The status and the body.
fn request(machine: &Machine, scope: &str, method_and_path: &str, body: &str) -> (u16, Value) {
    let request = format!(
        "{method_and_path} HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {scope}-token\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    );
    let reply = testkit::http::exchange(machine.http, &request, TIMEOUT).unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}
