//! Predicts whether imported messages keep their source UIDs, so that a plan can explain why they do not.
//!
//! The account makes the actual decision in `account::owner::migrate::import`.

use crate::listing::{SYNTHETIC_UID_VALIDITY, SourceStatus};

/// The UID state of an existing local mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalUidState {
    pub uid_validity: u32,
    pub uid_next: u32,
    pub messages: u32,
}

/// Why imported messages get new UIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenumberReason {
    NoSourceUids,
    HasMail,
    LowerUidValidity,
    /// The UIDVALIDITY matches, but the local UIDNEXT has already passed the source's UIDs.
    UsedLocally {
        below: u32,
    },
}

impl std::fmt::Display for RenumberReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoSourceUids => f.write_str("the source does not record their UIDs"),
            Self::HasMail => f.write_str("the local mailbox already had its own mail"),
            Self::LowerUidValidity => {
                f.write_str("the local mailbox has a greater UIDVALIDITY, which must never decrease")
            }
            Self::UsedLocally { below } => {
                write!(f, "mail was delivered here in the meantime: UIDs below {below} are used or skipped")
            }
        }
    }
}

/// Returns why the messages cannot keep their UIDs, or `None` if they can. `first` is the lowest UID to
/// import.
pub fn renumber_reason(
    here: Option<LocalUidState>,
    there: &SourceStatus,
    first: u32,
) -> Option<RenumberReason> {
    if there.uid_validity >= SYNTHETIC_UID_VALIDITY {
        return Some(RenumberReason::NoSourceUids);
    }
    let here = here?;
    if here.uid_validity == there.uid_validity {
        return (first < here.uid_next).then_some(RenumberReason::UsedLocally { below: here.uid_next });
    }
    if here.messages > 0 || here.uid_next > 1 {
        return Some(RenumberReason::HasMail);
    }
    (here.uid_validity > there.uid_validity).then_some(RenumberReason::LowerUidValidity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uids_are_kept_unless_they_conflict_with_local_ones() {
        let there = SourceStatus { uid_validity: 10, uid_next: 6, messages: 5, modseq: None };
        let here =
            |uid_validity, uid_next, messages| Some(LocalUidState { uid_validity, uid_next, messages });
        for (here, first, expected) in [
            (None, 1, None),
            (here(5, 1, 0), 1, None),
            (here(10, 4, 3), 4, None),
            (here(10, 9, 3), 4, Some(RenumberReason::UsedLocally { below: 9 })),
            (here(11, 1, 0), 1, Some(RenumberReason::LowerUidValidity)),
            (here(5, 2, 0), 1, Some(RenumberReason::HasMail)),
        ] {
            assert_eq!(renumber_reason(here, &there, first), expected, "{here:?}");
        }
        let there = SourceStatus { uid_validity: SYNTHETIC_UID_VALIDITY + 1, ..there };
        assert_eq!(renumber_reason(None, &there, 1), Some(RenumberReason::NoSourceUids));
    }
}
