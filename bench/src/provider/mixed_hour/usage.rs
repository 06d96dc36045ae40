//! What all nodes hold at one moment.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Result;
use jepsen::server::{Server, open_files};

use crate::provider::nodes::Deployment;

pub(super) const NAMES: [&str; 5] =
    ["Memory, MiB", "Descriptors", "Threads", "Mail volumes without the mail, KiB", "State directories, KiB"];
/// The directories that have messages, including removed ones that are still kept, and the file that reserves space.
const UNCOUNTED: [&str; 5] = ["cur", "new", "tmp", "hold", "ballast"];

/// In the order of [`NAMES`].
pub(super) fn sample(deployment: &Deployment) -> Result<[u64; NAMES.len()]> {
    let nodes = deployment.all_nodes();
    let mut descriptors = 0;
    let mut threads = 0;
    for pid in nodes.iter().filter_map(Server::pid) {
        descriptors += open_files(pid)? as u64;
        threads += fs::read_dir(format!("/proc/{pid}/task"))?.count() as u64;
    }

    let sites = [deployment.node(0)].into_iter().chain(deployment.remote());
    let volumes = sites.map(|node| kib_beside_mail(&node.mail_root())).sum();
    let states = nodes.iter().map(|node| kib_beside_mail(&node.dir().join("state"))).sum();
    Ok([deployment.resident_mib()?, descriptors, threads, volumes, states])
}

/// Files come and go meanwhile, so errors are passed over.
fn kib_beside_mail(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let others = entries.filter(|entry| !UNCOUNTED.iter().any(|name| entry.file_name() == *name));
    let kib = |entry: fs::DirEntry| {
        let file = entry.metadata().ok()?;
        Some(if file.is_dir() { kib_beside_mail(&entry.path()) } else { file.blocks() / 2 })
    };
    others.filter_map(kib).sum()
}
