//! Checks on real NFS clients that one mail tree has one site, and that a site has one tree.
//!
//! A third host tries to join a site of two nodes with the wrong tree, and to serve the site's tree alone. It then
//! serves a tree of its own, which a clone of it on another host must leave alone.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use testkit::wait;

use super::{Options, Site, layout};
use crate::lab::{self, DISK, Guest, GuestProcess, MOUNT_POINT};
use crate::server::{roost_binary, user};

const TIMEOUT: Duration = Duration::from_secs(120);
const CONFIG: &str = "/run/other.toml";
const IN_USE: &str = "another node is serving";

#[derive(Args, Clone, Debug)]
pub struct TreesArgs {
    #[arg(long, value_enum, default_value = "4.2")]
    pub vers: lab::Version,
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Must run inside the private namespaces.
pub fn run(args: &TreesArgs) -> anyhow::Result<()> {
    let mut site =
        Site::start(&Options { nfs: Some(args.vers), ..Options::without_faults(args.seed, 5, 1) })?;
    let outcome = beside_a_cluster(&site).and_then(|()| beside_a_lone_node(&site));
    outcome.map_err(|error| site.failure_report(&error, &format!("trees --vers {}", args.vers.name())))
}

fn beside_a_cluster(site: &Site) -> anyhow::Result<()> {
    let guest = site.lab()?.client(3)?;
    site.stop_node(3, "stop")?;

    let member = site.node(3)?.config();
    let changes = format!("s|{MOUNT_POINT}/mail|{DISK}/bare|; s|{DISK}/state|{DISK}/new-state|");
    guest.shell(&format!("sed '{changes}' {} > {CONFIG}", member.display()), TIMEOUT)?;
    expect_refusal(guest, "serve", "is not the mail tree that node")?;

    configure_alone(site, guest, "mail")?;
    expect_refusal(guest, "serve", "make both members of one site")?;
    expect_refusal(guest, "cluster rebuild", IN_USE)?;

    site.bring_up(3, "stop")?;
    site.wait_ready(TIMEOUT)?;
    ensure!(
        site.arena.deliver_one(&site.arena.endpoints[2], 0, "afterwards", TIMEOUT),
        "the site takes no mail"
    );
    Ok(())
}

fn beside_a_lone_node(site: &Site) -> anyhow::Result<()> {
    let lab = site.lab()?;
    let original = lab.client(3)?;
    let clone = lab.client(2)?;
    for node in site.nodes() {
        site.take_down(node, "kill-all")?;
    }
    lab.server().shell("mkdir /srv/export/lone && chown nobody /srv/export/lone", TIMEOUT)?;

    configure_alone(site, original, "lone")?;
    let _first_run = serve(original)?;

    // After a change, the clone could be refused as an older copy instead.
    original.shell(&format!("cp -a {DISK}/lone-state {MOUNT_POINT}/cloned"), TIMEOUT)?;
    clone.shell(&format!("cp -a {MOUNT_POINT}/cloned {DISK}/lone-state"), TIMEOUT)?;
    configure_alone(site, clone, "lone")?;
    expect_refusal(clone, "serve", IN_USE)?;

    original
        .shell(&format!("echo 'Subject: survivor' | {}", roost(&format!("save {}", user(0)))?), TIMEOUT)?;
    original.power_off()?;
    lab.boot(original)?;
    configure_alone(site, original, "lone")?;
    let _second_run = serve(original)?;
    let subjects = original.shell(&roost(&format!("fetch {} hdr.subject all", user(0)))?, TIMEOUT)?;
    ensure!(subjects.contains("survivor"), "the message is gone after the power cut: {subjects}");
    Ok(())
}

/// Configures a lone node for the directory `tree` of the export.
fn configure_alone(site: &Site, guest: &Guest, tree: &str) -> anyhow::Result<()> {
    let text = format!(
        "[node]\nid = 1\nstate_dir = \"{DISK}/{tree}-state\"\nadmin_socket = \"/run/other.sock\"\n\
         run_as = \"nobody\"\n[mail]\nroot = \"{MOUNT_POINT}/{tree}\"\n[listen]\nimap = []\nimaps = []\n\
         lmtp = [\"unix:/run/other.lmtp\"]\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"{}\"\n",
        layout::users(site.dir(), 0).display()
    );
    guest.shell(&format!("echo '{text}' > {CONFIG}"), TIMEOUT).map(drop)
}

fn roost(command: &str) -> anyhow::Result<String> {
    Ok(format!("{} --config {CONFIG} {command}", roost_binary()?.display()))
}

fn serve(guest: &Guest) -> anyhow::Result<GuestProcess> {
    let process = guest.start(&["sh".into(), "-c".into(), roost("serve")?], Path::new("/run"), "a3.log")?;
    let status = roost("cluster status")?;
    wait::until(TIMEOUT, || guest.shell(&status, TIMEOUT).ok()).context("the lone node does not start")?;
    Ok(process)
}

fn expect_refusal(guest: &Guest, command: &str, reason: &str) -> anyhow::Result<()> {
    let ran = guest.run_with(&["sh", "-c", &roost(command)?], "", TIMEOUT)?;
    let output = ran.combined_output();
    ensure!(
        !ran.status.success() && output.contains(reason),
        "`{command}` was not refused with `{reason}`:\n{output}"
    );
    Ok(())
}
