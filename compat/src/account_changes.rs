//! Deletions and renames across releases: after an upgrade, beside a release, and after a rollback to it.
//!
//! Each user's first message has the user's name as its subject, so an INBOX shows whose account it is.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::deployment::{ADA, Deployment, GRACE, LARGE, LOVELACE, Layout, Node, PASSWORD, eventually};
use crate::{V0_3, releases};

/// The binaries of a release and of this build.
pub struct Builds<'a> {
    pub previous: &'a Path,
    pub current: &'a Path,
}

/// Opens a release's tree after Grace has left, and after `userdb_account` has given Ada's account a new name.
pub fn after_upgrade(binary: &Path, release: &Path) -> Result<()> {
    let archive = release.join("data/mdbox-stopped.tar.gz");
    let layout = Layout { format: "mdbox", ..layout(&[1]) };
    let deployment = Deployment::prepare(binary, layout, Some(&archive), "")?;
    let line = |user, account| format!("{user}:{{PLAIN}}{PASSWORD}::::::userdb_account={account}\n");
    std::fs::write(deployment.path("users"), line(LOVELACE, ADA) + &line(ADA, "ada2@example.org"))?;

    run(deployment, |deployment| {
        let node = &deployment.nodes[0];
        eventually("the accounts without users are listed", || {
            let list = node.json("account list")?;
            let rows = list.as_array().context("no list")?;
            let is_listed = |user: &&str| rows.iter().any(|row| row["user"] == *user && row["used"] == true);
            ensure!([GRACE, LARGE, LOVELACE].iter().all(is_listed), "{list}");
            Ok(())
        })?;

        node.deliver(ADA, "next")?;
        expect(deployment, "ada", &["next"])?;
        expect(deployment, "lovelace", &["one", "two", "five", "last"])
    })
}

/// Opens a tree in which release 0.3.0 has left a renamed account in the directory of its first name.
pub fn relocation(binary: &Path) -> Result<()> {
    let release =
        releases().into_iter().find(|release| release.ends_with(V0_3)).context("no such release")?;
    let deployment =
        Deployment::prepare(binary, layout(&[1]), Some(&release.join("data/catalog.tar.gz")), "")?;
    deployment.nodes[0].edit_config("path = \"users\"", "path = \"data/users\"")?;
    let former = deployment.path("data/mail-a/example.org/ada");

    run(deployment, |deployment| {
        let node = &deployment.nodes[0];
        let all_mail = format!("fetch {LOVELACE} text all");
        let before = node.json(&all_mail)?;
        eventually("the verdict names the home", || {
            let verdict = node.run("check", "")?.combined_output();
            ensure!(verdict.contains("example.org/ada") && verdict.contains("account relocate"), "{verdict}");
            Ok(())
        })?;

        node.json("account relocate -A")?;
        ensure!(!former.exists(), "the home has not moved");
        ensure!(node.json(&all_mail)? == before, "the mail has changed");

        // A node doubts its clock if it was stopped more than a day ago, as this tree's was.
        node.json("purge -A --trust-clock")?;
        eventually("all is well", || node.json("check")).map(drop)
    })
}

/// Runs the release on the first node and this build on the others, and then upgrades that node.
/// `sites` has the number of nodes of each site.
pub fn side_by_side(builds: &Builds, sites: &'static [usize]) -> Result<()> {
    run(prepare(builds.previous, sites)?, |deployment| {
        restart(&mut deployment.nodes[1..], builds.current)?;
        for (node, users) in USERS.iter().enumerate() {
            users.fill(deployment)?;
            if sites.len() == 1 {
                users.move_to(deployment, node)?;
            }
            users.change(&deployment.nodes[node])?;
            users.check_and_reuse(deployment, 1 - node)?;
        }

        restart(&mut deployment.nodes[..1], builds.current)?;
        USERS.iter().try_for_each(|users| users.check_reused(deployment))
    })
}

