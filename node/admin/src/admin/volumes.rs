//! Lists and forgets the site's volumes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use account::api::fencing::WatchedVolume as _;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::routing::NodeReply;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::context::NodeContext;
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::mail_volume::{MailVolume, VolumeRole, VolumeState};
use crate::volume::nfs_traffic::VolumeProbeKind;

/// Shorter than the time that another node waits for the list.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// A node whose root hangs must still give its view.
const CATALOG_WAIT: Duration = Duration::from_millis(500);

/// Each node's share is its own view, without the accounts.
#[derive(Serialize)]
pub struct ListVolumes;

#[derive(Serialize, Deserialize)]
pub struct VolumesListed {
    pub volumes: Vec<VolumeEntry>,
    /// The nodes whose states are missing.
    pub unreachable: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub struct VolumeEntry {
    pub path: PathBuf,
    pub role: VolumeRole,
    pub filesystem: Option<String>,
    pub available_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    pub available_inodes: Option<u64>,
    pub total_inodes: Option<u64>,
    /// The accounts that have their home or their store on it.
    pub accounts: u64,
    pub nodes: Vec<VolumeAtNode>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct VolumeAtNode {
    pub node: u8,
    pub state: VolumeState,
    pub reason: Option<String>,
}

impl VolumeEntry {
    fn of(volume: &MailVolume, node: u8) -> Self {
        let space = volume.monitor.space();
        let inodes = space.and_then(|space| space.inodes);
        let reason = volume.trouble().map(|trouble| trouble.reason);
        Self {
            path: volume.path.clone(),
            role: volume.role,
            filesystem: volume.filesystem(),
            available_bytes: space.map(|space| space.available_bytes),
            total_bytes: space.map(|space| space.total_bytes),
            available_inodes: inodes.map(|inodes| inodes.available),
            total_inodes: inodes.map(|inodes| inodes.total),
            accounts: 0,
            nodes: vec![VolumeAtNode { node, state: volume.state(), reason }],
        }
    }

    /// Each node can have its own paths for the root and the alternative storage.
    fn is_same(&self, other: &Self) -> bool {
        self.role == other.role && (self.role != VolumeRole::Homes || self.path == other.path)
    }
}

fn own_view(running: &NodeContext) -> Vec<VolumeEntry> {
    running.volumes.all().iter().map(|volume| VolumeEntry::of(volume, running.config.node.id)).collect()
}

#[async_trait]
impl SiteOperation for ListVolumes {
    type Reply = VolumesListed;
    const COMMAND: &str = "volume list";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let mut counts = Default::default();
        if context.forwarded().is_none() {
            let directory = Arc::clone(&running.services.directory);
            let count = move || {
                // The list is needed most while the root fails.
                let _ = directory.refresh();
                directory.accounts_by_volume()
            };
            counts = running.services.threads.run(Whose::Node, IoClass::Command, count).await?;
        } else {
            // With an older catalog, the next lookup would bring back a volume that has just been forgotten.
            let _ = tokio::time::timeout(CATALOG_WAIT, running.services.lifecycle.refresh_catalog()).await;
        }

        let ((), replies) = tokio::join!(
            running.prober.probe_further(VolumeProbeKind::Write, PROBE_WAIT),
            context.ask_other_nodes::<VolumesListed>(self),
        );
        let mut listed = VolumesListed { volumes: own_view(running), unreachable: Vec::new() };
        for NodeReply { node, result } in replies {
            match result {
                Ok(theirs) => listed.merge(theirs.volumes),
                Err(why) => {
                    context.warn(format!("the view of node {node} is missing: {why}")).await?;
                    listed.unreachable.push(node);
                }
            }
        }

        for volume in &mut listed.volumes {
            volume.accounts = counts.get(&volume.path).copied().unwrap_or(0);
            volume.nodes.sort_by_key(|at| at.node);
        }
        Ok(listed)
    }
}

impl VolumesListed {
    fn merge(&mut self, theirs: Vec<VolumeEntry>) {
        for mut volume in theirs {
            let Some(known) = self.volumes.iter_mut().find(|known| known.is_same(&volume)) else {
                self.volumes.push(volume);
                continue;
            };

            known.nodes.append(&mut volume.nodes);
            if known.total_bytes.is_none() {
                *known = VolumeEntry { path: known.path.clone(), nodes: known.nodes.clone(), ..volume };
            }
        }
    }
}

#[derive(Serialize)]
pub struct ForgetVolume {
    pub path: PathBuf,
}

#[derive(Serialize)]
pub struct VolumeForgotten {
    pub path: PathBuf,
}

#[async_trait]
impl SiteOperation for ForgetVolume {
    type Reply = VolumeForgotten;
    const COMMAND: &str = "volume forget";
    const OPERANDS: &[&str] = &["path"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let running = &context.running;
        let services = &running.services;
        let path = self.path.display();
        running.prober.probe_further(VolumeProbeKind::FreeSpace, PROBE_WAIT).await;
        let Some(volume) = running.volumes.all().into_iter().find(|volume| volume.path == self.path) else {
            let volumes = Arc::clone(&running.volumes);
            let fs = Arc::clone(&running.fs);
            let place = self.path.clone();
            let forget = move || volumes.forget_own_mount(&*fs, &place);
            if services.threads.run(Whose::Node, IoClass::Command, forget).await?? {
                return Ok(VolumeForgotten { path: self.path.clone() });
            }
            return Err(AdminError::new(
                ErrorKind::NotFound,
                format!("{path} is no volume: see `roost volume list`"),
            ));
        };
        if volume.role != VolumeRole::Homes {
            return Err(AdminError::new(ErrorKind::Data, format!("{path} is mail.root or mail.alternative")));
        }

        if let Some(user) = services.lifecycle.user_on(&volume).await.map_err(AdminError::try_again)? {
            let why = format!(
                "{user} has mail on {path}: change the user database, and run `roost account relocate -A`. For a deleted \
                 account, see `roost account list --deleted`"
            );
            return Err(AdminError::new(ErrorKind::Data, why));
        }

        let volumes = Arc::clone(&running.volumes);
        services.threads.run(Whose::Node, IoClass::Command, move || volumes.forget(&volume)).await??;
        // This makes them read the list. One that does not answer does so at its next probe.
        context.ask_other_nodes::<VolumesListed>(&ListVolumes).await;
        Ok(VolumeForgotten { path: self.path.clone() })
    }
}
