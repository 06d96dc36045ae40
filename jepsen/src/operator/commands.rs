//! What the operator test does with each command of the binary. A test fails for a command that has no row here.

use std::process::Command;

use anyhow::{Result, ensure};
use testkit::program::run_with;

use super::site::PATIENCE;
use crate::server::roost_binary;
use Coverage::{Action, Advice, Machines, Omitted, Reads};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    /// This action runs it, and others may.
    Action(&'static str),
    /// The operator runs it when the verdict or the status of replication calls for it.
    Advice,
    /// The runs with `--machines` use it.
    Machines,
    /// It changes nothing at a site.
    Reads,
    /// It changes state, and has no action for this reason.
    Omitted(&'static str),
}

const COMMANDS: &[(&str, Coverage)] = &[
    ("account accept-loss", Action("tend-account")),
    ("account delete", Action("delete")),
    ("account list", Reads),
    ("account merge", Action("merge")),
    ("account relocate", Action("relocate")),
    ("account rename", Action("rename")),
    ("account restored", Action("tend-account")),
    (
        "account secure",
        Omitted("it combines `kick`, `password revoke` and `sieve activate`, which have actions"),
    ),
    ("account undelete", Action("undelete")),
    ("acl add", Action("share-briefly")),
    ("acl delete", Action("share-briefly")),
    ("acl get", Reads),
    ("acl remove", Action("share-briefly")),
    ("acl rights", Reads),
    ("acl set", Action("share")),
    ("activity", Reads),
    ("adopt", Action("hand-back")),
    ("altmove", Action("altmove")),
    ("auth flush", Action("tend-account")),
    ("auth lookup", Reads),
    ("auth test", Reads),
    ("backup check", Reads),
    ("backup create", Action("backup-create")),
    ("backup extract", Reads),
    ("backup list", Reads),
    ("backup prune", Action("backup-prune")),
    ("check", Reads),
    ("cluster add", Machines),
    ("cluster declare-dead", Action("tend-cluster")),
    ("cluster drain", Action("tend-cluster")),
    ("cluster move", Action("tend-cluster")),
    ("cluster pki init", Omitted("it makes each run's CA, and touches no site")),
    ("cluster pki issue", Omitted("it makes each run's certificates, and touches no site")),
    ("cluster rebuild", Action("rebuild")),
    (
        "cluster recover",
        Omitted("it reads the journals as `cluster rebuild` does, and then drops the other members"),
    ),
    ("cluster remove", Machines),
    ("cluster restart", Machines),
    ("cluster status", Reads),
    ("cluster transfer-leader", Action("tend-cluster")),
    ("cluster undrain", Action("tend-cluster")),
    ("completions", Reads),
    ("config apply", Machines),
    ("config check", Reads),
    ("config export", Reads),
    ("config history", Reads),
    ("config import", Reads),
    ("config reload", Action("tend-account")),
    ("config rollback", Machines),
    ("config show", Reads),
    ("convert", Action("convert")),
    ("deliver", Action("filter")),
    ("demo", Omitted("it runs sites of its own")),
    ("dict get", Reads),
    ("dict list", Reads),
    ("dict set", Omitted("it writes to another program's table, which has no mail")),
    ("dict unset", Omitted("it writes to another program's table, which has no mail")),
    ("doctor", Omitted("it writes only its own probes")),
    ("domain delete", Action("delete-domain")),
    ("domain rename", Action("rename-domain")),
    ("doveadm", Omitted("it is another syntax for the operations of these commands")),
    ("dsync mirror", Action("tend-account")),
    ("dsync plan", Reads),
    ("dsync sync", Action("reset-site")),
    ("dump", Reads),
    ("explain", Reads),
    ("export", Reads),
    ("expunge", Action("edit-mailbox")),
    ("fetch", Reads),
    ("flags add", Action("sort")),
    ("flags remove", Action("sort")),
    ("flags replace", Action("sort")),
    ("hold list", Reads),
    ("hold release", Action("release")),
    ("hold set", Action("hold")),
    ("index rebuild", Action("tend-account")),
    ("index text", Omitted("it writes only the full-text index, which these sites do not have")),
    ("init", Machines),
    ("invite", Machines),
    ("join", Machines),
    ("journal show", Reads),
    ("kick", Action("tend-account")),
    ("lock show", Reads),
    ("mailbox create", Action("edit-mailbox")),
    ("mailbox delete", Action("edit-mailbox")),
    ("mailbox list", Reads),
    ("mailbox path", Reads),
    ("mailbox rename", Action("edit-mailbox")),
    ("mailbox status", Reads),
    ("mailbox subscribe", Action("edit-mailbox")),
    ("mailbox undelete", Action("edit-mailbox")),
    ("mailbox unsubscribe", Action("edit-mailbox")),
    ("man", Reads),
    ("move", Action("sort")),
    ("objects claim", Advice),
    ("password add", Action("app-password")),
    ("password list", Reads),
    ("password revoke", Action("revoke-password")),
    ("purge", Action("purge")),
    ("pw", Reads),
    ("quota get", Reads),
    ("quota recalc", Action("tend-account")),
    ("rehearse", Omitted("it runs before a site exists, on a stage of its own")),
    ("release", Action("hand-back")),
    ("replication conflicts", Reads),
    ("replication demote", Action("reconnect")),
    ("replication home", Action("tend-account")),
    ("replication pause", Action("cut")),
    ("replication promote", Action("stop")),
    ("replication remove", Omitted("it ends replication for good, and each audit needs both sites")),
    ("replication resume", Action("reconnect")),
    ("replication retry", Advice),
    ("replication status", Reads),
    ("restore", Action("restore-all")),
    ("save", Action("edit-mailbox")),
    ("search", Reads),
    ("serve", Action("kill")),
    ("sieve activate", Action("filter")),
    ("sieve delete", Action("filter")),
    ("sieve get", Reads),
    ("sieve list", Reads),
    ("sieve put", Action("filter")),
    ("site claim", Advice),
    ("stats", Reads),
    ("top", Reads),
    ("uid show", Reads),
    ("undelete", Action("edit-mailbox")),
    ("undo", Action("undo")),
    ("verify", Action("repair-home")),
    ("volume forget", Action("change-mount-point")),
    ("volume list", Reads),
    ("who", Reads),
];

/// The row of the command that a line begins with.
fn coverage(line: &str) -> Option<Coverage> {
    let line = format!("{line} ");
    COMMANDS
        .iter()
        .find(|(command, _)| line.starts_with(&format!("{command} ")))
        .map(|(_, coverage)| *coverage)
}

pub(super) fn changes_state(line: &str) -> bool {
    coverage(line) != Some(Reads) && !line.contains("--dry-run")
}

/// The commands that the binary's help shows, and that have no row.
pub fn unlisted_commands() -> Result<Vec<String>> {
    let mut groups = subcommands("")?;
    ensure!(!groups.is_empty(), "`roost help` shows no commands");

    let mut unlisted = Vec::new();
    while let Some(command) = groups.pop() {
        let below = subcommands(&command)?;
        if below.is_empty() && COMMANDS.iter().all(|(listed, _)| *listed != command) {
            unlisted.push(command);
        }
        groups.extend(below);
    }
    Ok(unlisted)
}

/// A group's help lists its commands before its options, each after two spaces.
fn subcommands(parent: &str) -> Result<Vec<String>> {
    let output =
        run_with(Command::new(roost_binary()?).arg("help").args(parent.split_whitespace()), b"", PATIENCE)?;
    let help = output.combined_output();
    ensure!(output.status.success(), "`roost help {parent}` fails: {help}");

    let Some((_, listing)) = help.split_once(" <COMMAND>\n") else { return Ok(Vec::new()) };
    let lines =
        listing.lines().take_while(|line| !line.starts_with("Options") && !line.starts_with("Example"));
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !name.is_empty() && *name != "help");
    Ok(names.map(|name| format!("{parent} {name}").trim_start().to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::actions;

    #[test]
    fn each_row_names_an_action_that_exists_or_gives_a_reason() {
        for (command, coverage) in COMMANDS {
            match coverage {
                Action(action) => assert!(actions::names().any(|name| name == *action), "{command}"),
                Omitted(reason) => assert!(!reason.is_empty(), "{command}"),
                Advice | Machines | Reads => {}
            }
        }
    }

    #[test]
    fn reports_and_dry_runs_change_no_state() {
        assert!(changes_state("account relocate -A") && changes_state("undelete ada all"));
        assert!(!changes_state("account list ada") && !changes_state("account relocate ada --dry-run"));
    }
}
