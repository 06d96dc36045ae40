//! Renders results as Markdown tables for `docs/bench` and the README.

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
        load: "mailbox-maildir",
        step: "first open, no index",
        figure: |cost| cost.wall_ms,
    },
];

/// Renders the full report.
pub(crate) fn page(results: &Results) -> Result<String, std::fmt::Error> {
    let mut text = format!("# Roost beside Dovecot\n\n{}\n\n{}", conditions(&results.machine), METHODOLOGY);
    text.push_str("\n## Targets\n\n");
    text.push_str(&bounds(results)?);
    text.push_str("\n[Where Roost is slower](slower.md) explains the missed targets. Accounts that are rarely used, as most are, ");
    text.push_str("have [their own page](accounts.md).\n");
    text.push_str("\n![Roost's share of Dovecot's time](wall.svg)\n\n![Roost's share of Dovecot's processor time](processor.svg)\n");
    text.push_str(RELATED_LOADS);
    for load in &results.loads {
        text.push_str(&table(load)?);
    }
    Ok(text)
}

const METHODOLOGY: &str = "Both servers get the same messages and are measured in alternating rounds. Figures are medians, with the \
    lowest and highest round in brackets. *Processor* is the CPU time of all the server's processes. Syncs, file \
    calls and peak memory come from a separate run. Roost's syncs include those in `state_dir`, which are also \
    listed separately: they are periodic, and no client waits for them. Dovecot is tuned as its manual advises, \
    with process reuse and hibernation. Both servers sync before they acknowledge (`mail_fsync = always`). To \
    repeat the measurement, with mailboxes of at most 200,000 messages:\n\n    \
    cargo xtask bench --messages 200000 --rounds 3 --out docs/bench\n";

const RELATED_LOADS: &str = "\nEach load below is a run of its own, and the machine's speed varies between runs, so compare figures only within \
    a load. Two loads resemble steps of `mailbox-maildir`. Its first open finds a Maildir without `dovecot-uidlist`, while `adoption` finds one \
    with it, as after a switch from Dovecot. `large-and-small` repeats its STORE and its delivery, to compare them with those in a small mailbox.\n";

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
        "{roost} beside Dovecot {dovecot} on {processors} processors ({model}), {memory_gib} GiB, Linux {kernel}, {filesystem} on a disk \
         that syncs a block in {sync_ms:.2} ms."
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
            Some(false) => "**missed**",
            None => "not measured",
        };
        let place = if place.is_empty() { String::new() } else { format!(" ({place})") };
        writeln!(text, "| {bound} | {at_most} | {value}{place} | {word} |")?;
    }
    Ok(text)
}

fn table(load: &LoadResult) -> Result<String, std::fmt::Error> {
    let LoadResult { load: name, about, when, load_average: [before, after], rows } = load;
    let mut text = format!(
        "\n## {name}\n\n{about}. {when} UTC, load average {before:.1} before and {after:.1} after.\n\n"
    );
    text.push_str(
        "| | Dovecot | Roost | share | processor: Dovecot | Roost | share |\n|---|---|---|---|---|---|---|\n",
    );
    for Row { step, dovecot, roost } in rows {
        write!(text, "| {step} ")?;
        for of in [|cost: &Cost| cost.wall_ms, |cost: &Cost| cost.processor_ms] {
            let (theirs, ours) = (of(dovecot), of(roost));
            // There is no ratio if Dovecot's time was below the clock's resolution.
            let share = if theirs.told > 0.0 { short(ours.told / theirs.told) } else { "–".to_owned() };
            write!(text, "| {} | {} | {share} ", ms(theirs), ms(ours))?;
        }
        text.push_str("|\n");
    }
    text.push_str("\n| | syncs: Dovecot | Roost | of these in `state_dir` | file calls: Dovecot | Roost | peak memory: Dovecot | Roost |\n|---|---|---|---|---|---|---|---|\n");
    for Row { step, dovecot, roost } in rows {
        let cell = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), short);
        let mib =
            |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| format!("{value:.0} MiB"));
        let calls = [dovecot.syncs, roost.syncs, roost.coordination_syncs, dovecot.files, roost.files]
            .map(cell)
            .join(" | ");
        writeln!(text, "| {step} | {calls} | {} | {} |", mib(dovecot.peak_mib), mib(roost.peak_mib))?;
        if let (Some(theirs), Some(ours)) = (dovecot.held_kib, roost.held_kib) {
            writeln!(
                text,
                "\nMemory per session: Dovecot {} KiB, Roost {} KiB.",
                range(theirs),
                range(ours)
            )?;
        }
    }
    Ok(text)
}

fn ms(figure: Figure) -> String {
    format!("{} ms", range(figure))
}

fn range(Figure { told, low, high }: Figure) -> String {
    format!("{} ({}–{})", short(told), short(low), short(high))
}

/// Rounds to about three digits, which already exceeds the precision of the measurements.
fn short(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 0.1 => format!("{value:.2}"),
        value => format!("{value:.3}"),
    }
}
