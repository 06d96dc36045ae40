//! Every command has help text and a man page, and invalid arguments give exit code 64.

use crate::fixtures::node::run;

const COMMANDS: &[&[&str]] = &[
    &["demo"],
    &["init"],
    &["invite"],
    &["join"],
    &["serve"],
    &["config", "check"],
    &["config", "show"],
    &["config", "reload"],
    &["config", "export"],
    &["config", "apply"],
    &["config", "history"],
    &["config", "rollback"],
    &["config", "import"],
    &["doctor"],
    &["pw"],
    &["password", "add"],
    &["password", "list"],
    &["password", "revoke"],
    &["auth", "test"],
    &["auth", "lookup"],
    &["auth", "flush"],
    &["dict", "get"],
    &["dict", "list"],
    &["dict", "set"],
    &["dict", "unset"],
    &["site", "claim"],
    &["volume", "list"],
    &["volume", "forget"],
    &["who"],
    &["top"],
    &["activity"],
    &["kick"],
    &["mailbox", "list"],
    &["mailbox", "status"],
    &["mailbox", "path"],
    &["mailbox", "create"],
    &["mailbox", "delete"],
    &["mailbox", "undelete"],
    &["mailbox", "rename"],
    &["mailbox", "subscribe"],
    &["mailbox", "unsubscribe"],
    &["acl", "get"],
    &["acl", "set"],
    &["acl", "add"],
    &["acl", "remove"],
    &["acl", "delete"],
    &["acl", "rights"],
    &["quota", "get"],
    &["quota", "recalc"],
    &["sieve", "list"],
    &["sieve", "get"],
    &["sieve", "put"],
    &["sieve", "activate"],
    &["sieve", "delete"],
    &["fetch"],
    &["search"],
    &["expunge"],
    &["undelete"],
    &["undo"],
    &["move"],
    &["flags", "add"],
    &["flags", "remove"],
    &["flags", "replace"],
    &["save"],
    &["deliver"],
    &["doveadm"],
    &["rehearse"],
    &["adopt"],
    &["release"],
    &["altmove"],
    &["purge"],
    &["convert"],
    &["backup", "extract"],
    &["restore"],
    &["hold", "set"],
    &["hold", "release"],
    &["hold", "list"],
    &["export"],
    &["dump"],
    &["dsync", "plan"],
    &["dsync", "sync"],
    &["dsync", "mirror"],
    &["verify"],
    &["journal", "show"],
    &["account", "accept-loss"],
    &["account", "relocate"],
    &["domain", "rename"],
    &["domain", "delete"],
    &["objects", "claim"],
    &["index", "rebuild"],
    &["check"],
    &["stats"],
    &["explain"],
    &["lock", "show"],
    &["uid", "show"],
    &["cluster", "status"],
    &["cluster", "add"],
    &["cluster", "remove"],
    &["cluster", "drain"],
    &["cluster", "undrain"],
    &["cluster", "restart"],
    &["cluster", "transfer-leader"],
    &["cluster", "move"],
    &["cluster", "declare-dead"],
    &["cluster", "rebuild"],
    &["cluster", "recover"],
    &["replication", "status"],
    &["replication", "retry"],
    &["replication", "conflicts"],
    &["replication", "pause"],
    &["replication", "resume"],
    &["replication", "promote"],
    &["replication", "demote"],
    &["replication", "remove"],
    &["completions"],
    &["man"],
];

#[test]
fn every_command_says_what_it_does() {
    for command in COMMANDS {
        let help = run(&[command, &["--help"][..]].concat(), b"").ok();
        let usage = help.lines().find(|line| line.starts_with("Usage: ")).unwrap_or_else(|| panic!("{help}"));
        assert!(usage.starts_with(&format!("Usage: roost {}", command.join(" "))), "{usage}");
        assert!(!help.starts_with("Usage"), "{command:?} has a sentence: {help}");
        assert!(help.contains("--json"), "{help}");
    }
}

#[test]
fn the_top_level_help_lists_exactly_the_known_commands() {
    let help = run(&["--help"], b"").ok();
    let (list, _) = help.split_once("\nOptions:\n").unwrap();
    let mut shown: Vec<_> =
        list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
    let mut expected: Vec<_> = COMMANDS.iter().map(|command| command[0]).collect();
    expected.dedup();
    expected.push("help");
    shown.sort_unstable();
    expected.sort_unstable();
    assert_eq!(shown, expected);
    assert!(help.contains("\nBackups and recovery:\n  backup "), "the commands are grouped: {help}");
    assert!(help.contains("75 try again"), "exit codes are documented: {help}");
}

#[test]
fn nonsense_is_a_usage_error() {
    for words in [
        &["nonsense"][..],
        &[],
        &["who", "--nonsense"],
        &["config"],
        &["account", "delete", "ada"],
        &["fetch"],
        &["journal", "show", "ada", "--from", "x"],
        &["completions", "nonsense"],
        &["dump", "ada", "bob"],
        &["search", "-A", "-u", "x", "all"],
        &["acl", "set", "ada", "INBOX", "user=bob"],
        &["account", "accept-loss", "ada"],
        &["account", "accept-loss", "ada", "--yes", "--dry-run"],
    ] {
        run(words, b"").fails(64);
    }
}

#[test]
fn version_and_completions_come_without_a_node() {
    assert!(run(&["--version"], b"").ok().starts_with("roost "));
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&["completions", shell], b"").ok().contains("mailbox"), "{shell}");
    }
}

#[test]
fn a_man_page_is_written_for_every_command() {
    let directory = tempfile::tempdir().unwrap();
    run(&["man", directory.path().to_str().unwrap()], b"").ok();
    for command in COMMANDS {
        let page = directory.path().join(format!("roost-{}.1", command.join("-")));
        let text = std::fs::read_to_string(&page).unwrap_or_else(|error| panic!("{page:?}: {error}"));
        assert!(text.contains(".TH"), "{text}");
    }
    run(&["man", "/proc/nowhere"], b"").fails(73);
}
