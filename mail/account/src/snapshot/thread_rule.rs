//! The setting on which thread ids depend. It is the site's, unless a restore has given the account its own.

use model::AccountState;

/// The account metadata key of a rule that replaces the site's. The value is its date, in decimal UNIX seconds.
pub(crate) const OWN_RULE: &str = "/private/vendor/roost/all-markers-from";

/// Decides which reply markers are stripped from a subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadRule {
    /// The internal date from which the markers of all languages count. Earlier messages keep the ids that clients know.
    pub all_markers_from_s: Option<i64>,
}

impl ThreadRule {
    /// The rule that an account has instead of the site's.
    pub(crate) fn own(state: &AccountState) -> Option<Self> {
        let from = str::from_utf8(state.metadata_value(OWN_RULE)?).ok()?.parse().ok()?;
        Some(Self { all_markers_from_s: Some(from) })
    }

    /// The date of a rule that gives the messages up to `last_date` the same ids as this one. It is `None` if `site` does.
    pub(crate) fn date_to_keep(self, site: Self, last_date: i64) -> Option<i64> {
        let after_all = last_date.saturating_add(1);
        let date = |rule: Self| rule.all_markers_from_s.map_or(after_all, |from| from.min(after_all));
        (date(self) != date(site)).then(|| date(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_needs_its_own_rule_only_if_the_sites_would_change_an_id() {
        for (saved, site, own) in [
            (None, None, None),
            (Some(50), Some(50), None),
            (None, Some(101), None),
            (Some(200), None, None),
            (None, Some(100), Some(101)),
            (Some(200), Some(0), Some(101)),
            (Some(0), None, Some(0)),
            (Some(50), Some(0), Some(50)),
        ] {
            let [saved, site] = [saved, site].map(|all_markers_from_s| ThreadRule { all_markers_from_s });
            assert_eq!(saved.date_to_keep(site, 100), own, "{saved:?} at {site:?}");
        }
    }
}
