//! The management API: each operation as its OpenAPI description has it, and the status and fields of real replies.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{http, json};
use crate::deployment::{ADA, Deployment, GRACE, LARGE, Layout, Node, TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) const TOKENS: &str = "[api]\ntokens = [{ name = 'panel', token = 'admin-token', scope = 'admin' }, \
    { name = 'watch', token = 'read-token', scope = 'read' }, { name = 'desk', token = 'desk-token', scope = 'helpdesk' }]";

/// The method, the path and the body of each request. `~` stands for Ada's account.
const REQUESTS: &str = r#"
GET /cluster
GET /sessions?pattern=ada*
GET /sessions?pattern=ada*&all_sites=true
GET /accounts?limit=1
GET /accounts?limit=0
GET /accounts/nobody@example.org/quota
GET /no-such-route
GET /token
GET /users?matching=ada
GET ~
GET ~/activity
GET ~/activity?all_sites=true
GET ~/quota
POST ~/quota/recalc
POST ~/mailboxes {"name": "Old", "special_use": "Archive"}
POST ~/mailboxes {"name": "Old"}
POST ~/mailboxes/Old/rename {"new_name": "Years/2024"}
GET ~/mailboxes
POST ~/subscriptions {"name": "Years/2024"}
DELETE ~/subscriptions/Years%2F2024
DELETE ~/mailboxes/Projects
POST ~/undelete-mailbox {"name": "Projects"}
POST ~/passwords {"label": "phone", "services": "imap", "expires": "90d"}
GET ~/passwords
DELETE ~/passwords/phone
POST ~/hold {"reason": "audit"}
GET /holds
POST ~/hold/release
POST /backups
POST ~/backups
GET /backups
GET ~/backups
POST /backups/check
POST /backups/prune
POST ~/undo {"since": "1h", "dry_run": true}
POST ~/restore {"dry_run": true}
POST /restore {"dry_run": true}
POST ~/replicate
POST ~/kick
POST ~/kick {"all_sites": true}
POST ~/rename {"new_name": "lovelace@example.org"}
POST /accounts/large@example.org/merge {"into": "grace@example.org"}
DELETE /accounts/grace@example.org
POST /nodes/1/lead
POST /nodes/1/undrain
POST /nodes/9/drain
POST /replication/b/pause
POST /replication/b/resume
"#;

struct ApiReply {
    status: u16,
    body: Value,
}

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let layout = Layout { sites: &[1, 1], format: "maildir", standby: false };
    let deployment = Deployment::prepare(binary, layout, None, TOKENS)?;
    deployment.nodes.iter().try_for_each(Node::enable_backups)?;
    let deployment = deployment.launch()?;
    let node = &deployment.nodes[0];
    for user in [ADA, GRACE, LARGE] {
        node.deliver(user, "one")?;
        node.wait_until_same(user, "b")?;
    }
    let mut session = node.login(ADA)?;
    for command in ["CREATE Projects", "SELECT INBOX", "COPY 1 Projects"] {
        session.command(command)?;
    }

    let mut facts = Facts::default();
    add_description(&send(node, "read-token", "GET /openapi.json")?.body, &mut facts)?;

    http::forwarded(node.http, "read-token", &mut facts)?;

    // The contents of the reports depend on the moment.
    for token in ["wrong-token", "read-token"] {
        for request in [
            "GET /health",
            "GET /top",
            "GET /replication",
            "GET ~/placement",
            "GET ~/activity",
            "POST ~/kick",
        ] {
            facts.add(format!("`{request}` with {token} returns {}", send(node, token, request)?.status));
        }
    }

    for request in ["GET /token", "GET ~/activity", "DELETE ~"] {
        facts.add(format!(
            "`{request}` with desk-token returns {}",
            send(node, "desk-token", request)?.status
        ));
    }

    for request in REQUESTS.trim().lines() {
        let reply = send(node, "admin-token", request)?;
        facts.add(format!("`{request}` returns {}", reply.status));
        json::add_shape(&mut facts, &format!("`{request}`"), "", &reply.body);
    }
    Ok(facts)
}

fn send(node: &Node, token: &str, request: &str) -> Result<ApiReply> {
    let request = request.replace('~', &format!("/accounts/{ADA}"));
    let (method, rest) = request.split_once(' ').context("no path")?;
    let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
    let text = format!(
        "{method} /api/v1{path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );

    eventually(&format!("{request} has a final result"), || {
        let response = testkit::http::exchange(node.http, &text, TIMEOUT)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no body")?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        ensure!(status != 503, "{body}");
        Ok(ApiReply { status, body: serde_json::from_str(body)? })
    })
}

fn add_description(description: &Value, facts: &mut Facts) -> Result<()> {
    for (path, methods) in description["paths"].as_object().context("no paths")? {
        for (method, operation) in methods.as_object().context("no methods")? {
            let name = format!("{} {path}", method.to_uppercase());
            facts.add(format!("{name} has the id {}", operation["operationId"]));

            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let subject = format!("{name} takes {} in {}", parameter["name"], parameter["in"]);
                add_schema(&subject, &parameter["schema"], facts);
            }
            for (part, value) in
                [("request", &operation["requestBody"]), ("reply", &operation["responses"]["200"])]
            {
                add_schema(
                    &format!("{name} has {part}"),
                    &value["content"]["application/json"]["schema"],
                    facts,
                );
            }
        }
    }
    Ok(())
}

fn add_schema(subject: &str, schema: &Value, facts: &mut Facts) {
    let Some(kind) = schema["type"].as_str() else { return };
    facts.add(format!("{subject} as {kind}"));
    add_schema(&format!("{subject}[]"), &schema["items"], facts);
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        add_schema(&format!("{subject}.{name}"), field, facts);
    }
}
