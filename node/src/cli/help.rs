//! Arranges the help: `roost --help` lists the commands by task, and the main commands end with examples.

use clap::Command;

/// Every command that is not hidden stands here once.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Setting up", &["demo", "init", "invite", "join", "doctor", "config", "serve"]),
    ("Watching a site", &["check", "top", "who", "activity", "stats"]),
    ("Nodes, sites and volumes", &["cluster", "replication", "volume", "site", "objects"]),
    (
        "Users and accounts",
        &["pw", "password", "auth", "kick", "account", "domain", "quota", "sieve", "acl", "dict"],
    ),
    (
        "Mail",
        &["mailbox", "search", "fetch", "save", "deliver", "flags", "move", "expunge", "export", "hold"],
    ),
    ("Backups and recovery", &["backup", "undo", "undelete", "restore", "verify"]),
    ("Storage", &["index", "convert", "altmove", "purge"]),
    ("Switching from Dovecot, and back", &["rehearse", "adopt", "dsync", "release", "doveadm"]),
    ("Looking inside, and help", &["explain", "lock", "uid", "journal", "dump", "completions", "man"]),
];

/// What each example does, and its arguments. It belongs to the command that they begin with, and to that command's parent.
const EXAMPLES: &[(&str, &str)] = &[
    ("Start two sites on this machine", "demo --dir /tmp/roost-demo"),
    ("Set up the first node, which later ones will reach at this address", "init --address 10.0.0.1:7001"),
    ("Let one more node join this site", "invite node"),
    ("Let a machine begin a standby site", "invite site b --standby"),
    (
        "Join with the token that `roost invite` prints, read from standard input",
        "join - --address 10.0.0.2:7001",
    ),
    ("Check a volume before you put mail on it", "doctor /srv/mail"),
    ("Check a changed file before a reload", "config check /etc/roost/roost.toml"),
    ("Print Dovecot's configuration as Roost's", "config import /etc/dovecot/dovecot.conf"),
    ("See what a change of the site's settings would do", "config apply site.toml --dry-run"),
    ("Run a node without systemd", "serve --config /etc/roost/roost.toml"),
    ("Ask whether the site needs attention", "check"),
    ("Ask whether this node can take traffic", "check --ready"),
    ("Print the busiest accounts once", "top --once"),
    ("Find out why a user cannot log in", "activity ada@example.org --only logins"),
    ("Find out where a message went", "activity ada@example.org --matching grace@example.org"),
    ("Find out who else got it", "activity -A --since 2h --matching grace@example.org"),
    ("Show the nodes", "cluster status"),
    ("Move all accounts off a node before you work on it", "cluster drain a2"),
    ("Show how far the other sites are behind", "replication status"),
    ("At the standby b, check whether it can take over", "replication promote b --dry-run"),
    ("Go live after a move to new disks, or a restore", "site claim --yes"),
    ("Give a phone a password of its own", "password add ada@example.org phone --services imap,smtp"),
    ("Try a login; it asks for the password", "auth test ada@example.org"),
    ("End a user's sessions at all nodes", "kick ada@example.org"),
    ("Lock an intruder out, after a change of the password", "account secure ada@example.org"),
    ("Give an account a new name, with all its mail", "account rename ada@example.org lovelace@example.org"),
    ("See what a deletion would remove", "account delete ada@example.org --dry-run"),
    ("Show every user's usage and limits", "quota get -A"),
    ("Show the usage of each domain", "quota get -A --by domain"),
    ("Let Grace read Ada's mailbox Team", "acl set ada@example.org Team user=grace@example.org lookup read"),
    ("List a user's mailboxes", "mailbox list ada@example.org"),
    ("Find this week's mail from Grace", "search ada@example.org from grace since 7d"),
    ("List the subjects in INBOX", "fetch ada@example.org hdr.subject mailbox INBOX"),
    ("Remove old mail from every user's Trash", "expunge -A mailbox Trash savedbefore 30d"),
    ("Deliver the message on standard input", "deliver -d ada@example.org -f grace@example.org"),
    ("Export a correspondence", "export ada@example.org --to /srv/export/ada from grace"),
    ("Retain all of a user's mail from now on", "hold set ada@example.org --reason case-17"),
    ("Back up all accounts that have changed", "backup create -A"),
    ("Bring back what a user has removed in the last two hours", "undo ada@example.org --since 2h"),
    ("Bring back removed messages from one sender", "undelete ada@example.org from grace"),
    ("Add what is missing from the backup of two days ago", "restore ada@example.org --at 2d"),
    ("Look for damage, and repair it from the other site", "verify ada@example.org --repair"),
    ("Change an account's format", "convert ada@example.org --to mdbox"),
    ("Ask whether any user would notice the switch", "rehearse /etc/dovecot/dovecot.conf -A"),
    ("Read all mail ahead of the switch, while Dovecot still runs", "adopt --prepare -A"),
    ("Give all users back to Dovecot", "release -A --hand-back"),
];

pub(super) fn arrange(mut roost: Command) -> Command {
    add_examples(&mut roost, "");

    let style = *roost.get_styles().get_header();
    let mut listing = String::new();
    for (heading, names) in GROUPS {
        listing += &format!("{style}{heading}:{style:#}\n");
        for command in names.iter().filter_map(|name| roost.find_subcommand(name)) {
            listing += &format!(
                "  {:<12} {}\n",
                command.get_name(),
                command.get_about().cloned().unwrap_or_default()
            );
        }
        listing += "\n";
    }

    listing.pop();
    listing += "  help         Print the help of a command, as in `roost help restore`\n";
    roost.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{listing}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// `path` has the names below `roost` that lead to `parent`, each with a space after it.
fn add_examples(parent: &mut Command, path: &str) {
    for command in parent.get_subcommands_mut() {
        let path = format!("{path}{} ", command.get_name());
        let own = EXAMPLES.iter().filter(|(_, arguments)| format!("{arguments} ").starts_with(&path));
        let examples: Vec<_> =
            own.map(|(task, arguments)| format!("  # {task}\n  roost {arguments}")).collect();
        if examples.is_empty() {
            continue;
        }

        let style = *command.get_styles().get_header();
        let heading = if examples.len() > 1 { "Examples" } else { "Example" };
        *command = std::mem::take(command)
            .after_help(format!("{style}{heading}:{style:#}\n{}", examples.join("\n\n")));
        add_examples(command, &path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::definitions;

    #[test]
    fn every_command_is_in_one_group() {
        let roost = definitions();
        let shown = roost.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = shown.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();

        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn every_example_is_a_valid_command_and_stands_in_its_help() {
        for (_, arguments) in EXAMPLES {
            let parsed = definitions().no_binary_name(true).try_get_matches_from(arguments.split(' '));
            assert!(parsed.is_ok(), "{arguments}: {parsed:?}");

            let mut roost = definitions();
            let command = roost.find_subcommand_mut(arguments.split(' ').next().unwrap()).unwrap();
            assert!(
                command.render_long_help().to_string().contains(&format!("  roost {arguments}\n")),
                "{arguments}"
            );
        }
    }
}
