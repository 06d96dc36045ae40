//! Describes the machine that ran the benchmark. Ratios carry over to other machines better than absolute
//! figures.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jepsen::hosts::tool;
use jepsen::server::{Kind, roost_binary};
use serde::{Deserialize, Serialize};

use crate::figure::Figure;

const SYNCS: usize = 50;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub processors: usize,
    pub model: String,
    pub memory_gib: u64,
    pub kernel: String,
    pub filesystem: String,
    /// Median time to write and sync one block in the data directory.
    pub sync_ms: f64,
    pub dovecot: String,
    pub roost: String,
}

impl Machine {
    pub(crate) fn detect(data: &Path) -> anyhow::Result<Self> {
        let field = |file: &str, name: &str| -> String {
            let text = fs::read_to_string(file).unwrap_or_default();
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':'));
            line.unwrap_or("unknown").trim().to_owned()
        };
        let memory = field("/proc/meminfo", "MemTotal");
        let memory_kib: u64 = memory.split(' ').next().unwrap_or_default().parse().unwrap_or(0);
        let said = |text: anyhow::Result<String>| text.map(|text| text.trim().to_owned());
        Ok(Self {
            processors: std::thread::available_parallelism()?.get(),
            model: field("/proc/cpuinfo", "model name"),
            memory_gib: (memory_kib + (1 << 19)) >> 20,
            kernel: said(tool("uname", ["-r"]))?,
            // `stat -f` reports ext4 as "ext2/ext3".
            filesystem: said(tool("findmnt", ["-fno", "FSTYPE", "--target", &data.to_string_lossy()]))?,
            sync_ms: sync_ms(data)?,
            dovecot: said(
                tool("dovecot", ["--version"]).or_else(|_| tool("/usr/sbin/dovecot", ["--version"])),
            )?,
            roost: said(tool(&roost_binary()?.display().to_string(), ["--version"]))?,
        })
    }
}

fn sync_ms(data: &Path) -> anyhow::Result<f64> {
    let mut file = tempfile::tempfile_in(data)?;
    let mut times = Vec::new();
    for _ in 0..SYNCS {
        let started = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(started.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(Figure::median(times).context("nothing was synced")?.told)
}

pub(crate) fn load_average() -> f64 {
    let output = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    output.split(' ').next().and_then(|minute| minute.parse().ok()).unwrap_or(0.0)
}

/// The current date and time in UTC.
pub(crate) fn now() -> anyhow::Result<String> {
    Ok(tool("date", ["-u", "+%Y-%m-%d %H:%M"])?.trim().to_owned())
}

/// Returns the reason if Roost or Dovecot is not available on this machine.
pub(crate) fn missing() -> Option<String> {
    let dovecot = Kind::Dovecot.missing().map(|why| {
        format!(
            "{why}: install Debian's dovecot-imapd and dovecot-lmtpd, which the benchmark compares \
         with Roost"
        )
    });
    Kind::Roost.missing().or(dovecot)
}

/// Formats a duration for progress output.
pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// The processor time of the children that have ended: fields 16 and 17 in proc(5).
pub(crate) fn children_time() -> anyhow::Result<Duration> {
    /// The unit of the times in `/proc`.
    const TICK: Duration = Duration::from_millis(10);

    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").context("cannot parse /proc/self/stat")?;
    fields.split(' ').skip(13).take(2).map(|ticks| Ok(TICK * ticks.parse::<u32>()?)).sum()
}
