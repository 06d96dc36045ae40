//! Writes the files that nodes need: certificates from `roost cluster pki`, the user file and the
//! configuration.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use testkit::process::chown_to_server;
use testkit::roost::{TOKEN, create_ca, issue_certificate, run_as};

use super::node::Node;
use super::volumes::Homes;
use super::{Options, user_database, volume_watch};
use crate::hosts::HostNumber;
use crate::hosts::name_servers::name_of;
use crate::nemesis::Kind;
use crate::server::edge::Edge;
use crate::server::roost_binary;

pub(super) const IMAP: u16 = 143;
pub(super) const POP3: u16 = 110;
pub(super) const LMTP: u16 = 24;
pub(super) const HTTP: u16 = 8080;
pub(super) const PEER: u16 = 7001;
const VOTERS_KEY: &str = "voters = ";

/// Returns the name of a site: `a` for 0 and `b` for 1.
pub(super) fn letter(site: HostNumber) -> char {
    char::from(b'a' + site)
}

pub(super) fn name(site: HostNumber, node: HostNumber) -> String {
    format!("{}{node}", letter(site))
}

/// The mail root of a site whose nodes run in network namespaces.
pub(super) fn mail(dir: &Path, site: HostNumber) -> PathBuf {
    dir.join(format!("mail-{}", letter(site)))
}

pub(super) fn users(dir: &Path, site: HostNumber) -> PathBuf {
    dir.join(format!("users-{}", letter(site)))
}

/// Replaces the post-login program with one that has these line ends.
pub(crate) fn write_login_program(dir: &Path, line_end: &str) -> anyhow::Result<()> {
    let new = dir.join("post-login.new");
    fs::write(&new, "#!/bin/sh\nexec \"$@\"\n".replace('\n', line_end))?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    Ok(fs::rename(new, dir.join("post-login"))?)
}

/// Writes the users, certificates and configuration, and creates the mail roots.
pub(super) fn write(dir: &Path, nodes: &[&Node], options: &Options, mail_keys: &str) -> anyhow::Result<()> {
    create_ca(&roost_binary()?, &dir.join("pki"))?;
    for node in nodes {
        let site = letter(node.site).to_string();
        issue_certificate(&roost_binary()?, &dir.join("pki"), &site, node.number.into(), node.address())?;
        if is_arbiter(node, options) {
            issue_arbiter_certificate(dir, node)?;
        }
    }
    chown_to_server(dir)?;
    write_login_program(dir, "\n")?;
    for site in 0..options.sites {
        let count = volume_watch::accounts(options).end;
        fs::write(users(dir, site), Homes::of(options).passwd_file(dir, site, count))?;
        chown_to_server(&users(dir, site))?;

        fs::create_dir_all(mail(dir, site))?;
        chown_to_server(&mail(dir, site))?;
    }
    for node in nodes {
        let text = if is_arbiter(node, options) {
            arbiter_config(dir, node, nodes, options)
        } else {
            config(dir, node, nodes, options, mail_keys)?
        };
        fs::write(node.config(), text)?;
        chown_to_server(&node.config())?;
    }
    Ok(())
}

pub(super) fn is_arbiter(node: &Node, options: &Options) -> bool {
    options.arbiter && node.number == options.nodes
}

fn issue_arbiter_certificate(dir: &Path, node: &Node) -> anyhow::Result<()> {
    let pki = dir.join("pki");
    let id = node.number.to_string();
    let mut issue = Command::new(roost_binary()?);
    issue.args(["cluster", "pki", "issue", "--arbiter", "--site", "a", "--node", &id]).arg(&pki);
    anyhow::ensure!(issue.output()?.status.success(), "cannot issue the arbiter's certificate");

    ["pem", "key"].iter().try_for_each(|kind| chown_to_server(&pki.join(format!("a-arbiter-{id}.{kind}"))))
}

fn arbiter_config(dir: &Path, node: &Node, nodes: &[&Node], options: &Options) -> String {
    format!(
        "[node]\nid = {id}\nrole = \"arbiter\"\nstate_dir = \"{state}\"\n{run_as}\n\
         [listen]\nadmin_http = [\"{address}:{HTTP}\"]\npeer = \"{address}:{PEER}\"\n\n\
         [metrics]\ntoken = \"{TOKEN}\"\n\n[cluster]\nlease = \"{lease}s\"\n\n\
         [cluster.tls]\nca = \"{here}/pki/ca.pem\"\ncertificate = \"{here}/pki/a-arbiter-{id}.pem\"\n\
         key = \"{here}/pki/a-arbiter-{id}.key\"\n\n{members}",
        id = node.number,
        state = node.state().display(),
        run_as = run_as(),
        address = node.address(),
        lease = options.lease,
        here = dir.display(),
        members = voters(node.site, nodes, options),
    )
}

/// The arbiter's entry is the last one.
fn voters(site: HostNumber, nodes: &[&Node], options: &Options) -> String {
    members(site, nodes, options) + if options.arbiter { "arbiter = true\n" } else { "" }
}

