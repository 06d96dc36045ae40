//! CPU profiles of Roost for each step, sampled with `perf`.
//!
//! A kernel sample is attributed to its system call, and a user-space sample to its innermost function.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use jepsen::hosts::tool;
use jepsen::server::Kind;

use crate::loads::{Load, Scale};
use crate::machine::now;
use crate::stores::Stores;
use crate::subject::BenchServer;

const SAMPLES_A_SECOND: &str = "1999";
/// Number of functions and system calls listed for each step.
const ROWS_MAX: usize = 12;
const KERNEL: &str = "kernel: ";

/// Sample counts by function or system call.
pub(crate) type Profile = BTreeMap<String, u64>;

/// A running `perf record`. It samples the whole machine, because a step may restart the server.
pub(crate) struct PerfRecorder {
    perf: Child,
    file: PathBuf,
}

impl PerfRecorder {
    pub(crate) fn begin(directory: &Path) -> anyhow::Result<Self> {
        let (file, mut command) = (directory.join("perf.data"), Command::new("perf"));
        command.args(["record", "-q", "-a", "-g", "-N", "-F", SAMPLES_A_SECOND, "-o"]).arg(&file);
        command.args(["--", "sh", "-c", "echo; cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut perf = command.spawn().context("cannot run perf: install Debian's linux-perf")?;
        let said = BufReader::new(perf.stdout.take().context("no pipe")?).read_line(&mut String::new())?;
        ensure!(said > 0, "perf cannot sample: run as root, or lower kernel.perf_event_paranoid");
        Ok(Self { perf, file })
    }

    pub(crate) fn end(mut self, server: u32) -> anyhow::Result<Profile> {
        // Closing stdin ends the `cat` that `perf` runs, which stops the recording.
        drop(self.perf.stdin.take());
        self.perf.wait()?;
        let (server, file) = (server.to_string(), self.file.to_string_lossy());
        Ok(parse_samples(&tool(
            "perf",
            ["script", "--no-inline", "-F", "ip,sym", "--pid", &server, "-i", &file],
        )?))
    }
}

/// Parses `perf script` output. Blank lines separate samples. Each line has an address and a function,
/// innermost frame first.
fn parse_samples(script: &str) -> Profile {
    let mut profile = Profile::new();
    for sample in script.split("\n\n") {
        let frames: Vec<_> = sample.lines().filter_map(|frame| frame.trim().split_once(' ')).collect();
        let Some((address, innermost)) = frames.first() else { continue };
        let call = frames.iter().find_map(|(_, function)| match *function {
            "asm_exc_page_fault" => Some("page faults"),
            function => function
                .split_once("_sys_")
                .filter(|(machine, _)| machine.starts_with("__"))
                .map(|(_, call)| call),
        });
        let is_kernel = address.len() == 16 && address.starts_with("ffff");
        let place = if is_kernel { format!("{KERNEL}{}", call.unwrap_or("other")) } else { short(innermost) };
        *profile.entry(place).or_default() += 1;
    }
    profile
}

/// Strips the hash and the trait from a Rust symbol.
fn short(function: &str) -> String {
    let function =
        function.rsplit_once("::h").filter(|(_, hash)| hash.len() == 16).map_or(function, |(name, _)| name);
    match function
        .strip_prefix('<')
        .and_then(|rest| Some((rest.split_once(" as ")?.0, rest.rsplit_once(">::")?.1)))
    {
        Some((of, method)) => format!("{of}::{method}"),
        None => function.to_owned(),
    }
}

/// Runs each step whose name contains `wanted` once on Roost, and returns a Markdown report.
pub(crate) fn page(load: &Load, stores: &Stores, scale: Scale, wanted: &str) -> anyhow::Result<String> {
    let mut subject = BenchServer::start(Kind::Roost, &(load.stage)(scale), stores, scale)?;
    subject.is_sampled = true;
    let (name, about, when) = (load.name, (load.about)(scale), now()?);
    let mut page = format!("# Where Roost's processor time goes: {name}\n\n{about}. {when} UTC, by\n\n");
    writeln!(page, "    cargo xtask bench --profile --only {name}")?;
    for step in load.steps.iter().filter(|step| step.name.contains(wanted)) {
        eprintln!("  {}", step.name);
        let round = (step.act)(&mut subject).with_context(|| step.name)?;
        let each = |time: std::time::Duration| time.as_secs_f64() * 1000.0 / round.operations.max(1) as f64;
        let (wall, processor) = (each(round.wall), each(round.processor));
        writeln!(
            page,
            "\n## {}\n\n{wall:.3} ms, processor {processor:.3} ms. {}",
            step.name,
            table(&round.profile)?
        )?;
    }
    Ok(page)
}

fn table(profile: &Profile) -> Result<String, std::fmt::Error> {
    let all: u64 = profile.values().sum();
    let share = |samples: u64| samples * 100 / all.max(1);
    let kernel =
        profile.iter().filter(|(place, _)| place.starts_with(KERNEL)).map(|(_, samples)| samples).sum();
    let mut text = format!("{all} samples, {} % in the kernel.\n\n| % | where |\n|---|---|", share(kernel));
    let mut places: Vec<_> = profile.iter().collect();
    places.sort_by_key(|(_, samples)| std::cmp::Reverse(**samples));
    for (place, samples) in places.into_iter().take(ROWS_MAX) {
        write!(text, "\n| {} | `{place}` |", share(*samples))?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_attributed_to_its_system_call_or_innermost_function() {
        let script = "\n\tffffffff81a00001 ext4_lookup\n\tffffffff81a00002 do_sys_openat2\n\tffffffff81a00003 __x64_sys_openat\n\t 1234 open64\n\n\
            \n\t 55aa <store::Maildir as store::Format>::open\n\t 55bb main\n\n\
            \n\t 55cc model::pack::h0123456789abcdef\n\n\n\tffffffff81a00004 schedule\n\n";
        let places = ["kernel: openat", "kernel: other", "model::pack", "store::Maildir::open"];
        assert_eq!(parse_samples(script), places.map(|place| (place.to_owned(), 1)).into());
    }
}
