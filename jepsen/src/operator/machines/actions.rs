//! What the operator does to the machines and the settings, by the steps of `docs/operate/cluster.md` and
//! `docs/operate/settings.md`.

use std::fs;

use anyhow::{Context as _, Result, anyhow, ensure};
use testkit::site::{Role, json_reply};
use testkit::wait;

use super::Run;
use crate::external::run_with;
use crate::operator::site::PATIENCE;

const MEMBERS_MAX: usize = 4;
const EXIT_CONFIG: i32 = 78;

type Action = fn(&mut Run) -> Result<()>;

const ACTIONS: [(&str, Action); 10] = [
    ("join-or-leave", join_or_leave),
    ("join-unfit", join_unfit),
    ("replace", replace),
    ("renumber", renumber),
    ("renumber-peer", renumber_peer),
    ("apply", apply),
    ("apply-while-down", apply_while_down),
    ("apply-and-restart", apply_and_restart),
    ("apply-bad", apply_bad),
    ("rollback", rollback),
];

/// Returns the action's name.
pub(super) fn take_one(run: &mut Run) -> Result<&'static str> {
    let (name, take) = ACTIONS[run.rng.index(ACTIONS.len())];
    take(run).with_context(|| format!("in the action {name}"))?;
    Ok(name)
}

fn pick_node(run: &mut Run) -> Result<usize> {
    let nodes: Vec<usize> = (0..run.members.len()).filter(|at| run.members[*at].role == Role::Node).collect();
    run.rng.pick(&nodes).copied().context("there is no full node")
}

fn join_or_leave(run: &mut Run) -> Result<()> {
    if run.members.len() < MEMBERS_MAX {
        return run.add_member(Role::Node);
    }
    let at = pick_node(run)?;
    let leaving = run.members.remove(at);
    run.console()?.roost(&format!("cluster remove {}", leaving.id)).map(drop)
}

/// A node that lacks a secret must end before it has a vote.
fn join_unfit(run: &mut Run) -> Result<()> {
    let mut machine = run.new_machine(Role::Node)?;
    machine.lose_secret()?;

    machine.launch()?;
    let process = machine.process_mut()?;
    let exit = wait::until(PATIENCE, || process.poll_exit().transpose()).context("the unfit node runs")??;
    ensure!(exit.code() == Some(EXIT_CONFIG), "the unfit node ends with {exit}");
    run.wait_until_well()?;
    run.console()?.roost(&format!("cluster remove {}", machine.id)).map(drop)
}

/// A member's machine is lost for good.
fn replace(run: &mut Run) -> Result<()> {
    let mut lost = run.members.remove(run.rng.index(run.members.len()));
    lost.kill();
    run.console()?.roost(&format!("cluster remove {} --force", lost.id))?;
    run.add_member(lost.role)
}

fn renumber(run: &mut Run) -> Result<()> {
    let mut member = run.members.remove(run.rng.index(run.members.len()));
    member.kill();
    member.renumber()?;
    member.launch()?;

    run.console()?.roost(&format!("cluster add {} --address {}", member.id, member.peer))?;
    run.members.insert(0, member);
    Ok(())
}

fn renumber_peer(run: &mut Run) -> Result<()> {
    let peer = &mut run.peer;
    peer.kill();
    peer.renumber()?;
    peer.start()?;
    peer.roost(&format!("cluster add 1 --address {}", peer.peer)).map(drop)
}

/// Writes the site's settings with a new quota, a new script and `more`. Returns the command that applies them.
fn prepare_settings(run: &mut Run, more: &str) -> Result<(String, u64)> {
    let quota = 1_000_000 + run.rng.index(1_000_000) as u64;
    let users = run.dir.join("users");
    let text = format!(
        "auth.passdb = [{{ driver = 'passwd-file', path = {users:?} }}]\nmetrics.token = 'file:token'\n\
         mail.reply_markers_from = '1970-01-01'\nlimits.drain_timeout = '1s'\n\
         quota.messages = {quota}\nsieve.after = ['after.sieve']\n{more}\n"
    );
    fs::write(run.dir.join("site.toml"), text)?;
    fs::write(run.dir.join("after.sieve"), format!("keep; # {quota}"))?;
    Ok(("config apply ../site.toml --yes".to_owned(), quota))
}

/// Runs a command that makes a version, and any restart that it asks for.
fn change_settings(run: &mut Run, line: &str, quota: Option<u64>) -> Result<()> {
    run.console()?.roost(line)?;
    run.quotas.push(quota);
    if run.peer.persist("check", "")?.combined_output().contains("needs a restart") {
        run.peer.kill();
        run.peer.start()?;
    }

    if run.members.iter().all(|member| member.is_running()) { restart_if_needed(run) } else { Ok(()) }
}

fn restart_if_needed(run: &mut Run) -> Result<()> {
    if !run.console()?.persist("check", "")?.combined_output().contains("needs a restart") {
        return Ok(());
    }

    let line = "cluster restart --yes";
    run.journal.note(format_args!("  roost {line}"));
    let mut command = run.console()?.command(&format!("--json {line}"));
    let output = std::thread::scope(|scope| {
        let restart = scope.spawn(move || run_with(&mut command, b"", 4 * PATIENCE));
        let mut supervise = || run.members.iter_mut().try_for_each(|member| member.supervise());
        wait::until(4 * PATIENCE, || supervise().map(|()| restart.is_finished().then_some(())).transpose())
            .transpose()?;
        restart.join().map_err(|_| anyhow!("the command's thread has panicked"))?
    })?;
    json_reply(line, &output).map(drop)
}

fn apply(run: &mut Run) -> Result<()> {
    let (line, quota) = prepare_settings(run, "")?;
    change_settings(run, &line, Some(quota))
}

fn apply_while_down(run: &mut Run) -> Result<()> {
    let at = pick_node(run)?;
    run.members[at].kill();
    apply(run)?;
    run.members[at].start()?;
    restart_if_needed(run)
}

fn apply_and_restart(run: &mut Run) -> Result<()> {
    let recipients = format!("limits.recipients = {}", 100 + run.rng.index(900));
    let (line, quota) = prepare_settings(run, &recipients)?;
    change_settings(run, &line, Some(quota))
}

fn apply_bad(run: &mut Run) -> Result<()> {
    const MISTAKES: [&str; 5] = [
        "sieve.before = ['users']",
        "sieve.before = ['nowhere.sieve']",
        "quota.rules = ['nonsense']",
        "mail.encryption.public_key = 'nowhere.pub'",
        "api.tokens = [{ name = 'panel', scope = 'read', token = 'written-inline' }]",
    ];
    let mistake = MISTAKES[run.rng.index(MISTAKES.len())];
    run.journal.note(format_args!("  apply {mistake}"));

    let (line, _) = prepare_settings(run, mistake)?;
    let output = run.console()?.persist(&line, "")?;
    ensure!(
        output.status.code() == Some(EXIT_CONFIG),
        "settings: {}: {}",
        output.status,
        output.combined_output()
    );
    Ok(())
}

fn rollback(run: &mut Run) -> Result<()> {
    if run.quotas.len() == 1 {
        return apply(run);
    }
    let version = run.rng.index(run.quotas.len() - 1);
    let quota = run.quotas[version];
    if run.quotas.last() == Some(&quota) {
        return apply(run);
    }
    change_settings(run, &format!("config rollback {version} --yes"), quota)
}
