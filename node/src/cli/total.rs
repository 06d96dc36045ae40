//! The last line of a command over many accounts. Such a command lists only the accounts that differ, and counts the rest.

use model::count::counted;

/// What it means that an account is listed.
#[derive(Clone, Copy)]
pub(crate) enum Total {
    Changes,
    DryRun,
    Findings,
    /// The work is the same for every account, so none is listed.
    Upkeep,
}

/// How many accounts have ended in each way.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) listed: u64,
    pub(crate) unlisted: u64,
    pub(crate) failed: u64,
}

impl Total {
    pub(crate) fn of_changes(is_dry_run: bool) -> Self {
        if is_dry_run { Self::DryRun } else { Self::Changes }
    }

    pub(crate) fn line(self, &Tally { listed, unlisted, failed }: &Tally) -> String {
        let all = counted(listed + unlisted + failed, "account");
        let outcomes = match self {
            Self::Changes => format!("{listed} listed above, {unlisted} needed nothing"),
            Self::DryRun => format!("{listed} listed above, {unlisted} would need nothing"),
            Self::Findings => format!("{listed} with findings, {unlisted} sound"),
            Self::Upkeep => format!("{} done", listed + unlisted),
        };
        let failures = if failed > 0 { format!(", {failed} failed") } else { String::new() };
        format!("total: {all}, {outcomes}{failures}\n")
    }
}
