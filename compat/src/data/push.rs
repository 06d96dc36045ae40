//! The fixture of a verified push subscription, with the site's key.
//!
//! A subscription lasts for a week, so the node runs at the time of the archive. It stores its URL, so the push service
//! has a loopback address that no other test uses. That service only accepts connections.

use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};

use anyhow::{Context, Result, ensure};
use jepsen::external::run_ok;
use serde_json::json;
use testkit::storage::{P256, encryption_keys};

use super::{Clock, Contents, SMALL, jmap};
use crate::V0_4;
use crate::deployment::{ADA, Deployment, Node, TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) const SUBSCRIPTION: Contents = Contents {
    since: V0_4,
    clock: Clock::OfArchive,
    settings: "[jmap.push]\nkey = 'data/push.key'\ncontact = 'mailto:postmaster@example.org'\nallow_networks = ['127.3.0.4']",
    configure: Node::enable_jmap,
    prepare: make_key,
    populate,
    observe,
    ..SMALL
};

const SERVICE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 3, 0, 4), 19_443);

fn make_key(deployment: &Deployment) -> Result<()> {
    encryption_keys(&deployment.path("data/push"), P256);
    Ok(())
}

fn start_service(deployment: &mut Deployment) -> Result<TcpListener> {
    deployment.lock_address(SERVICE.into())?;
    let listener = TcpListener::bind(SERVICE)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn populate(deployment: &mut Deployment) -> Result<()> {
    let _service = start_service(deployment)?;
    let mut client = deployment.nodes[0].login_by_jmap(ADA)?;
    let new = json!({ "deviceClientId": "phone", "url": format!("https://{SERVICE}/phone"), "types": ["EmailDelivery"] });
    let created = client.call("PushSubscription/set", json!({ "create": { "new": new } }))?;
    let id = created["created"]["new"]["id"].as_str().with_context(|| format!("not created: {created}"))?;

    let patch = json!({ "verificationCode": stored_code(deployment)? });
    let updated = client.call("PushSubscription/set", json!({ "update": { id: patch } }))?;
    ensure!(updated["notUpdated"].is_null(), "{updated}");
    Ok(())
}

/// Takes the verification code from the journal, because the service cannot read a push.
fn stored_code(deployment: &Deployment) -> Result<String> {
    let tree = deployment.path("data/mail-a/example.org/ada").display().to_string();
    let found = run_ok("grep", &["-rhoa", "\"verification_code\":\"[0-9a-f]*", tree.as_str()], TIMEOUT)?;
    Ok(String::from_utf8(found.stdout)?.trim().rsplit('"').next().context("no code")?.to_owned())
}

fn observe(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let service = start_service(deployment)?;
    let node = &deployment.nodes[0];
    let mut client = node.login_by_jmap(ADA)?;
    let key = &client.session["capabilities"]["urn:ietf:params:jmap:webpush-vapid"]["applicationServerKey"];
    facts.add(format!("the site's key is {key}"));

    let properties = ["deviceClientId", "verificationCode", "expires", "types"];
    let subscriptions = jmap::observe_objects(&mut client, "PushSubscription", &properties, ADA, facts)?;
    ensure!(subscriptions.len() == 1, "the subscription is lost");

    // The node connects only if the subscription's credentials are still valid.
    node.deliver(ADA, "after")?;
    eventually("the delivery is pushed", || Ok(service.accept()?)).map(drop)
}
