//! Renders results as Markdown, for `docs/bench`, the README and the terminal.

use std::fmt::Write as _;

use crate::bounds::{Verdict, evaluate};
use crate::figure::Figure;
use crate::machine::Machine;
use crate::results::{Cost, LoadResult, Results, Row};

/// Markers around the generated section of the README.
const BEGIN: &str = "<!-- written by `cargo xtask bench` -->";
const END: &str = "<!-- until here -->";

/// A row of the README's table.
struct Headline {
    title: &'static str,
    load: &'static str,
    step: &'static str,
    figure: fn(&Cost) -> Figure,
}

const HEADLINES: [Headline; 3] = [
    Headline {
        title: "CPU for one IMAP command, mixed load",
        load: "mixed-maildir",
        step: "8 sessions",
        figure: |cost| cost.processor_ms,
    },
    Headline {
        title: "CPU for one delivery to an account in use",
        load: "delivery-maildir",
        step: "10 connections",
        figure: |cost| cost.processor_ms,
    },
    Headline {
        title: "Time for the first open of a large existing mailbox",
        load: "adoption",
        step: "adoption",
        figure: |cost| cost.wall_ms,
    },
];

/// The title, load and step of each row in the overview's table.
const SUMMARY: [(&str, &str, &str); 10] = [
    ("A delivery, with 10 connections at once", "delivery-maildir", "10 connections"),
    ("An IMAP command in a mixed load", "mixed-maildir", "8 sessions"),
    ("A download of 1 MB over TLS", "download-maildir", "download of 1 MB"),
    ("Login, SELECT and IDLE", "idle", "an idle session"),
    ("Large mailbox: FETCH of all flags, repeated", "mailbox-maildir", "FETCH FLAGS, warm"),
    ("Large mailbox: SEARCH by subject, repeated", "mailbox-maildir", "SEARCH SUBJECT, warm"),
    ("Large mailbox: SEARCH in bodies, without an index", "mailbox-maildir", "SEARCH BODY"),
    ("Large mailbox: STORE of one flag", "large-and-small", "STORE in the large one"),
    ("Large mailbox: a delivery", "large-and-small", "delivery to the large one"),
    ("Large mailbox: the first open after a switch from Dovecot", "adoption", "adoption"),
];

/// Steps of `mailbox-maildir`, each with the load that measures the same operation more closely.
const REPEATED: [(&str, &str); 3] = [
    ("first open, no index", "adoption"),
    ("STORE of one flag", "large-and-small"),
    ("one delivery", "large-and-small"),
];

const INTRODUCTION: &str = "\
# Roost beside Dovecot

These pages show what the same work costs in Roost and in Dovecot. This one compares single servers with Maildir on a
local disk, for accounts that are in use. Roost needs less time and CPU for most operations. The main exception is the
first open of an existing mailbox, when Roost reads every message once.

The figures are medians for one operation. *Time* is what the client waits, and *CPU* is the processor time of all the
server's processes. A *ratio* is Roost's figure divided by Dovecot's, so Roost is ahead where it is below 1. A large
mailbox has at least 200,000 messages.
";

const FURTHER_PAGES: &str = "\
[One server](one-server.md) has the method, the command, the exact sizes and all figures, also for mdbox.

## Other measurements

- [Where Roost is slower](slower.md) lists the loads on which another server wins, and what you can do about them.
- [Many accounts](accounts.md) covers accounts that are rarely used, as most are at a provider, and sites with a
  million of them.
- [A cluster](cluster.md) compares three nodes with three Dovecots, and shows what more nodes cost.
- [Replication, NFS and JMAP](comparisons.md) compares Roost with Dovecot's replicator, with two Dovecots on one NFS
  volume, and with Cyrus.
- [Features and bystanders](features.md) covers user databases, encryption and attachments, and what one user's trouble
  or a crashed node costs the others.

To turn these figures into hardware, see [Sizing](../setup/sizing.md).

## Charts

The charts show each operation of [the single-server loads](one-server.md) on a logarithmic scale. A green bar to the
left means that Roost needs less than Dovecot, and a red bar to the right that it needs more. *Cold* is after a restart
without the server's header cache, and *warm* is a repeated command.

