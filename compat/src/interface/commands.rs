//! Commands, their flags and their positional arguments, read from the structure of `--help`.

use std::path::Path;

use anyhow::Result;

use super::output;
use crate::facts::Facts;

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let mut facts = Facts::default();
    let mut pending = vec![String::from("roost")];
    while let Some(command) = pending.pop() {
        let arguments: Vec<&str> = command.split(' ').skip(1).chain(["-h"]).collect();
        pending.extend(read_help(&command, &output(binary, &arguments)?, &mut facts));
    }
    Ok(facts)
}

/// Adds the facts of one help text, and returns the subcommands that it lists.
fn read_help(command: &str, help: &str, facts: &mut Facts) -> Vec<String> {
    facts.add(format!("{command}: exists"));
    let (mut subcommands, mut section, mut position, mut subject) = (Vec::new(), "", 0, String::new());
    for line in help.lines() {
        if !line.starts_with(' ') {
            section = line;
            continue;
        }
        // An entry is indented by two spaces, or by six if it has no short flag. Two spaces end its syntax.
        let is_entry = line.starts_with("      -") || !line.starts_with("   ");
        let syntax = line.trim_start().split("  ").next().unwrap_or_default();
        match section {
            _ if !is_entry => {}
            "Arguments:" => {
                position += 1;
                subject = format!("{command}: argument {position}");
                read_argument(&subject, syntax, facts);
            }
            _ if syntax.starts_with('-') => subject = read_flag(command, syntax, facts),
            _ if syntax == "help" || syntax.contains(' ') || !section.ends_with(':') => {}
            _ => subcommands.push(format!("{command} {syntax}")),
        }
        let values = bracketed(line, "[possible values: ").into_iter().flat_map(|values| values.split(", "));
        values.for_each(|value| facts.add(format!("{subject} accepts {value}")));
        // A default with a space in it is a sentence of the help text.
        if let Some(default) = bracketed(line, "[default: ").filter(|default| !default.contains(' ')) {
            facts.add(format!("{subject} defaults to {default}"));
        }
    }
    subcommands
}

fn read_argument(subject: &str, syntax: &str, facts: &mut Facts) {
    facts.add(format!("{subject} exists"));
    if syntax.starts_with('[') {
        facts.add(format!("{subject} is optional"));
    }
    if syntax.ends_with("...") {
        facts.add(format!("{subject} repeats"));
    }
}

/// Reads syntax such as `-u, --user <PATTERN>`, and returns the subject of further facts about the flag.
fn read_flag(command: &str, syntax: &str, facts: &mut Facts) -> String {
    let names: Vec<&str> = syntax.split([' ', ',']).filter(|word| word.starts_with('-')).collect();
    let subject = format!("{command}: {}", names.last().copied().unwrap_or_default());
    facts.add(format!("{subject} takes {}", if syntax.contains('<') { "a value" } else { "no value" }));
    if let [short, _] = names.as_slice() {
        facts.add(format!("{subject} is also {short}"));
    }
    subject
}

fn bracketed<'a>(line: &'a str, opening: &str) -> Option<&'a str> {
    Some(line.split_once(opening)?.1.split_once(']')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELP: &str = "Do things\n\nUsage: roost [OPTIONS] <USER>\n\nCommands:\n  list  List them\n  help  Print this\n\n\
                        Arguments:\n  <USER>  A user\n\nOptions:\n  -A, --all          All users\n      --to <FORMAT>  \
                        The format [possible values: maildir, mdbox]\n";

    fn facts(help: &str) -> Facts {
        let mut facts = Facts::default();
        assert_eq!(read_help("roost", help, &mut facts), ["roost list"]);
        facts
    }

    #[test]
    fn wording_and_additions_are_free_but_flags_and_values_are_pinned() {
        let passes = |old, new| facts(&HELP.replace(old, new)).ensure_includes(&facts(HELP)).is_ok();
        for (old, new) in [("All users", "Every account"), ("<USER>", "[LOGIN]"), ("mdbox]", "mdbox, mbox]")]
        {
            assert!(passes(old, new), "{old} to {new}");
        }
        for (old, new) in [("--all", "--everybody"), ("-A,", "-a,"), (", mdbox]", "]"), (" <FORMAT>", "")] {
            assert!(!passes(old, new), "{old} to {new}");
        }
    }
}
