//! What the operator can do.
//!
//! To add an action, write a function that follows the manual, and give it a row in [`ACTIONS`]. It must tell the model
//! before it removes mail or grants access. An action that only moves data needs no check of its own, because the next
//! audit reads everything.

mod access;
mod backups;
mod cloning;
mod holds;
mod homes;
mod mail;
mod mounts;
mod old_state;
mod outages;
mod recovery;
mod relocation;
mod renames;
mod shell;
mod storage;
mod switching;
mod trial;
mod upkeep;
mod users;

use std::sync::Arc;

use anyhow::{Result, bail};

use super::interruption::{self, FAULTS, Interruption};
use super::run::{Outage, Run};
pub(super) use outages::end_outage;
pub(super) use recovery::Backup;
pub(super) use shell::{COPY_EXTENSION, remove_copies, remove_former_stores};

const FIRST_USERS: usize = 3;
const DRAWS_MAX: usize = 1_000;
/// One step in so many is interrupted.
const STEPS_PER_INTERRUPTION: u64 = 2;

pub(super) enum Step {
    Taken,
    /// Nothing was done, so another action is drawn.
    NotApplicable,
}

/// The state of the sites in which an action is drawn.
#[derive(Clone, Copy)]
enum When {
    Always,
    Connected,
    Parted,
    Cut,
    SeveralVolumes,
    /// Connected, and with several volumes.
    Mounts,
}

struct Action {
    name: &'static str,
    weight: usize,
    when: When,
    take: fn(&mut Run) -> Result<Step>,
}

const ACTIONS: &[Action] = &[
    Action { name: "add", weight: 3, when: When::Always, take: users::add },
    Action { name: "recreate", weight: 12, when: When::Always, take: users::recreate },
    Action { name: "alias", weight: 2, when: When::Always, take: users::alias },
    Action { name: "rename", weight: 5, when: When::Always, take: renames::rename },
    Action { name: "leave", weight: 2, when: When::Always, take: users::leave },
    Action { name: "delete", weight: 5, when: When::Always, take: users::delete },
    Action { name: "delete-home", weight: 1, when: When::Connected, take: users::delete_with_home },
    Action { name: "delete-now", weight: 2, when: When::Connected, take: users::delete_now },
    Action { name: "undelete", weight: 10, when: When::Connected, take: users::undelete },
    Action { name: "merge", weight: 1, when: When::Always, take: users::merge },
    Action { name: "add-domain", weight: 3, when: When::Always, take: users::add_domain },
    Action { name: "rename-domain", weight: 6, when: When::Connected, take: renames::rename_domain },
    Action { name: "delete-domain", weight: 3, when: When::Connected, take: users::delete_domain },
    Action { name: "delete-former", weight: 5, when: When::Connected, take: renames::delete_former_name },
    Action {
        name: "remove-directories",
        weight: 5,
        when: When::Connected,
        take: homes::remove_old_directories,
    },
    Action { name: "hand-back", weight: 3, when: When::Connected, take: homes::hand_back_and_adopt },
    Action { name: "go-back", weight: 3, when: When::Connected, take: switching::go_back },
    Action { name: "start-dovecot", weight: 2, when: When::Connected, take: switching::start_dovecot },
    Action { name: "app-password", weight: 2, when: When::Always, take: access::add_app_password },
    Action { name: "share", weight: 2, when: When::Always, take: access::share },
    Action { name: "hold", weight: 3, when: When::Always, take: holds::set },
    Action { name: "release", weight: 2, when: When::Always, take: holds::release },
    Action { name: "delete-held", weight: 1, when: When::Always, take: holds::try_deletion },
    Action { name: "hold-and-delete", weight: 3, when: When::Cut, take: holds::cross_with_deletion },
    Action { name: "convert", weight: 2, when: When::Always, take: storage::convert },
    Action { name: "altmove", weight: 2, when: When::Always, take: storage::altmove },
    Action { name: "purge", weight: 1, when: When::Always, take: storage::purge },
    Action { name: "replace-key", weight: 2, when: When::Connected, take: storage::replace_key },
    Action { name: "relocate", weight: 20, when: When::SeveralVolumes, take: relocation::relocate },
    Action {
        name: "relocate-kill",
        weight: 30,
        when: When::SeveralVolumes,
        take: relocation::relocate_with_kill,
    },
    Action { name: "back-up", weight: 4, when: When::Connected, take: recovery::back_up },
    Action { name: "restore-site", weight: 4, when: When::Connected, take: recovery::restore_site },
    Action { name: "reset-site", weight: 2, when: When::Connected, take: recovery::reset_site },
    Action { name: "reset-and-delete", weight: 2, when: When::Connected, take: recovery::delete_while_lost },
    Action { name: "restore-folder", weight: 1, when: When::Connected, take: backups::restore_folder },
    Action { name: "repair-home", weight: 1, when: When::Connected, take: recovery::repair_home },
    Action { name: "revert-state", weight: 3, when: When::Connected, take: old_state::revert },
    Action { name: "trial-copy", weight: 5, when: When::Connected, take: trial::purge_on_copy },
    Action { name: "backup-create", weight: 5, when: When::Connected, take: backups::create },
    Action { name: "backup-prune", weight: 3, when: When::Connected, take: backups::prune },
    Action { name: "backup-check", weight: 2, when: When::Connected, take: backups::check },
    Action { name: "restore-all", weight: 4, when: When::Connected, take: backups::restore_all },
    Action { name: "restore-mail", weight: 1, when: When::Connected, take: backups::restore_mail },
    Action { name: "restore-account", weight: 2, when: When::Connected, take: backups::restore_account },
    Action { name: "restore-emptied", weight: 4, when: When::Connected, take: backups::restore_emptied_site },
    Action { name: "undo", weight: 2, when: When::Connected, take: backups::undo },
    Action { name: "cut", weight: 5, when: When::Connected, take: outages::cut },
    Action { name: "stop", weight: 5, when: When::Connected, take: outages::stop_site },
    Action { name: "reconnect", weight: 9, when: When::Parted, take: end_outage },
    Action { name: "kill", weight: 2, when: When::Always, take: outages::kill_node },
    Action { name: "audit", weight: 2, when: When::Connected, take: audit },
    Action { name: "audit-cut", weight: 2, when: When::Cut, take: audit_during_cut },
    Action { name: "copy-home", weight: 3, when: When::Always, take: shell::copy_home },
    Action { name: "link", weight: 3, when: When::Connected, take: shell::link_place },
    Action { name: "rsync-home", weight: 8, when: When::Mounts, take: shell::rsync_home },
    Action { name: "move-home", weight: 4, when: When::Mounts, take: shell::move_home },
    Action { name: "rebuild", weight: 4, when: When::Connected, take: old_state::rebuild },
    Action { name: "clone", weight: 6, when: When::Mounts, take: cloning::try_out_on_clone },
    Action { name: "late-volume", weight: 4, when: When::Mounts, take: mounts::mount_volume_late },
    Action { name: "late-home", weight: 4, when: When::Mounts, take: mounts::mount_home_late },
    Action { name: "mount-again", weight: 2, when: When::Mounts, take: mounts::mount_again },
    Action { name: "change-mount-point", weight: 3, when: When::Mounts, take: mounts::change_mount_point },
    Action { name: "revoke-password", weight: 2, when: When::Always, take: access::revoke_app_password },
    Action { name: "share-briefly", weight: 1, when: When::Connected, take: access::share_briefly },
    Action { name: "filter", weight: 2, when: When::Connected, take: mail::filter },
    Action { name: "sort", weight: 2, when: When::Connected, take: mail::sort },
    Action { name: "edit-mailbox", weight: 3, when: When::Connected, take: mail::edit_mailbox },
    Action { name: "tend-account", weight: 4, when: When::Connected, take: upkeep::tend_account },
    Action { name: "tend-cluster", weight: 5, when: When::Connected, take: upkeep::tend_cluster },
];

