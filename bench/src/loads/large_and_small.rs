//! Checks that the cost of a change does not depend on mailbox size, by comparing a million messages with
//! ten.

use super::mailbox::{deliver, store};
use super::{InitialMail, Load, Step};
use crate::servers::Format;

const ROUNDS_MAX: usize = 9;
const FEW: u64 = 10;

pub(super) const LOAD: Load = Load {
    name: "large-and-small",
    about: |scale| {
        format!("A Maildir of {} messages beside one of {FEW}; figures are for one change", scale.million)
    },
    stage: |scale| InitialMail {
        format: Format::Maildir,
        users: 2,
        mailboxes: vec![(0, scale.million), (1, FEW)],
    },
    side_by_side: 2,
    steps: &[
        Step {
            name: "STORE in the large one",
            rounds_max: ROUNDS_MAX,
            is_observed: true,
            act: |subject| store(subject, 0),
        },
        Step {
            name: "STORE in the small one",
            rounds_max: ROUNDS_MAX,
            is_observed: true,
            act: |subject| store(subject, 1),
        },
        Step {
            name: "delivery to the large one",
            rounds_max: ROUNDS_MAX,
            is_observed: true,
            act: |subject| deliver(subject, 0),
        },
        Step {
            name: "delivery to the small one",
            rounds_max: ROUNDS_MAX,
            is_observed: true,
            act: |subject| deliver(subject, 1),
        },
    ],
};