![The ratio of Roost's time to Dovecot's, for each operation](wall.svg)

![The ratio of Roost's CPU time to Dovecot's, for each operation](processor.svg)
";

const METHOD: &str = "\
This command repeats the measurement, with a `release` build like the package's and mailboxes of at most 200,000 messages:

```sh
cargo xtask bench --messages 200000 --rounds 3 --out docs/bench
```

Both servers get the same messages and are measured in alternating rounds. Dovecot is tuned as its manual advises, with
process reuse and hibernation. Both servers sync before they acknowledge (`mail_fsync = always`). Each load is a run of
its own, and the machine's speed varies between runs, so compare figures only within a load.

- *Time* is what the client waits, and *CPU* is the processor time of all the server's processes. Both are medians, with
  the lowest and highest round in brackets. A *ratio* is Roost's median divided by Dovecot's.
- *Syncs*, *file calls* (other system calls on files) and *peak memory* come from a separate run. Roost's syncs include
  those in `state_dir`, which are also listed separately: they are periodic, and no client waits for them.
- A *cold* server has just restarted without its header cache, and a *warm* one has run the same command before. The
  kernel's page cache is warm in both cases.

For a large Maildir, the first open is under `adoption`, and a STORE and a delivery are under `large-and-small`.
";

/// Returns `results` without the steps that another of its loads repeats, so that the manual has one figure for
/// each operation.
pub(crate) fn without_repeats(results: &Results) -> Results {
    let is_measured = |name: &str| results.loads.iter().any(|one| one.load == name);
    let is_repeated = |row: &Row| REPEATED.iter().any(|(step, load)| row.step == *step && is_measured(load));

    let mut shown = results.clone();
    if let Some(mailbox) = shown.loads.iter_mut().find(|one| one.load == "mailbox-maildir") {
        mailbox.rows.retain(|row| !is_repeated(row));
    }
    shown
}

/// Renders the first page of the measurements, with one table and the charts.
pub(crate) fn overview(results: &Results) -> Result<String, std::fmt::Error> {
    let mut text = format!("{INTRODUCTION}\n{TIMES_HEAD}");
    for (title, load, step) in SUMMARY {
        if let Some(row) = results.row(load, step) {
            writeln!(text, "| {title} | {} |", times(row, |figure| short(figure.told)))?;
        }
    }

    write!(text, "\n{}\n\n{FURTHER_PAGES}", conditions(&results.machine))?;
    Ok(text)
}

/// Renders the page with the method and all figures.
pub(crate) fn details(results: &Results) -> Result<String, std::fmt::Error> {
    Ok(format!(
        "# One server\n\nThis page has all figures behind [the comparison with Dovecot](README.md).\n\n\
         ## Method\n\n{}\n\n{METHOD}{}",
        conditions(&results.machine),
        tables(results)?
    ))
}

/// Renders what a run prints. Unlike the manual, it says whether the targets are met.
pub(crate) fn terminal(results: &Results) -> Result<String, std::fmt::Error> {
    Ok(format!("{}\n{}\n## Targets\n\n{}", conditions(&results.machine), tables(results)?, bounds(results)?))
}

/// Returns `readme` with its generated section replaced by `results`.
pub(crate) fn update_readme(readme: &str, results: &Results) -> anyhow::Result<String> {
    let cut = readme.split_once(BEGIN).and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let Some((before, after)) = cut else {
        anyhow::bail!("README.md lacks the markers `{BEGIN}` and `{END}`")
    };

    let mut text = format!("{before}{BEGIN}\n");
    text.push_str("| [One server](docs/bench/README.md), Maildir | Dovecot | Roost |\n|---|--:|--:|\n");
    for Headline { title, load, step, figure } in HEADLINES {
        if let Some(Row { dovecot, roost, .. }) = results.row(load, step) {
            writeln!(
                text,
                "| {title} | {} ms | {} ms |",
                short(figure(dovecot).told),
                short(figure(roost).told)
            )?;
        }
    }
    Ok(format!("{text}{END}{after}"))
}

