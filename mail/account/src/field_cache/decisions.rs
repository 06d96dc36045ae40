//! Which fields an account's clients are worth keeping, learnt from what they ask for, as Dovecot's cache decisions are.
//!
//! A mail program with a cache of its own asks once for each message: it is served as well by a week of them. A webmail asks again and
//! again, for old mail too.
//!
//! | a field that is | becomes | when |
//! |---|---|---|
//! | not kept | temporary | it is asked for |
//! | temporary | permanent | it is asked for of old mail, and not for the first time |
//! | permanent | temporary | it was not asked for of old mail for [`UNASKED_DAYS`] |
//! | temporary | not kept | it was not asked for at all for as long |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fields::Fields;

/// Days since 1970.
pub(crate) type Day = u32;

/// Mail is old after so many days, and for so many a temporary field is kept.
pub(super) const NEW_DAYS: Day = 7;
const UNASKED_DAYS: Day = 30;
/// A client's first copy of a large account may take so long.
const FIRST_DAYS: Day = 2;

/// Of which messages something was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mail {
    New,
    Old,
    /// And it was known of some of the old ones.
    KnownOld,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Decision {
    Temporary { since: Day, asked: Day },
    Permanent { asked: Day, of_old: Day },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Decisions {
    /// A field that is not kept is not in here.
    fields: BTreeMap<Fields, Decision>,
    purged: Day,
}

impl Decisions {
    /// Returns whether anything is different for it.
    pub(super) fn learn(&mut self, fields: Fields, how: Mail, today: Day) -> bool {
        if self.fields.is_empty() {
            self.purged = today;
        }
        let mut is_news = false;
        for field in fields.each() {
            let before = self.fields.get(&field).copied();
            let is_again = |since: Day| match how {
                Mail::New => false,
                Mail::Old => today.saturating_sub(since) >= FIRST_DAYS,
                Mail::KnownOld => true,
            };
            let after = match before {
                None => Decision::Temporary { since: today, asked: today },
                Some(Decision::Temporary { since, .. }) if !is_again(since) => {
                    Decision::Temporary { since, asked: today }
                }
                Some(Decision::Permanent { of_old, .. }) if how == Mail::New => {
                    Decision::Permanent { asked: today, of_old }
                }
                Some(_) => Decision::Permanent { asked: today, of_old: today },
            };
            is_news |= before != Some(after);
            self.fields.insert(field, after);
        }
        is_news
    }

    /// What is kept of a message that was read on this day.
    pub(super) fn kept(&self, read: Day, today: Day) -> Fields {
        let is_new = today.saturating_sub(read) < NEW_DAYS;
        let kept = self
            .fields
            .iter()
            .filter(|(_, decision)| is_new || matches!(decision, Decision::Permanent { .. }));
        kept.fold(Fields::NONE, |all, (field, _)| all | *field)
    }

    /// Once in [`NEW_DAYS`] forgets what nobody asks for any more. Returns whether that was now, and the cache may hold what is not kept.
    pub(super) fn decay(&mut self, today: Day) -> bool {
        // A clock that was far ahead does not put it off for years.
        if today.abs_diff(self.purged) < NEW_DAYS {
            return false;
        }
        self.purged = today;
        let is_long = |since: Day| today.saturating_sub(since) >= UNASKED_DAYS;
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

    /// Of mail that was read today, and long ago.
    fn kept(decisions: &Decisions, today: Day) -> [bool; 2] {
        [today, 0].map(|read| decisions.kept(read, today).meets(FIELD))
    }

    #[test]
    fn what_a_client_copies_once_is_kept_for_a_week_and_what_it_asks_again_for_good() {
        let mut decisions = Decisions::default();
        assert_eq!(kept(&decisions, 100), [false, false]);
        assert!(decisions.learn(FIELD, Mail::Old, 100));
        assert!(!decisions.learn(FIELD, Mail::Old, 100), "nothing is written for each batch");
        decisions.learn(FIELD, Mail::Old, 101);
        decisions.learn(FIELD, Mail::New, 120);
        assert_eq!(kept(&decisions, 120), [true, false]);
        for (how, today) in [(Mail::Old, 120), (Mail::KnownOld, 100)] {
            let mut decisions = decisions.clone();
            decisions.learn(FIELD, how, today);
            assert_eq!(kept(&decisions, 120), [true, true]);
            assert_eq!(decisions.kept(120, 120), FIELD, "each field is learnt for itself");
        }
    }

    #[test]
    fn a_field_that_nobody_asks_for_any_more_decays() {
        let mut decisions = Decisions::default();
        (0..2).for_each(|_| _ = decisions.learn(FIELD, Mail::KnownOld, 100));
        decisions.learn(FIELD, Mail::New, 125);
        assert!(!decisions.decay(125), "all is permanent: nothing is written anew");
        assert_eq!(kept(&decisions, 125), [true, true]);
        assert!(!decisions.decay(131), "once a week");
        assert!(decisions.decay(132));
        assert_eq!(kept(&decisions, 132), [true, false]);
        assert!(decisions.decay(155));
        assert_eq!(kept(&decisions, 155), [false, false]);
    }
}
