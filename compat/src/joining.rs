//! Nodes that are set up with `roost init`, `invite` and `join`, which write their configuration and keys.

use std::path::Path;

use anyhow::Result;
use testkit::site::{Listener, Machine, SiteBuilder};

use crate::deployment::{self, Deployment};
use crate::workplace::Location;

const LISTENERS: [Listener; 5] =
    [Listener::Peer, Listener::AdminHttp, Listener::Imap, Listener::Pop3, Listener::Lmtp];

/// Machines that are not set up yet, unless `archive` has their files.
pub(crate) fn machines(binary: &Path, sites: &[usize], archive: Option<&Path>) -> Result<Deployment> {
    Deployment::make(Location::Any, binary, archive, |builder, directory| {
        by_tokens(builder, directory).unconfigured(sites)
    })
}

/// A running site with this many nodes.
pub(crate) fn site(binary: &Path, size: usize) -> Result<Deployment> {
    Deployment::make(Location::Any, binary, None, |builder, directory| {
        Ok(by_tokens(builder, directory).start_by_tokens([size])?.into())
    })
}

/// Each machine gets a directory below `data/` for what the commands write.
fn by_tokens<'a>(builder: SiteBuilder<'a>, directory: &'a Path) -> SiteBuilder<'a> {
    builder.listeners(&LISTENERS).adjust(move |machine: &mut Machine| {
        deployment::place(machine, directory);
        machine.paths.config = format!("data/etc-{}/roost.toml", machine.name()).into();
        machine.paths.admin_socket = format!("run-{}/admin", machine.name()).into();
    })
}
