//! Finds out at a node's start whether its site is a copy.
//!
//! The seals show a copy of the files. A machine that was cloned with its disks has intact ones, but it has got an address
//! of its own. So a lone node remembers its address, and asks whether its original still answers there. The other members
//! of a cluster refuse a cloned one by themselves.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use nfs_compat::publish;
use site_claim::SiteClaim;

use super::join_site::JoiningNode;
use super::rehearsal;
use crate::volume::copies::CopyCheck;

/// In `state_dir`.
const ADDRESS_FILE: &str = "peer-address";
const ADDRESS_BYTES_MAX: u64 = 1024;

/// The node must have claimed its tree. `bound` is the address of its peer listener.
pub(super) async fn run(
    node: &JoiningNode<'_>,
    claim: &Arc<SiteClaim>,
    bound: Option<SocketAddr>,
) -> Result<Option<CopyCheck>> {
    // A rehearsal's overlays look like copies, and it reaches nothing anyway.
    if rehearsal::has_begun() {
        return Ok(None);
    }

    let copies = CopyCheck::new(Arc::clone(node.fs), node.config, Arc::clone(claim));
    copies.run().context("cannot find out or record whether this site is a copy")?;
    if let Some(bound) = bound {
        look_for_original(node, &copies, bound).await.context("cannot check this node's former address")?;
    }
    Ok(Some(copies))
}

async fn look_for_original(node: &JoiningNode<'_>, copies: &CopyCheck, bound: SocketAddr) -> Result<()> {
    let state_dir = &node.config.node.state_dir;
    let former = match node.fs.read(&state_dir.join(ADDRESS_FILE), ADDRESS_BYTES_MAX) {
        Err(error) if error.is_not_found() => None,
        bytes => String::from_utf8(bytes?).ok(),
    };

    let is_lone = node.config.cluster.member.len() < 2;
    if let Some(former) = former.as_ref().filter(|former| is_lone && **former != bound.to_string())
        && node.tree.is_other_at(node.config, node.tls, former).await
    {
        copies.record_copied_tree()?;
    }

    let present =
        if bound.ip().is_unspecified() { node.own_address.clone() } else { Some(bound.to_string()) };
    if let Some(present) = present.filter(|present| Some(present) != former.as_ref()) {
        publish(&**node.fs, state_dir, ADDRESS_FILE, present.as_bytes())?;
    }
    Ok(())
}
