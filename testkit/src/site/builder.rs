//! Makes sites that replicate with each other. The `sizes` of each method are the numbers of nodes of `a`, `b` and so on.
//!
//! By default, a temporary directory has `users`, `pki/`, a tree `mail-a/` for each site, and a directory `a1/` for each
//! node with the [default paths](super::Paths).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};

use super::machine::temporary_directory;
use super::{Listener, Machine, Role, Site, passwd_file, peer_keys, site_name};
use crate::roost;

/// A node that root starts switches to another user, who must be able to create its sockets and files.
const OPEN_TO_ALL: u32 = 0o777;

pub struct SiteBuilder<'a> {
    binary: PathBuf,
    directory: Option<PathBuf>,
    users: &'a [&'a str],
    listeners: &'static [Listener],
    has_sandbox: bool,
    adjust: Box<dyn Fn(&mut Machine) + 'a>,
    keys: Box<dyn Fn(&Machine) -> String + 'a>,
}

impl<'a> SiteBuilder<'a> {
    pub(super) fn new(binary: &Path) -> Self {
        Self {
            binary: binary.to_owned(),
            directory: None,
            users: &[],
            listeners: &[Listener::Imap, Listener::Lmtp, Listener::Jmap, Listener::AdminHttp, Listener::Peer],
            has_sandbox: true,
            adjust: Box::new(|_| ()),
            keys: Box::new(|_| String::new()),
        }
    }

    /// Uses a directory of the caller instead of a temporary one.
    pub fn directory(self, directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), ..self }
    }

    /// Writes a [`passwd_file`] with these users. Otherwise the caller writes one.
    pub fn users(self, users: &'a [&'a str]) -> Self {
        Self { users, ..self }
    }

    /// By default, nodes have IMAP, LMTP, JMAP, `admin_http` and `peer`.
    pub fn listeners(self, listeners: &'static [Listener]) -> Self {
        Self { listeners, ..self }
    }

    /// For releases that have none.
    pub fn without_sandbox(self) -> Self {
        Self { has_sandbox: false, ..self }
    }

    /// Changes each machine before it gets any file: its paths, its addresses, its binary or its environment.
    pub fn adjust(self, adjust: impl Fn(&mut Machine) + 'a) -> Self {
        Self { adjust: Box::new(adjust), ..self }
    }

    /// Gives each node more configuration, as by [`Machine::set_keys`].
    pub fn keys(self, keys: impl Fn(&Machine) -> String + 'a) -> Self {
        Self { keys: Box::new(keys), ..self }
    }

    /// Makes the sites by files, starts them, and waits until they have settled.
    pub fn start<const N: usize>(&self, sizes: [usize; N]) -> Result<[Site; N]> {
        let mut sites = self.prepare(&sizes)?;
        sites.iter_mut().try_for_each(Site::launch)?;
        sites.iter_mut().try_for_each(Site::wait_until_ready)?;
        sites.iter().try_for_each(Site::wait_until_settled)?;
        into_array(sites)
    }

    /// Makes the sites by tokens. Each node starts and gets its vote before the next one joins. The sites may not have
    /// settled.
    pub fn start_by_tokens<const N: usize>(&self, sizes: [usize; N]) -> Result<[Site; N]> {
        let mut started: Vec<Site> = Vec::new();
        for mut site in self.unconfigured(&sizes)? {
            let [first, others @ ..] = site.nodes.as_mut_slice() else { continue };
            match started.first() {
                None => first.init()?,
                Some(a) => first.join(&a.nodes[0], Role::Site, &[])?,
            };
            self.start_with_keys(first)?;

            for (voters, node) in (2..).zip(others) {
                node.join(first, Role::Node, &[])?;
                self.start_with_keys(node)?;
                first.wait_for_voters(voters)?;
            }
            started.push(site);
        }
        into_array(started)
    }

    fn start_with_keys(&self, node: &mut Machine) -> Result<()> {
        node.set_keys(&(self.keys)(node))?;
        node.start()
    }

    /// Makes the sites by files, and does not start them.
    pub fn prepare(&self, sizes: &[usize]) -> Result<Vec<Site>> {
        let mut sites = self.unconfigured(sizes)?;
        let addresses: Vec<_> = sites.iter().map(Site::peer_addresses).collect();
        if let Some(first) = sites.first() {
            roost::create_ca(&self.binary, &first.path("pki"))?;
        }

        for (slot, site) in sites.iter_mut().enumerate() {
            let others = addresses.iter().enumerate().filter(|(other, _)| *other != slot);
            let peers: String = others.map(|(other, addresses)| peer_keys(other, addresses)).collect();
            if !peers.is_empty() {
                site.replication = format!("[replication]\nslot = {slot}\n{peers}");
            }

            for (index, node) in site.nodes.iter().enumerate() {
                if let Some(sockets) = node.path(&node.paths.admin_socket).parent() {
                    create_if_missing(sockets)?;
                }
                site.issue_certificate(index)?;
                site.write_config(index, &(self.keys)(node))?;
            }
        }
        Ok(sites)
    }

    /// Writes only the users and the machines' directories, for a test that takes each step of the set-up itself.
    pub fn unconfigured(&self, sizes: &[usize]) -> Result<Vec<Site>> {
        let (directory, temporary) = match &self.directory {
            Some(directory) => (directory.clone(), None),
            None => {
                let temporary = temporary_directory(OPEN_TO_ALL)?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        if !self.users.is_empty() {
            fs::write(directory.join("users"), passwd_file(self.users))?;
        }

        let mut sites = Vec::new();
        for (slot, size) in sizes.iter().enumerate() {
            let mut nodes: Vec<Machine> =
                (1..=*size).map(|id| self.machine(&directory, site_name(slot), id)).collect();
            for node in &mut nodes {
                node.temporary.clone_from(&temporary);
                create_if_missing(&node.directory)?;
            }
            sites.push(Site { nodes, directory: directory.clone(), replication: String::new() });
        }
        Ok(sites)
    }

    fn machine(&self, directory: &Path, site: char, id: usize) -> Machine {
        let mut machine = Machine::new(&self.binary, directory, self.listeners);
        machine.directory = directory.join(format!("{site}{id}"));
        machine.sandbox_paths.take_if(|_| !self.has_sandbox);
        machine.site = site;
        machine.id = id;
        machine.paths.mail = format!("../mail-{site}").into();
        machine.paths.users = "../users".into();
        machine.paths.pki = "../pki".into();

        (self.adjust)(&mut machine);
        machine
    }
}

fn create_if_missing(directory: &Path) -> Result<()> {
    if !directory.exists() {
        fs::create_dir(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(OPEN_TO_ALL))?;
    }
    Ok(())
}

fn into_array<const N: usize>(sites: Vec<Site>) -> Result<[Site; N]> {
    sites.try_into().map_err(|_| anyhow!("a site has no node"))
}
