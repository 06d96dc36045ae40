//! Stored data: mail trees and state directories that a release wrote, with what its clients saw in them.
//!
//! A fixture is an archive `data/NAME.tar.gz` and the facts `data/NAME.txt`. The facts come from the released binary
//! after it has opened that archive, by the same code that later observes the current build.

mod accounts;
mod backup;
mod bucket;
mod catalog;
mod claim;
mod jmap;
mod jmap_index;
mod joined;
mod populate;
mod private_seen;
mod push;
mod settings;
mod storage;
mod undelete;
mod view;
mod volumes;
mod voters;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};

use crate::deployment::{ADA, Deployment, GRACE, LARGE, Layout, Node, eventually};
use crate::facts::Facts;
use crate::workplace::{self, Location};
use crate::{V0_1, V0_2, is_before};
pub use backup::keeps_ids_at_another_site;
use bucket::Bucket;

pub struct Fixture {
    pub name: &'static str,
    layout: Layout,
    ending: Ending,
    contents: Contents,
}

#[derive(Clone, Copy)]
enum Ending {
    Stopped,
    /// By SIGKILL, so the journals hold changes that no other file has yet.
    Killed,
    /// The mail tree and the state directory are gone, so only a backup has the mail.
    Lost,
}

#[derive(Clone, Copy)]
enum Setup {
    /// The configuration is written anew for each run.
    ByHand,
    /// By `roost init` and `roost join`. The archive has the configuration that they wrote.
    ByTokens,
}

/// The time at which the nodes open an archive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clock {
    Real,
    /// Just after it was made, for data that expires. This needs libfaketime.
    OfArchive,
}

/// This file has the time at which the archive was made, in UNIX seconds.
const MADE_AT: &str = "data/made-at";

/// What a fixture holds, and how to see it.
struct Contents {
    /// The first release that can write it.
    since: &'static str,
    setup: Setup,
    clock: Clock,
    location: Location,
    /// See [`Deployment::prepare`].
    settings: &'static str,
    /// Edits each node's configuration, for the keys that `settings` cannot have.
    configure: fn(&Node) -> Result<()>,
    /// Writes the files that must exist before the first start.
    prepare: fn(&Deployment) -> Result<()>,
    populate: fn(&mut Deployment) -> Result<()>,
    observe: fn(&mut Deployment, &mut Facts) -> Result<()>,
}

/// Only the small accounts, which every fixture has.
const SMALL: Contents = Contents {
    since: V0_2,
    setup: Setup::ByHand,
    clock: Clock::Real,
    location: Location::Any,
    settings: "",
    configure: |_| Ok(()),
    prepare: |_| Ok(()),
    populate: |_| Ok(()),
    observe: observe_site,
};
const PAGED: Contents = Contents { since: V0_1, populate: populate::paged_account, ..SMALL };
const RAFT_SNAPSHOT: Contents = Contents { since: V0_1, populate: populate::raft_snapshot, ..SMALL };
const DIVERGED: Contents =
    Contents { since: V0_1, populate: populate::diverged_sites, observe: observe_sites, ..SMALL };

