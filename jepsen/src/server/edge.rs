//! Runs an edge on loopback in front of some full nodes.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use testkit::reserve_port;

use super::{START_TIMEOUT, is_ready, roost_binary, unprivileged};

pub struct Edge {
    pub imap: SocketAddr,
    pub imaps: SocketAddr,
    pub pop3: SocketAddr,
    http: SocketAddr,
    child: Child,
}

impl Edge {
    /// `dir` has the CA in `pki`, and `members` is the TOML of `[[cluster.member]]`.
    pub fn start(dir: &Path, site: &str, id: u8, members: &str) -> Result<Self> {
        let (name, [imap, imaps, pop3, http]) =
            (format!("{site}-edge-{id}"), [(); 4].map(|()| reserve_port()));
        let issued = Command::new(roost_binary()?)
            .args(format!("cluster pki issue pki --edge --site {site} --node {id} --out {name}").split(' '))
            .current_dir(dir)
            .output()?;
        ensure!(issued.status.success(), "{issued:?}");
        let (own, run_as) = (dir.join(&name), unprivileged()?.map_or("", |_| "run_as = 'nobody'"));
        fs::copy(dir.join("pki/ca.pem"), own.join("ca.pem"))?;
        let config = format!(
            "[node]\nrole = 'edge'\nid = {id}\n{run_as}\n[listen]\nimap = '{imap}'\nimaps = '{imaps}'\n\
             pop3 = '{pop3}'\nadmin_http = '{http}'\n[cluster]\nsite = '{site}'\n\
             [cluster.tls]\nca = 'ca.pem'\ncertificate = '{name}.pem'\nkey = '{name}.key'\n{members}"
        );
        fs::write(own.join("roost.toml"), config)?;
        let child = Command::new(roost_binary()?)
            .args(["serve", "--until-stdin-ends", "--config"])
            .arg(own.join("roost.toml"))
            .stdin(Stdio::piped())
            .stderr(fs::File::create(own.join("log"))?)
            .process_group(0)
            .spawn()?;
        Ok(Self { imap, imaps, pop3, http, child })
    }

    pub fn wait_ready(&self) -> Result<()> {
        crate::wait::until(START_TIMEOUT, || is_ready(self.http).then_some(()))
            .context("an edge did not become ready")
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Edge {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
