//! What must hold at the end of a run with automounted homes.

use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::wait;

use super::Site;

/// An unused account is closed after five minutes.
const UNMOUNTED_WITHIN: Duration = Duration::from_secs(420);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Call it when no client is left.
pub(super) fn check(site: &Site) -> Result<()> {
    let lab = site.lab()?;
    ensure!(lab.expired_homes()? > 0, "no home has expired under load, so the run is inconclusive");

    let is_idle = || lab.mounted_homes().is_ok_and(|homes| homes.is_empty()).then_some(());
    let unmounted = wait::until_every(POLL_INTERVAL, UNMOUNTED_WITHIN, is_idle);
    ensure!(unmounted.is_some(), "idle nodes keep these homes mounted: {:?}", lab.mounted_homes()?);
    Ok(())
}