fn conditions(machine: &Machine) -> String {
    let Machine { processors, model, memory_gib, kernel, filesystem, sync_ms, dovecot, roost } = machine;
    format!(
        "The figures are for `{roost}` and Dovecot {dovecot}. The machine had {processors} processors\n\
         ({model}), {memory_gib} GiB of memory, Linux {kernel}, and {filesystem} on a disk that syncs a\n\
         block in {sync_ms:.2} ms."
    )
}

fn bounds(results: &Results) -> Result<String, std::fmt::Error> {
    let mut text = "| | at most | measured | |\n|---|---|---|---|\n".to_owned();
    for verdict in evaluate(results) {
        let Verdict { bound, at_most, ref measured } = verdict;
        let (value, place) = measured
            .as_ref()
            .map_or(("–".to_owned(), ""), |(value, place)| (short(*value), place.as_str()));
        let word = match verdict.is_met() {
            Some(true) => "met",
            Some(false) => "missed",
            None => "not measured",
        };
        let place = if place.is_empty() { String::new() } else { format!(" ({place})") };
        writeln!(text, "| {bound} | {at_most} | {value}{place} | {word} |")?;
    }
    Ok(text)
}

fn tables(results: &Results) -> Result<String, std::fmt::Error> {
    results.loads.iter().map(section).collect()
}

fn section(load: &LoadResult) -> Result<String, std::fmt::Error> {
    let LoadResult { load: name, about, when, load_average: [before, after], rows } = load;
    let mut text = format!(
        "\n## {name}\n\n{about}.\n\
         Measured on {when} UTC, with a load average of {before:.1} before and {after:.1} after.\n\n{TIMES_HEAD}"
    );
    for row in rows {
        writeln!(text, "| {} | {} |", row.step, times(row, range))?;
    }

    let traced: String = rows.iter().filter_map(counts).collect();
    if !traced.is_empty() {
        write!(text, "\n{COUNTS_HEAD}{traced}")?;
    }

    for (theirs, ours) in rows.iter().filter_map(|row| row.dovecot.held_kib.zip(row.roost.held_kib)) {
        writeln!(
            text,
            "\nA session takes {} KiB in Dovecot, and {} KiB in Roost.",
            range(theirs),
            range(ours)
        )?;
    }
    Ok(text)
}

const TIMES_HEAD: &str = "| Operation | Time, ms: Dovecot | Roost | Ratio | CPU, ms: Dovecot | Roost | Ratio |\n\
    |---|--:|--:|--:|--:|--:|--:|\n";

/// The cells below [`TIMES_HEAD`], after the first.
fn times(Row { dovecot, roost, .. }: &Row, show: fn(Figure) -> String) -> String {
    let cells = |(theirs, ours): (Figure, Figure)| {
        // There is no ratio if Dovecot's time was below the clock's resolution.
        let ratio = if theirs.told > 0.0 { short(ours.told / theirs.told) } else { "–".to_owned() };
        format!("{} | {} | {ratio}", show(theirs), show(ours))
    };
    [(dovecot.wall_ms, roost.wall_ms), (dovecot.processor_ms, roost.processor_ms)].map(cells).join(" | ")
}

const COUNTS_HEAD: &str = "| Operation | Syncs: Dovecot | Roost | Of these in `state_dir` | File calls: Dovecot | Roost \
    | Peak memory, MiB: Dovecot | Roost |\n|---|--:|--:|--:|--:|--:|--:|--:|\n";

/// The line below [`COUNTS_HEAD`], or `None` for a step that was not traced.
fn counts(Row { step, dovecot, roost }: &Row) -> Option<String> {
    let memory = format!("{:.0} | {:.0}", dovecot.peak_mib?, roost.peak_mib?);
    let calls = [dovecot.syncs, roost.syncs, roost.coordination_syncs, dovecot.files, roost.files]
        .map(|value| value.map_or_else(|| "–".to_owned(), short));
    Some(format!("| {step} | {} | {memory} |\n", calls.join(" | ")))
}

fn range(Figure { told, low, high }: Figure) -> String {
    format!("{} ({}–{})", short(told), short(low), short(high))
}

/// Rounds to about three digits, which already exceeds the precision of the measurements.
pub(crate) fn short(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 0.1 => format!("{value:.2}"),
        value => format!("{value:.3}"),
    }
}
