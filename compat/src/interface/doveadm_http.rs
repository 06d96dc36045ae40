//! The exact replies of doveadm's HTTP API, which control panels parse.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;
use testkit::client::jmap::basic;

use super::DICTIONARY;
use super::api::TOKENS;
use crate::deployment::{ADA, Deployment, GRACE, Layout, Node, TIMEOUT};
use crate::facts::Facts;

/// The token, the command and the parameters of each request. `ADA` and `GRACE` stand for users.
const REQUESTS: &str = r#"
wrong-token "user", {"userMask": "*"}
read-token "user", {"userMask": "*"}
read-token "user", {"userMask": "nobody@example.org"}
read-token "quotaGet", {"user": "GRACE"}
read-token "mailboxCreate", {"user": "ADA", "mailbox": "Work"}
admin-token "mailboxCreate", {"user": "ADA", "mailbox": ["Work"], "subscriptions": true}
admin-token "mailboxCreate", {"user": "ADA", "mailbox": "Work"}
read-token "mailboxList", {"user": "ADA", "mailboxMask": "*", "subscriptions": true}
admin-token "move", {"user": "ADA", "destinationMailbox": "Work", "query": ["mailbox", "INBOX", "all"]}
admin-token "aclSet", {"user": "ADA", "mailbox": "Work", "id": "user=GRACE", "right": ["lookup", "read"]}
read-token "aclGet", {"user": "ADA", "mailbox": "Work"}
admin-token "aclDelete", {"user": "ADA", "mailbox": "Work", "id": "user=GRACE"}
admin-token "mailboxDelete", {"user": "ADA", "mailbox": "Work", "requireEmpty": true}
admin-token "mailboxDelete", {"user": "ADA", "mailbox": "Work", "recursive": true, "subscriptions": true}
admin-token "dictSet", {"dictUri": "notes", "key": "shared/colours/ada", "value": "green"}
admin-token "dictIter", {"dictUri": "notes", "prefix": "shared/colours/"}
admin-token "dictUnset", {"dictUri": "notes", "key": "shared/colours/ada"}
admin-token "quotaGet", {"noSuchParameter": true}
admin-token "noSuchCommand", {}
"#;

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let layout = Layout { sites: &[1], format: "maildir", standby: false };
    let deployment = Deployment::prepare(binary, layout, None, &format!("{DICTIONARY}{TOKENS}"))?.launch()?;
    let node = &deployment.nodes[0];
    node.deliver(ADA, "one")?;

    let mut facts = Facts::default();
    for request in REQUESTS.trim().lines() {
        facts.add(format!("`{request}` returns {}", send(node, request)?));
    }
    Ok(facts)
}

/// Returns the body, or the status if that is not 200.
fn send(node: &Node, request: &str) -> Result<String> {
    let (token, call) = request.split_once(' ').context("no command")?;
    let body = format!("[[{call}, \"tag\"]]").replace("ADA", ADA).replace("GRACE", GRACE);
    let text = format!(
        "POST /doveadm/v1 HTTP/1.0\r\nAuthorization: {}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        basic("doveadm", token),
        body.len()
    );

    let response = testkit::http::exchange(node.http, &text, TIMEOUT)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no body")?;
    let status = head.split(' ').nth(1).context("no status")?;
    if status != "200" {
        return Ok(status.to_owned());
    }

    let mut reply: Value = serde_json::from_str(body)?;
    reply.sort_all_objects();
    Ok(reply.to_string())
}