/// Changes accounts with this build, rolls two sites back, changes other accounts, and upgrades again.
pub fn across_rollback(builds: &Builds) -> Result<()> {
    run(prepare(builds.current, &[1, 1])?, |deployment| {
        USERS.iter().try_for_each(|users| users.fill(deployment))?;
        for (users, next) in USERS.iter().zip([builds.previous, builds.current]) {
            users.change(&deployment.nodes[0])?;
            restart(&mut deployment.nodes, next)?;
            users.check_and_reuse(deployment, 1)?;
        }

        USERS.iter().try_for_each(|users| users.check_reused(deployment))?;
        restart(&mut deployment.nodes, builds.previous)?;
        USERS.iter().try_for_each(|users| users.check_reused(deployment))
    })
}

/// The local parts of the names in one deletion and one rename.
struct Users {
    deleted: &'static str,
    from: &'static str,
    to: &'static str,
}

const USERS: [Users; 2] = [
    Users { deleted: "alan", from: "ada", to: "lovelace" },
    Users { deleted: "edsger", from: "grace", to: "hopper" },
];

impl Users {
    fn fill(&self, deployment: &Deployment) -> Result<()> {
        for user in [self.deleted, self.from] {
            deployment.nodes[0].deliver(&address(user), user)?;
            expect(deployment, user, &[user])?;
        }
        Ok(())
    }

    /// Within a site, the account's owner runs a command.
    fn move_to(&self, deployment: &Deployment, node: usize) -> Result<()> {
        for user in [self.deleted, self.from] {
            let command = format!("cluster move {} a{}", address(user), node + 1);
            eventually("the account moves", || deployment.nodes[node].json(&command))?;
        }
        Ok(())
    }

    fn change(&self, node: &Node) -> Result<()> {
        let rename = format!("account rename {} {}", address(self.from), address(self.to));
        eventually("the account is renamed", || node.json(&rename))?;
        node.json(&format!("account delete {} --yes", address(self.deleted))).map(drop)
    }

    fn check_and_reuse(&self, deployment: &Deployment, node: usize) -> Result<()> {
        expect(deployment, self.deleted, &[])?;
        expect(deployment, self.from, &[])?;
        expect(deployment, self.to, &[self.from])?;

        for (user, subject) in [(self.deleted, "recreated"), (self.from, "successor"), (self.to, "renamed")] {
            deployment.nodes[node].deliver(&address(user), subject)?;
        }
        self.check_reused(deployment)
    }

    fn check_reused(&self, deployment: &Deployment) -> Result<()> {
        expect(deployment, self.deleted, &["recreated"])?;
        expect(deployment, self.from, &["successor"])?;
        expect(deployment, self.to, &[self.from, "renamed"])
    }
}

fn address(user: &str) -> String {
    format!("{user}@example.org")
}

pub(crate) fn layout(sites: &'static [usize]) -> Layout {
    Layout { sites, format: "maildir", standby: false }
}

fn prepare(binary: &Path, sites: &'static [usize]) -> Result<Deployment> {
    let deployment = Deployment::prepare(binary, layout(sites), None, "")?;
    let names = USERS.iter().flat_map(|users| [users.deleted, users.from, users.to]);
    let lines: Vec<_> = names.map(|user| format!("{}:{{PLAIN}}{PASSWORD}\n", address(user))).collect();
    std::fs::write(deployment.path("users"), lines.concat())?;
    Ok(deployment)
}

/// Starts the nodes, and adds their logs to a failure.
pub(crate) fn run(deployment: Deployment, steps: impl FnOnce(&mut Deployment) -> Result<()>) -> Result<()> {
    let mut deployment = deployment.launch()?;
    steps(&mut deployment).with_context(|| format!("the nodes logged:\n{}", deployment.logs()))
}

pub(crate) fn restart(nodes: &mut [Node], binary: &Path) -> Result<()> {
    for node in nodes {
        node.binary = binary.to_owned();
        node.restart()?;
    }
    Ok(())
}

/// Waits until every node shows these subjects in the user's INBOX.
pub(crate) fn expect(deployment: &Deployment, user: &str, subjects: &[&str]) -> Result<()> {
    deployment.nodes.iter().try_for_each(|node| node.wait_for_inbox(&address(user), subjects))
}
