//! History operations for the coordination service.
//!
//! An entry's `account` field holds the bucket. Each counter of a subkey is used for only one value.

use serde::{Deserialize, Serialize};

use super::{Fault, HistoryOp};

/// The record that the service stores under a subkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Witness {
    pub epoch: u64,
    pub counter: u64,
    pub value: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "f", content = "value")]
pub enum LockOp {
    /// On *ok*, this session owns the bucket under this epoch. On *fail*, nothing was granted.
    Grant {
        session: u64,
        epoch: u64,
    },
    Release {
        epoch: u64,
    },
    Witness {
        subkey: u8,
        epoch: u64,
        counter: u64,
        value: u64,
    },
    Read {
        subkey: u8,
        found: Option<Witness>,
    },
    Nemesis(Fault),
}

impl HistoryOp for LockOp {
    fn fault(&self) -> Option<Fault> {
        match self {
            Self::Nemesis(fault) => Some(fault.clone()),
            Self::Grant { .. } | Self::Release { .. } | Self::Witness { .. } | Self::Read { .. } => None,
        }
    }

    fn tokens(&self) -> Vec<&str> {
        Vec::new()
    }
}
