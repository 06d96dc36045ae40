//! Makes the first account so large that its owner keeps it in pages on disk instead of in memory.
//!
//! A paged account is opened, changed and handed over by other code than a small one. The messages are delivered
//! and recorded like all others, so the checkers cover each of them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};

use super::Site;
use crate::client::lmtp::Lmtp;

/// A node writes pages only while 256 MiB stay free on its state disk.
pub(super) const DISK_BYTES: u64 = 512 << 20;
/// The server pages an account of at least 2,000 messages when it writes a checkpoint.
const MESSAGES_MIN: usize = 2_000;
const MESSAGES_MAX: usize = 20_000;
const CONNECTIONS: usize = 10;
const MESSAGES_PER_CONNECTION: usize = 25;
const PATIENCE: Duration = Duration::from_secs(60);

/// Delivers to the first account until a node has written its pages.
pub(super) fn fill(site: &Site) -> anyhow::Result<()> {
    let batch = CONNECTIONS * MESSAGES_PER_CONNECTION;
    for delivered in (0..MESSAGES_MAX).step_by(batch) {
        if delivered >= MESSAGES_MIN && is_paged(site)? {
            println!("the first account is paged at {delivered} messages");
            return Ok(());
        }
        std::thread::scope(|scope| {
            let connections: Vec<_> = (delivered..delivered + batch)
                .step_by(MESSAGES_PER_CONNECTION)
                .map(|first| scope.spawn(move || deliver(site, first)))
                .collect();
            connections.into_iter().try_for_each(|thread| thread.join().ok().context("a client panicked")?)
        })?;
    }
    bail!("no node paged the account at {MESSAGES_MAX} messages")
}

fn deliver(site: &Site, first: usize) -> anyhow::Result<()> {
    let node = site.arena.doors.first().context("the site has no node")?;
    let mut lmtp = Lmtp::connect(node.lmtp, PATIENCE)?;
    for number in first..first + MESSAGES_PER_CONNECTION {
        site.arena.deliver(&mut lmtp, 0, &format!("fill-{number}"), &[0])?;
    }
    Ok(lmtp.quit()?)
}

fn is_paged(site: &Site) -> anyhow::Result<bool> {
    for number in site.nodes() {
        if has_pages(&site.node(number)?.state()) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_pages(path: &Path) -> bool {
    let mut entries = path.read_dir().into_iter().flatten().flatten();
    path.extension().is_some_and(|extension| extension == "pages")
        || entries.any(|entry| has_pages(&entry.path()))
}
