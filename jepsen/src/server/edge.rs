//! Runs an edge on loopback in front of some full nodes.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::process::ServerProcess;
use testkit::{reserve_port, roost};

use super::{START_TIMEOUT, roost_binary};

pub struct Edge {
    pub imap: SocketAddr,
    pub imaps: SocketAddr,
    pub pop3: SocketAddr,
    http: SocketAddr,
    process: ServerProcess,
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
        let own = dir.join(&name);
        let run_as = roost::run_as();
        fs::copy(dir.join("pki/ca.pem"), own.join("ca.pem"))?;
        let config = format!(
            "[node]\nrole = 'edge'\nid = {id}\n{run_as}\n[listen]\nimap = '{imap}'\nimaps = '{imaps}'\n\
             pop3 = '{pop3}'\nadmin_http = '{http}'\n[cluster]\nsite = '{site}'\n\
             [cluster.tls]\nca = 'ca.pem'\ncertificate = '{name}.pem'\nkey = '{name}.key'\n{members}"
        );
        fs::write(own.join("roost.toml"), config)?;
        let process =
            roost::serve(&mut Command::new(roost_binary()?), &own.join("roost.toml"), &own.join("log"))?;
        Ok(Self { imap, imaps, pop3, http, process })
    }

    pub fn wait_ready(&self) -> Result<()> {
        testkit::wait::until(START_TIMEOUT, || roost::is_ready(self.http).then_some(()))
            .context("an edge did not become ready")
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}
