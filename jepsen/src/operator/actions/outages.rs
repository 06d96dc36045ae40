//! Outages, during which the operator goes on working (`docs/recover/when-a-site-is-lost.md`).

use anyhow::Result;
use testkit::proxy::Proxy;

use super::Step;
use crate::operator::clients::Task;
use crate::operator::run::{Outage, Run};
use crate::operator::site::{SITE_NAMES, SiteId, other};

pub(super) fn cut(run: &mut Run) -> Result<Step> {
    run.wait_for_pending_site()?;

    part(run)?;
    try_unconfirmed_delivery(run)?;
    Ok(Step::Taken)
}

pub(super) fn part(run: &mut Run) -> Result<()> {
    run.journal.note("  cut the link");
    run.each_link(Proxy::cut);
    switch_link_to_cluster(run, "pause")?;
    run.model().begin_outage(Outage::Cut);
    run.outage = Some(Outage::Cut);
    Ok(())
}

/// The background clients try this too, but the outage may be short. A refusal takes until the site has noticed the
/// outage, so only the person with the most names is tried.
fn try_unconfirmed_delivery(run: &mut Run) -> Result<()> {
    let site = run.pick_active_site();
    let people = run.clients.users_at(site).into_iter().filter(|person| person.needs_confirmation);
    match people.max_by_key(|person| person.former_names.len()) {
        Some(person) => run.clients.visit(site, &person, Task::Deliver),
        None => Ok(()),
    }
}

/// A cluster redirects its peer to the nodes' own addresses, past the proxies. So the peer pauses replication too.
fn switch_link_to_cluster(run: &Run, verb: &str) -> Result<()> {
    for (id, site) in run.sites.iter().enumerate() {
        if site.nodes().len() > 1 {
            run.sites[other(id)].roost(&format!("replication {verb} {}", site.name()))?;
        }
    }
    Ok(())
}

/// Stops a site, and promotes the other if that is a standby.
pub(super) fn stop_site(run: &mut Run) -> Result<Step> {
    run.wait_for_pending_site()?;

    let site = run.pick_running_site();
    stop(run, site)?;
    try_unconfirmed_delivery(run)?;
    Ok(Step::Taken)
}

pub(super) fn stop(run: &mut Run, site: SiteId) -> Result<()> {
    run.sites[site].stop()?;
    run.model().begin_outage(Outage::Stopped(site));
    run.outage = Some(Outage::Stopped(site));

    let survivor = &run.sites[other(site)];
    if survivor.settings.is_standby {
        survivor.roost(&format!("replication promote {}", survivor.name()))?;
    }
    Ok(())
}

pub(in crate::operator) fn end_outage(run: &mut Run) -> Result<Step> {
    run.model().end_outage();
    match run.outage.take() {
        None => return Ok(Step::NotApplicable),
        Some(Outage::Stopped(site)) => bring_back(run, site)?,
        Some(Outage::Cut) => {
            run.journal.note("  heal the link");
            run.each_link(Proxy::heal);
            switch_link_to_cluster(run, "resume")?;
        }
    }
    Ok(Step::Taken)
}

fn bring_back(run: &mut Run, site: SiteId) -> Result<()> {
    run.sites[site].start()?;

    // The newest people come first, because the site knows least about them.
    for person in run.clients.users_at(site).iter().rev() {
        let task = if run.rng.once_in(2) { Task::Read } else { Task::Deliver };
        run.clients.visit(site, person, task)?;
    }

    let survivor = &run.sites[other(site)];
    if survivor.settings.is_standby {
        survivor.roost(&format!("dsync sync -A --with {}", SITE_NAMES[site]))?;
        survivor.roost(&format!("replication demote {}", survivor.name()))?;
        run.audit()?;
    }
    Ok(())
}

pub(super) fn kill_node(run: &mut Run) -> Result<Step> {
    run.wait_for_pending_site()?;

    let site = run.pick_running_site();
    let site = &mut run.sites[site];
    site.kill(run.rng.index(site.settings.nodes))?;
    site.start()?;
    Ok(Step::Taken)
}