/// What `--actions` accepts.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ACTIONS.iter().map(|action| action.name).chain(FAULTS.map(|(name, _)| name))
}

/// Starts the sites, with their first people.
pub(super) fn populate(run: &mut Run) -> Result<()> {
    let names: [String; FIRST_USERS] =
        [run.names.fresh(), run.names.fresh(), run.names.fresh_in_own_domain()];
    switching::start_sites(run, names.into())?;
    run.audit()
}

/// Takes a random action, out of those in `only` if it has any.
pub(super) fn take_one(run: &mut Run, step: u64, only: &[String]) -> Result<()> {
    let is_allowed = |name: &str| only.is_empty() || only.iter().any(|allowed| allowed == name);
    let has_volumes = run.sites.iter().all(|site| !site.settings.further_volumes.is_empty());

    let mut lots = Vec::new();
    for action in ACTIONS {
        let is_possible = match action.when {
            When::Always => true,
            When::Connected => run.outage.is_none(),
            When::Parted => run.outage.is_some(),
            When::Cut => run.outage == Some(Outage::Cut),
            When::SeveralVolumes => has_volumes,
            When::Mounts => has_volumes && run.outage.is_none(),
        };
        if is_possible && is_allowed(action.name) {
            lots.extend(std::iter::repeat_n(action, action.weight));
        }
    }

    for site in &mut run.sites {
        site.console = run.rng.index(site.settings.nodes);
    }

    plan_interruption(run, is_allowed);

    let tasks_before = run.clients.tasks_tried();
    for _ in 0..DRAWS_MAX {
        if let Some(action) = run.rng.pick(&lots)
            && let Step::Taken = (action.take)(run)?
        {
            run.sites[0].cancel_interruption();
            run.clients.focus_on(None);
            let tasks = run.clients.tasks_tried() - tasks_before;
            run.journal
                .note(format_args!("step {step} is done: {}, beside {tasks} tasks of clients", action.name));
            return Ok(());
        }
    }
    bail!("none of the chosen actions is possible in step {step}")
}

/// No node is killed while a site may have missed a deletion. Without its peer, it would serve the name by what it knows.
fn plan_interruption(run: &mut Run, is_allowed: impl Fn(&str) -> bool) {
    let rng = &mut run.interruptions_rng;
    let faults: Vec<_> = FAULTS.into_iter().filter(|(name, _)| is_allowed(name)).collect();
    let Some((_, fault)) = rng.pick(&faults) else { return };

    let interruption = Interruption::pick(rng, *fault, Arc::clone(&run.clients));
    if rng.once_in(STEPS_PER_INTERRUPTION) && !run.has_pending_site && interruption::is_possible() {
        run.sites[0].interrupt_later(interruption);
    }
}

fn audit(run: &mut Run) -> Result<Step> {
    run.audit()?;
    Ok(Step::Taken)
}

fn audit_during_cut(run: &mut Run) -> Result<Step> {
    run.audit_during_cut()?;
    Ok(Step::Taken)
}
