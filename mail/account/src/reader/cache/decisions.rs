//! Learns from client requests which fields are worth caching, like Dovecot's cache decisions.
//!
//! A client with its own cache fetches each message once, so caching for a week is enough. Webmail fetches
//! the same fields repeatedly, also for old mail.
//!
//! | from | to | when the field is |
//! |---|---|---|
//! | not cached | temporary | requested |
//! | temporary | permanent | requested again for old mail |
//! | permanent | temporary | not requested for old mail in [`UNUSED_DAYS`] |
//! | temporary | not cached | not requested at all for the same period |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::reader::cache::fields::Fields;

/// Days since 1970.
pub(crate) type Day = u32;

/// The age at which mail is old, and the lifetime of a temporary field.
pub(super) const NEW_DAYS: Day = 7;
const UNUSED_DAYS: Day = 30;
/// Time allowed for a client's initial download of a large account.
const INITIAL_SYNC_DAYS: Day = 2;

/// The age of the messages in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestedAge {
    New,
    Old,
    /// Old messages, some of which already had the fields cached.
    KnownOld,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Decision {
    Temporary { since: Day, asked: Day },
    Permanent { asked: Day, of_old: Day },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CacheDecisions {
    /// Has no entry for fields that are not cached.
    fields: BTreeMap<Fields, Decision>,
    purged: Day,
}

impl CacheDecisions {
    /// Records a request. Returns whether the decisions changed.
    pub(super) fn learn(&mut self, fields: Fields, how: RequestedAge, today: Day) -> bool {
        if self.fields.is_empty() {
            self.purged = today;
        }

        let mut is_news = false;
        for field in fields.each() {
            let before = self.fields.get(&field).copied();
            let is_again = |since: Day| match how {
                RequestedAge::New => false,
                RequestedAge::Old => today.saturating_sub(since) >= INITIAL_SYNC_DAYS,
                RequestedAge::KnownOld => true,
            };
            let after = match before {
                None => Decision::Temporary { since: today, asked: today },
                Some(Decision::Temporary { since, .. }) if !is_again(since) => {
                    Decision::Temporary { since, asked: today }
                }
                Some(Decision::Permanent { of_old, .. }) if how == RequestedAge::New => {
                    Decision::Permanent { asked: today, of_old }
                }
                Some(_) => Decision::Permanent { asked: today, of_old: today },
            };

            is_news |= before != Some(after);
            self.fields.insert(field, after);
        }
        is_news
    }

    /// The fields to cache for a message that was read on the given day.
    pub(super) fn fields_to_keep(&self, read: Day, today: Day) -> Fields {
        let is_new = today.saturating_sub(read) < NEW_DAYS;
        let kept = self
            .fields
            .iter()
            .filter(|(_, decision)| is_new || matches!(decision, Decision::Permanent { .. }));
        kept.fold(Fields::NONE, |all, (field, _)| all | *field)
    }

    /// Demotes unused fields, once every [`NEW_DAYS`]. Returns true if it ran and the cache may now hold
    /// expired fields.
    pub(super) fn decay(&mut self, today: Day) -> bool {
        // The absolute difference prevents a clock that was far ahead from postponing this for years.
        if today.abs_diff(self.purged) < NEW_DAYS {
            return false;
        }
        self.purged = today;

        let is_long = |since: Day| today.saturating_sub(since) >= UNUSED_DAYS;
        let mut may_drop = false;
        self.fields.retain(|_, decision| {
            if let Decision::Permanent { asked, of_old } = *decision
                && is_long(of_old)
            {
                *decision = Decision::Temporary { since: today, asked };
            }
            let Decision::Temporary { asked, .. } = *decision else { return true };
            may_drop = true;
            !is_long(asked)
        });
        may_drop
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELD: Fields = Fields::ENVELOPE;

    /// Whether the field is cached for mail read today, and for mail read long ago.
    fn kept(decisions: &CacheDecisions, today: Day) -> [bool; 2] {
        [today, 0].map(|read| decisions.fields_to_keep(read, today).intersects(FIELD))
    }

    #[test]
    fn a_field_is_temporary_until_it_is_requested_again() {
        let mut decisions = CacheDecisions::default();
        assert_eq!(kept(&decisions, 100), [false, false]);
        assert!(decisions.learn(FIELD, RequestedAge::Old, 100));
        assert!(!decisions.learn(FIELD, RequestedAge::Old, 100), "nothing is written for each batch");
        decisions.learn(FIELD, RequestedAge::Old, 101);
        decisions.learn(FIELD, RequestedAge::New, 120);
        assert_eq!(kept(&decisions, 120), [true, false]);
        for (how, today) in [(RequestedAge::Old, 120), (RequestedAge::KnownOld, 100)] {
            let mut decisions = decisions.clone();
            decisions.learn(FIELD, how, today);
            assert_eq!(kept(&decisions, 120), [true, true]);
            assert_eq!(decisions.fields_to_keep(120, 120), FIELD, "each field is learnt for itself");
        }
    }

    #[test]
    fn an_unused_field_decays() {
        let mut decisions = CacheDecisions::default();
        (0..2).for_each(|_| _ = decisions.learn(FIELD, RequestedAge::KnownOld, 100));
        decisions.learn(FIELD, RequestedAge::New, 125);
        assert!(!decisions.decay(125), "all is permanent: nothing is written anew");
        assert_eq!(kept(&decisions, 125), [true, true]);
        assert!(!decisions.decay(131), "once a week");
        assert!(decisions.decay(132));
        assert_eq!(kept(&decisions, 132), [true, false]);
        assert!(decisions.decay(155));
        assert_eq!(kept(&decisions, 155), [false, false]);
    }
}
