//! The CPU that single features take beside Dovecot, through each interface and at two sizes.
//!
//! `loads` has the table, and `trial` runs a server. A figure is the median of some rounds that follow an unmeasured one.

mod listeners;
mod loads;
mod trial;
mod web;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::servers::{BOTH, Format};
use loads::FEATURES;
use trial::Trial;

pub(crate) const NAME: &str = "features";
pub(crate) const ABOUT: &str = "the CPU of single features, at two sizes; features-TEXT selects by name";
const LARGE: u64 = 10_000;
const FACTOR: u64 = 10;

struct Feature {
    /// It begins with the interface.
    name: &'static str,
    /// Runs once, unmeasured.
    prepare: fn(&mut Trial) -> Result<()>,
    /// Runs before each round, unmeasured.
    reset: fn(&mut Trial) -> Result<()>,
    /// It leaves the mailboxes as it found them, or so that the next round costs the same.
    round: fn(&mut Trial) -> Result<()>,
}

/// `only` is [`NAME`], optionally with a hyphen and a part of a feature's name.
pub(crate) fn measure(place: &Path, only: &str, messages: Option<u64>) -> Result<()> {
    let part = only.strip_prefix(NAME).unwrap_or_default().trim_start_matches('-').to_lowercase();
    let chosen: Vec<&Feature> = FEATURES.iter().filter(|it| it.name.to_lowercase().contains(&part)).collect();
    ensure!(!chosen.is_empty(), "no feature has {part} in its name");

    let large = messages.map_or(LARGE, |most| most.min(LARGE)).max(FACTOR);
    let small = large / FACTOR;
    println!(
        "| Format | Load | Dovecot, ms | Roost, ms | Ratio at {large} | Ratio at {small} | Roost's growth |\n\
         |---|---|--:|--:|--:|--:|--:|"
    );

    for format in [Format::Maildir, Format::Mdbox] {
        let both_ms = |size| -> Result<Vec<(f64, f64)>> {
            let [dovecot, roost] = BOTH.map(|kind| -> Result<Vec<f64>> {
                let mut trial = Trial::start(kind, format, place, size)?;
                let measure = |feature: &&Feature| {
                    trial.cpu_ms(feature).with_context(|| format!("{} on {kind:?}", feature.name))
                };
                chosen.iter().map(measure).collect()
            });
            Ok(dovecot?.into_iter().zip(roost?).collect())
        };

        for ((feature, few), (dovecot, roost)) in chosen.iter().zip(both_ms(small)?).zip(both_ms(large)?) {
            println!(
                "| {} | {} | {dovecot:.1} | {roost:.1} | {:.2} | {:.2} | {:.1} |",
                format.as_str(),
                feature.name,
                roost / dovecot,
                few.1 / few.0,
                roost / few.1
            );
        }
    }
    Ok(())
}