pub const FIXTURES: [Fixture; 33] = [
    Fixture::new("maildir-stopped", &[1], "maildir", Ending::Stopped, PAGED),
    Fixture::new("maildir-killed", &[1], "maildir", Ending::Killed, PAGED),
    Fixture::new("mdbox-stopped", &[1], "mdbox", Ending::Stopped, PAGED),
    Fixture::new("mdbox-killed", &[1], "mdbox", Ending::Killed, PAGED),
    Fixture::new("sdbox-stopped", &[1], "sdbox", Ending::Stopped, PAGED),
    Fixture::new("sdbox-killed", &[1], "sdbox", Ending::Killed, PAGED),
    Fixture::new("three-nodes", &[3], "maildir", Ending::Killed, RAFT_SNAPSHOT),
    Fixture::new("two-sites", &[1, 1], "maildir", Ending::Stopped, DIVERGED),
    Fixture::new("maildir-encrypted", &[1], "maildir", Ending::Stopped, storage::ENCRYPTED),
    Fixture::new("mdbox-encrypted", &[1], "mdbox", Ending::Killed, storage::ENCRYPTED),
    Fixture::new("sdbox-compressed", &[1], "sdbox", Ending::Stopped, storage::COMPRESSED),
    Fixture::new("objects", &[1], "objects", Ending::Killed, storage::OBJECTS),
    Fixture::new("mbox", &[1], "maildir", Ending::Stopped, storage::MBOX),
    Fixture::new("holds", &[1], "maildir", Ending::Stopped, accounts::HOLDS),
    Fixture::new("app-passwords", &[1], "maildir", Ending::Killed, accounts::APP_PASSWORDS),
    Fixture::new("virtual-mailboxes", &[1], "maildir", Ending::Stopped, accounts::VIRTUAL_MAILBOXES),
    Fixture::new("changed-accounts", &[1, 1], "maildir", Ending::Stopped, accounts::CHANGED),
    Fixture::new("owed-deletion", &[1, 1], "maildir", Ending::Stopped, accounts::OWED_DELETION),
    Fixture::new("catalog", &[1], "maildir", Ending::Stopped, catalog::RENAMED),
    Fixture::new("backup", &[1], "maildir", Ending::Lost, backup::PLAIN),
    Fixture::new("backup-encrypted", &[1], "mdbox", Ending::Lost, backup::ENCRYPTED),
    Fixture::new("joined-site", &[3], "maildir", Ending::Stopped, joined::WITH_ARBITER),
    Fixture::new("private-seen", &[1], "maildir", Ending::Killed, private_seen::SHARED_AND_PUBLIC),
    Fixture::new("jmap", &[1], "maildir", Ending::Killed, jmap::IDS_AND_STATES),
    Fixture::new("stored-settings", &[3], "maildir", Ending::Stopped, settings::STORED),
    Fixture::new("objects-claim", &[1], "objects", Ending::Stopped, claim::OF_OBJECTS),
    Fixture::new("jmap-index", &[1], "mdbox", Ending::Killed, jmap_index::SAVED),
    Fixture::new("jmap-push", &[1], "maildir", Ending::Killed, push::SUBSCRIPTION),
    Fixture::new("backup-new-tree", &[1], "maildir", Ending::Lost, backup::OF_NEW_TREE),
    Fixture::new("volumes", &[1], "maildir", Ending::Stopped, volumes::SEVERAL),
    Fixture::new("maildir-deleted", &[1], "maildir", Ending::Stopped, undelete::KEPT),
    Fixture::new("mdbox-deleted", &[1], "mdbox", Ending::Killed, undelete::KEPT),
    Fixture::new("voters", &[4], "maildir", Ending::Killed, voters::WITH_LEARNER),
];

impl Fixture {
    const fn new(
        name: &'static str,
        sites: &'static [usize],
        format: &'static str,
        ending: Ending,
        contents: Contents,
    ) -> Self {
        Self { name, layout: Layout { sites, format, standby: false }, ending, contents }
    }

    /// Whether a release must have this fixture.
    pub fn is_in(&self, release: &Path) -> bool {
        !is_before(release, self.contents.since)
    }

    pub fn needs_bucket(&self) -> bool {
        self.layout.format == "objects"
    }

    pub fn needs_faketime(&self) -> bool {
        self.contents.clock == Clock::OfArchive
    }

    /// Fails if this fixture needs mounts, and the machine does not allow them.
    pub fn check_right_to_mount(&self) -> Result<()> {
        match self.contents.location {
            Location::Any => Ok(()),
            Location::Fixed => workplace::enter_mount_namespace(),
        }
    }

    /// The file with the facts of this fixture.
    pub fn file(&self, release: &Path) -> PathBuf {
        release.join("data").join(format!("{}.txt", self.name))
    }

    fn archive(&self, release: &Path) -> PathBuf {
        self.file(release).with_extension("tar.gz")
    }

    /// Generates the archive with `binary` if it is missing, then records the facts that `binary` shows after
    /// opening it.
    pub fn record(&self, binary: &Path, release: &Path) -> Result<()> {
        if !self.archive(release).exists() {
            self.write_data(binary, release)?;
        }
        let facts = self.observe(binary, release)?;
        self.observe(binary, release)?.ensure_includes(&facts).context("the facts differ from run to run")?;
        facts.write(&self.file(release))
    }

    /// Prepares the nodes, and starts the S3 server if they need one.
    fn prepare(&self, binary: &Path, archive: Option<&Path>) -> Result<(Deployment, Option<Bucket>)> {
        let bucket = self.needs_bucket().then(Bucket::start).transpose()?;
        let settings = bucket.as_ref().map(Bucket::settings).unwrap_or_default() + self.contents.settings;
        let deployment = match self.contents.setup {
            Setup::ByHand => {
                Deployment::prepare_at(self.contents.location, binary, self.layout, archive, &settings)?
            }
            Setup::ByTokens => joined::prepare(binary, self.layout.sites, archive)?,
        };

        deployment.nodes.iter().try_for_each(self.contents.configure)?;
        Ok((deployment, bucket))
    }

