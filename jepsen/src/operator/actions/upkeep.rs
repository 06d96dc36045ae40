//! Commands that must leave each user's mail as it is, whenever they run.

use anyhow::Result;

use super::Step;
use crate::operator::run::{Run, Target};
use crate::operator::site::{SITE_NAMES, SITES, other};

pub(super) fn tend_account(run: &mut Run) -> Result<Step> {
    let Some(Target { person, site }) = run.pick_target(|person| !person.has_left && person.is_settled())
    else {
        return Ok(Step::NotApplicable);
    };

    let user = person.address();
    let lines = [
        format!("account accept-loss {user} --yes"),
        format!("account restored {user}"),
        "auth flush".to_owned(),
        "config reload".to_owned(),
        format!("index rebuild {user}"),
        format!("kick {user}"),
        format!("quota recalc {user}"),
        format!("replication home {user} {}", SITE_NAMES[other(site)]),
        format!("dsync mirror {user} --with {}", SITE_NAMES[other(site)]),
        format!("verify {user} --repair"),
    ];
    for line in lines {
        if run.rng.once_in(2) {
            run.sites[site].roost(&line)?;
        }
    }
    Ok(Step::Taken)
}

/// Moves accounts and the lead between the nodes of a cluster.
pub(super) fn tend_cluster(run: &mut Run) -> Result<Step> {
    let Some(id) = SITES.into_iter().find(|site| run.sites[*site].settings.nodes > 1) else {
        return Ok(Step::NotApplicable);
    };
    let Some(person) = run.pick_settled_user(id) else { return Ok(Step::NotApplicable) };
    run.audit()?;

    let site = &mut run.sites[id];
    let index = run.rng.index(site.settings.nodes);
    let node = site.nodes()[index].name();
    match run.rng.index(4) {
        0 => site.roost(&format!("cluster move {} {node}", person.address()))?,
        1 => site.roost(&format!("cluster transfer-leader {node}"))?,
        2 => {
            site.roost(&format!("cluster drain {node}"))?;
            site.roost(&format!("cluster undrain {node}"))?
        }
        _ => {
            site.kill(index)?;
            site.console = (index + 1) % site.settings.nodes;
            site.roost(&format!("cluster declare-dead {node} --yes-it-is-dead"))?;
            site.start()?;
            return Ok(Step::Taken);
        }
    };
    Ok(Step::Taken)
}
