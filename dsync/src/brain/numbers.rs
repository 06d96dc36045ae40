//! Predicts whether imported messages keep their source UIDs, so that a plan can explain why they do not.
//!
//! The account makes the actual decision in `account::import`.

use crate::source::{Status, UNNUMBERED};

/// The UID state of an existing local mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Here {
    pub uid_validity: u32,
    pub uid_next: u32,
    pub messages: u32,
}

/// Why imported messages get new UIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renumbered {
    Unnumbered,
    HasMail,
    LowerUidValidity,
    /// The UIDVALIDITY matches, but the local UIDNEXT has already passed the source's UIDs.
    TakenHere {
        below: u32,
    },
}

impl std::fmt::Display for Renumbered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unnumbered => f.write_str("nothing there says which UIDs they had"),
            Self::HasMail => f.write_str("the mailbox here had mail of its own before"),
            Self::LowerUidValidity => {
                f.write_str("the mailbox here has a greater UIDVALIDITY, and that may never fall")
            }
            Self::TakenHere { below } => {
                write!(f, "mail has come here meanwhile: UIDs below {below} are given out or passed over")
            }
        }
    }
}

/// Returns why the messages cannot keep their UIDs, or `None` if they can. `first` is the lowest UID to
/// import.
pub fn renumbered(here: Option<Here>, there: &Status, first: u32) -> Option<Renumbered> {
    if there.uid_validity >= UNNUMBERED {
        return Some(Renumbered::Unnumbered);
    }
    let here = here?;
    if here.uid_validity == there.uid_validity {
        return (first < here.uid_next).then_some(Renumbered::TakenHere { below: here.uid_next });
    }
    if here.messages > 0 || here.uid_next > 1 {
        return Some(Renumbered::HasMail);
    }
    (here.uid_validity > there.uid_validity).then_some(Renumbered::LowerUidValidity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stay_where_nobody_knows_others() {
        let there = Status { uid_validity: 10, uid_next: 6, messages: 5, modseq: None };
        let here = |uid_validity, uid_next, messages| Some(Here { uid_validity, uid_next, messages });
        for (here, first, expected) in [
            (None, 1, None),
            (here(5, 1, 0), 1, None),
            (here(10, 4, 3), 4, None),
            (here(10, 9, 3), 4, Some(Renumbered::TakenHere { below: 9 })),
            (here(11, 1, 0), 1, Some(Renumbered::LowerUidValidity)),
            (here(5, 2, 0), 1, Some(Renumbered::HasMail)),
        ] {
            assert_eq!(renumbered(here, &there, first), expected, "{here:?}");
        }
        let there = Status { uid_validity: UNNUMBERED + 1, ..there };
        assert_eq!(renumbered(None, &there, 1), Some(Renumbered::Unnumbered));
    }
}
