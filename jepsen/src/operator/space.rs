//! Checks that removed mail leaves the volumes and the bucket, once the time for which it is kept has passed.
//!
//! The messages are too small for a comparison of sizes, so the files are searched for their texts. That leaves out an
//! encrypted site.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use super::clients::TEXT_PREFIX;
use super::model::MessageId;
use super::run::Run;
use super::site::Site;
use crate::site::node::faketime;

/// Longer than removed mail stays, and less than what Roost takes for a wrong clock.
const LATER_S: u32 = 600;

/// The sites' clocks stay ahead afterwards.
pub(super) fn check(run: &mut Run) -> Result<()> {
    if faketime().is_none() || run.sites.iter().all(|site| site.settings.is_encrypted) {
        return Ok(());
    }

    run.audit_and_pause()?;
    for site in &mut run.sites {
        site.stop()?;
    }
    for site in &mut run.sites {
        site.clock_ahead_s = LATER_S;
        site.start()?;
    }
    run.audit_and_pause()?;

    for site in run.sites.iter().filter(|site| !site.settings.is_encrypted) {
        site.roost("purge -A")?;
        let kept = run.export_all(site)?;
        let surplus: Vec<String> = stored(site)?
            .into_iter()
            .filter(|id| !kept.contains(*id))
            .map(|id| run.model().describe(id))
            .collect();
        ensure!(surplus.is_empty(), "space: {} still stores {}", site.name(), surplus.join("; "));
    }
    Ok(())
}

fn stored(site: &Site) -> Result<BTreeSet<MessageId>> {
    let mut found = BTreeSet::new();
    for volume in ["mail", "alternative"] {
        search(&site.dir.join(volume), &mut found)?;
    }
    if let Some(bucket) = &site.bucket {
        search(Path::new(&bucket.path("data/mail")), &mut found)?;
    }
    Ok(found)
}

/// Skips the files that are set aside, which have a period of their own, and those that vanish meanwhile.
fn search(directory: &Path, found: &mut BTreeSet<MessageId>) -> Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with(".roost/aside") {
            search(&path, found)?;
        } else if let Ok(content) = fs::read(&path) {
            let content = String::from_utf8_lossy(&content);
            let numbers = content.split(TEXT_PREFIX).skip(1).filter_map(|rest| rest.split_once('.'));
            found.extend(numbers.filter_map(|(number, _)| number.parse::<MessageId>().ok()));
        }
    }
    Ok(())
}
