//! Keeps a joined edge or arbiter up to date. It has no mail volume, so it asks the full nodes for the members and
//! for new certificates, and keeps both in its state directory.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use config::Config;
use nfs_compat::{DiskFs, Fs, publish};
use rpc::tls::NodeTls;

use super::Member;
use super::messages::{Description, describe};

const MEMBERS_FILE: &str = "members.json";
const BYTES_MAX: u64 = 64 << 10;
const ASK_EVERY: Duration = Duration::from_secs(3);

pub fn members_file(config: &Config) -> PathBuf {
    config.node.state_dir.join(MEMBERS_FILE)
}

/// Replaces the members of the file, which are those at the time of joining, with the last known ones.
pub fn with_known_members(mut config: Config) -> Config {
    if config.cluster.joined
        && let Ok(json) = DiskFs::new().read(&members_file(&config), BYTES_MAX)
        && let Ok(members) = serde_json::from_slice::<Vec<Member>>(&json)
    {
        config.cluster.member.0 = members.iter().map(Into::into).collect();
    }
    config
}

/// Waits until the members or this node's certificate have changed, and stores them. Never completes for a node that
/// was set up by hand.
pub async fn next_change(config: &Config, tls: &NodeTls) {
    if !config.cluster.joined {
        return std::future::pending().await;
    }

    let full_nodes = config.cluster.member.iter().filter(|member| !member.arbiter);
    let addresses: Vec<String> = full_nodes.map(|member| member.peer.clone()).collect();
    let mut is_logged = false;
    loop {
        tokio::time::sleep(ASK_EVERY).await;
        let Some(description) = describe(tls, &config.cluster.site, &addresses).await else { continue };
        match store(config, &description) {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::error!("cannot store the site's members or a new certificate: {error:#}");
            }
            Err(_) => {}
        }
    }
}

/// Returns whether anything was new.
fn store(config: &Config, description: &Description) -> Result<bool> {
    let fs = DiskFs::new();
    if let Some((certificate, path)) =
        description.certificate.as_ref().zip(config.cluster.tls.certificate.as_ref())
    {
        let directory = path.parent().context("cluster.tls.certificate has no directory")?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        publish(&fs, directory, &name, certificate.as_bytes())?;
        tracing::info!("this node's certificate is renewed");
    }

    let members = &description.members;
    let has_changed = !members.iter().map(config::Member::from).eq(config.cluster.member.iter().cloned());
    if has_changed {
        publish(&fs, &config.node.state_dir, MEMBERS_FILE, &serde_json::to_vec(members)?)?;
        tracing::info!(members = members.len(), "the site's members have changed");
    }
    Ok(has_changed || description.certificate.is_some())
}