fn config(
    dir: &Path,
    node: &Node,
    nodes: &[&Node],
    options: &Options,
    mail_keys: &str,
) -> anyhow::Result<String> {
    let Options { lease, observe, format, .. } = options;
    let run_as = run_as();
    let (id, name, address) = (node.number, node.name(), node.address());
    let (site, here) = (letter(node.site), dir.display());
    let has_program = options.nemeses.contains(&Kind::LoginProgram);
    let program = if has_program {
        format!("[[auth.post_login]]\ncommand = [\"{here}/post-login\"]\n")
    } else {
        String::new()
    };
    let passdb = if options.nemeses.contains(&Kind::NodeQueries) {
        user_database::create(&node.user_database(), &users(dir, node.site))?
    } else {
        format!("driver = \"passwd-file\"\npath = \"{}\"\n", users(dir, node.site).display())
    };
    let sandbox = Homes::of(options).sandbox_keys();
    Ok(format!(
        "[node]\nid = {id}\nname = \"{name}\"\nstate_dir = \"{state}\"\nadmin_socket = \"{socket}\"\n{sandbox}{run_as}\n\
         [mail]\nroot = \"{mail}\"\nformat = \"{format}\"\nobserve = \"{observe}\"\n{mail_keys}\n\
         [listen]\nimap = [\"{address}:{IMAP}\"]\nimaps = []\npop3 = [\"{address}:{POP3}\"]\n\
         lmtp = [\"{address}:{LMTP}\"]\nadmin_http = [\"{address}:{HTTP}\"]\npeer = \"{address}:{PEER}\"\n\n\
         [auth]\nplaintext_without_tls = \"always\"\n\n[[auth.passdb]]\n{passdb}\n\
         {program}[limits]\ndrain_timeout = \"{drain}s\"\n\n\
         [metrics]\ntoken = \"{TOKEN}\"\n\n[cluster]\nsite = \"{site}\"\nlease = \"{lease}s\"\n{limit}\n\
         [cluster.tls]\nca = \"{here}/pki/ca.pem\"\ncertificate = \"{here}/pki/{site}-{id}.pem\"\n\
         key = \"{here}/pki/{site}-{id}.key\"\n\n{members}{others}",
        mail = node.mail(&mail(dir, node.site)).display(),
        limit = options.voters.map(|most| format!("{VOTERS_KEY}{most}\n")).unwrap_or_default(),
        drain = super::node::DRAIN.as_secs(),
        state = node.state().display(),
        socket = node.socket().display(),
        members = voters(node.site, nodes, options),
        others = replication_config(dir, node.site, nodes, options),
    ))
}

/// Replaces `cluster.voters` in a node's file. The file stays whole for a node that is starting.
pub(crate) fn set_voters(config: &Path, most: u8) -> anyhow::Result<()> {
    let text = fs::read_to_string(config)?;
    let old =
        text.lines().find(|line| line.starts_with(VOTERS_KEY)).context("this fault requires --voters")?;

    let new = config.with_extension("new");
    fs::write(&new, text.replace(old, &format!("{VOTERS_KEY}{most}")))?;
    chown_to_server(&new)?;
    Ok(fs::rename(new, config)?)
}

/// Starts an edge that has this node's number and serves its whole site.
pub(super) fn start_edge(dir: &Path, node: &Node, nodes: &[Node], options: &Options) -> anyhow::Result<Edge> {
    Edge::start(
        dir,
        &letter(node.site).to_string(),
        node.number,
        &members(node.site, &nodes.iter().collect::<Vec<_>>(), options),
    )
}

fn peer_address(node: &Node, options: &Options) -> String {
    let host = if options.has_names() { name_of(node.number) } else { node.address().to_string() };
    format!("{host}:{PEER}")
}

fn members(site: HostNumber, nodes: &[&Node], options: &Options) -> String {
    let ours = nodes.iter().filter(|node| node.site == site);
    ours.map(|node| {
        format!("[[cluster.member]]\nid = {}\npeer = \"{}\"\n", node.number, peer_address(node, options))
    })
    .collect()
}

/// Returns the `[replication]` configuration that describes the peer sites.
fn replication_config(dir: &Path, own: HostNumber, nodes: &[&Node], options: &Options) -> String {
    let others = (0..options.sites).filter(|site| *site != own).map(|site| {
        let there = nodes.iter().filter(|node| node.site == site);
        let peers: Vec<String> = there.map(|node| peer_address(node, options)).collect();
        let (name, ca) = (letter(site), dir.join("pki/ca.pem"));
        format!(
            "[[replication.site]]\nname = \"{name}\"\nslot = {site}\nca = \"{}\"\npeers = {peers:?}\n",
            ca.display()
        )
    });
    let others: String = others.collect();
    if others.is_empty() { others } else { format!("[replication]\nslot = {own}\n{others}") }
}
