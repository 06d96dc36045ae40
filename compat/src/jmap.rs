//! JMAP across a rollback. Release 0.2.0 does not know the change log in an account's checkpoint.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::client::jmap_cache::JmapCache;

use crate::account_changes::{Builds, expect, layout, restart, run};
use crate::deployment::{ADA, Deployment, Node, eventually};

/// Site `b` runs the release. Site `a` serves JMAP, is rolled back, takes changes, and is upgraded again.
pub fn across_rollback(builds: &Builds) -> Result<()> {
    run(Deployment::prepare(builds.previous, layout(&[1, 1]), None, "")?, |deployment| {
        let configuration = deployment.nodes[0].config_file();
        let released = fs::read_to_string(&configuration)?;
        let mut cache = JmapCache::default();

        deployment.nodes[0].enable_jmap()?;
        restart(&mut deployment.nodes[..1], builds.current)?;
        let name = json!({ "update": { "primary": { "name": "Ada" } } });
        eventually("the name is set", || {
            Ok(deployment.nodes[0].login_by_jmap(ADA)?.call("Identity/set", name.clone())?)
        })?;
        for subject in ["one", "two"] {
            deployment.nodes[1].deliver(ADA, subject)?;
        }
        expect(deployment, "ada", &["one", "two"])?;
        follow(&mut cache, &deployment.nodes[0])?;

        fs::write(&configuration, released)?;
        restart(&mut deployment.nodes[..1], builds.previous)?;
        expect(deployment, "ada", &["one", "two"])?;
        let old = &deployment.nodes[0];
        old.json(&format!("expunge {ADA} mailbox INBOX subject one"))?;
        old.deliver(ADA, "three")?;
        expect(deployment, "ada", &["two", "three"])?;
        old.json(&format!("verify {ADA}"))?;
        ensure!(!old.log().contains("checkpoint"), "the release complains of a checkpoint");

        deployment.nodes[0].enable_jmap()?;
        restart(&mut deployment.nodes[..1], builds.current)?;
        follow(&mut cache, &deployment.nodes[0])?;
        ensure!(cache.emails().count() == 2, "the client lacks an Email");
        let identities = deployment.nodes[0].login_by_jmap(ADA)?.call("Identity/get", json!({}))?;
        ensure!(identities["list"][0]["name"] == "Ada", "the identity is lost: {identities}");
        deployment.nodes[0].wait_until_same(ADA, "b")
    })
}

/// Fails unless the changes that the server reports make the cache equal to the account.
fn follow(cache: &mut JmapCache, node: &Node) -> Result<()> {
    eventually("the cache is correct", || {
        let mut client = node.login_by_jmap(ADA)?;
        cache.sync(&mut client, 100)?;
        ensure!(cache.verify(&mut client)?, "the account is still changing");
        Ok(())
    })
}