    fn write_data(&self, binary: &Path, release: &Path) -> Result<()> {
        let (deployment, bucket) = self.prepare(binary, None)?;
        (self.contents.prepare)(&deployment)?;

        let mut deployment = deployment.launch()?;
        populate::small_accounts(&deployment.nodes[0])?;
        (self.contents.populate)(&mut deployment)?;

        for node in &mut deployment.nodes {
            match self.ending {
                Ending::Stopped => node.stop()?,
                Ending::Killed | Ending::Lost => node.kill(),
            }
        }
        if matches!(self.ending, Ending::Lost) {
            for directory in ["data/mail-a", "data/state-a1"] {
                fs::remove_dir_all(deployment.path(directory))?;
            }
        }
        if let Some(bucket) = &bucket {
            bucket.download(&deployment)?;
        }
        if self.needs_faketime() {
            fs::write(deployment.path(MADE_AT), unix_s()?.to_string())?;
        }
        deployment.archive(&self.archive(release))
    }

    /// Opens the data of a release with `binary`, and compares what clients see.
    pub fn check(&self, binary: &Path, release: &Path) -> Result<()> {
        let file = self.file(release);
        let checked =
            Facts::read(&file).and_then(|released| self.observe(binary, release)?.ensure_includes(&released));
        checked.with_context(|| format!("this build is incompatible with {}", file.display()))
    }

    fn observe(&self, binary: &Path, release: &Path) -> Result<Facts> {
        let (mut deployment, bucket) = self.prepare(binary, Some(&self.archive(release)))?;
        if self.needs_faketime() {
            let made_at: i64 = fs::read_to_string(deployment.path(MADE_AT))?.parse()?;
            let offset_s = made_at + 2 - unix_s()?;
            for node in &mut deployment.nodes {
                node.shift_clock(offset_s)?;
            }
        }
        if let Some(bucket) = &bucket {
            bucket.upload(&deployment)?;
        }
        let mut deployment = deployment.launch()?;

        let mut facts = Facts::default();
        let observed = (self.contents.observe)(&mut deployment, &mut facts)
            .and_then(|()| deployment.nodes.iter().try_for_each(ensure_nothing_healed));
        observed.with_context(|| format!("the nodes logged:\n{}", deployment.logs()))?;
        Ok(facts)
    }
}

fn unix_s() -> Result<i64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs().try_into()?)
}

/// A build that cannot read a file may rebuild it and show the same mail. That must not pass.
fn ensure_nothing_healed(node: &Node) -> Result<()> {
    let heals = &node.json("stats")?["metrics"]["roost_heals_total"];
    ensure!(heals.is_null(), "a node treated released data as damaged ({heals})");
    Ok(())
}

fn observe_site(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let node = &deployment.nodes[0];
    for user in [ADA, GRACE, LARGE] {
        view::account(node, user, user, facts)?;
    }
    view::journal(node, ADA, ADA, facts)?;
    // The accounts must also accept changes: a retried delivery is stored once, and a new one gets the next
    // UID.
    for (user, subject) in
        [(ADA, populate::LAST_DELIVERY), (ADA, "after"), (ADA, "filed-after"), (LARGE, "after")]
    {
        node.deliver(user, subject)?;
    }
    for user in [ADA, LARGE] {
        view::counters(node, user, &format!("{user} after new mail"), facts)?;
    }
    Ok(())
}

/// The sites were stopped while replication was paused. Each must show its own changes, and then merge the other's.
fn observe_sites(deployment: &mut Deployment, facts: &mut Facts) -> Result<()> {
    let [a, b] = deployment.pair()?;
    for (site, node) in [("a", a), ("b", b)] {
        view::account(node, ADA, &format!("site {site}, paused"), facts)?;
        view::journal(node, ADA, &format!("site {site}, paused"), facts)?;
    }
    eventually("replication resumes", || b.json("replication resume a"))?;
    a.wait_until_same(ADA, "b")?;
    for (site, node) in [("a", a), ("b", b)] {
        view::contents(node, ADA, &format!("site {site}, merged"), facts)?;
    }
    Ok(())
}
