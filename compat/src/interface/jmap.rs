//! JMAP's routes, capabilities and methods. RFC 8620 and RFC 8621 fix the fields of the methods.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use testkit::storage::{P256, encryption_keys};

use super::json::add_shape;
use crate::deployment::{ADA, Deployment, Layout, message};
use crate::facts::Facts;

const METHODS: [(&str, &str); 11] = [
    ("Core", "echo"),
    ("Mailbox", "get changes query queryChanges set"),
    ("Thread", "get changes"),
    ("Email", "get changes query queryChanges set copy import parse"),
    ("SearchSnippet", "get"),
    ("Identity", "get changes set"),
    ("EmailSubmission", "get changes query queryChanges set"),
    ("VacationResponse", "get set"),
    ("PushSubscription", "get set"),
    ("Quota", "get changes query queryChanges"),
    ("SieveScript", "get changes query queryChanges set validate"),
];
const PUSH: &str = "[jmap.push]\nkey = 'push.key'\ncontact = 'mailto:postmaster@example.org'";

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let layout = Layout { sites: &[1], format: "maildir", standby: false };
    let deployment = Deployment::prepare(binary, layout, None, PUSH)?;
    encryption_keys(&deployment.path("push"), P256);
    deployment.nodes[0].enable_jmap()?;
    let deployment = deployment.launch()?;
    let node = &deployment.nodes[0];
    node.deliver(ADA, "one")?;

    let mut client = node.login_by_jmap(ADA)?;
    let mut facts = Facts::default();
    add_shape(&mut facts, "the session", ".capabilities", &client.session["capabilities"]);
    add_shape(&mut facts, "the session", ".accounts.ID", &client.session["accounts"][&client.account]);
    for name in ["apiUrl", "uploadUrl", "downloadUrl", "eventSourceUrl"] {
        let url = client.session[name].as_str().with_context(|| format!("no {name}"))?;
        facts.add(format!("{name} is {}", url.replace(&node.jmap.to_string(), "HOST")));
    }

    for (kind, verbs) in METHODS {
        for method in verbs.split(' ').map(|verb| format!("{kind}/{verb}")) {
            let responses = client.request(&[(&method, json!({}))])?;
            if responses.first().is_some_and(|response| response[1]["type"] != "unknownMethod") {
                facts.add(format!("{method} exists"));
            }
        }
    }

    let content = message("uploaded").into_bytes();
    let blob = client.upload(&content)?;
    ensure!(client.download(&blob)? == content, "the download differs from the upload");
    client.listen("types=*&closeafter=state&ping=0", None)?;
    Ok(facts)
}
