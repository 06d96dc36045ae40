//! Deliberate bugs that prove that the black-box test suite can detect them.
//!
//! They exist only in builds with the `seeded-bugs` feature, which default and release builds lack.
//! `ROOST_SEEDED_BUG` selects one, and the node then logs at startup that it loses mail.
//!
//! Each bug removes one safety mechanism at the point where the rest of the server relies on it:
//! - `ack-before-witness`: a change is acknowledged once synced, without waiting for its witness (violates
//!   L-CM1).
//! - `epoch-check`: a witness refused for a stale epoch is treated as accepted, so a fenced owner continues
//!   (L-SM2).
//! - `uid-reuse`: an account opens from its second-to-last witness, so its newest UIDs are assigned again
//!   (L-SM3).
//! - `lease-ignored`: a node serves data whether or not it holds its lease (L-LE1).
//!
//! Four more trust the file server in ways that Roost normally does not ([`volume`], [`claims`]):
//! - `skip-the-hash`: a new owner continues from the journal visible on the volume and ignores the witness.
//! - `trust-readdir`: a message that is missing from one directory listing is treated as removed (J5).
//! - `trust-flock`: the holder of a file lock on the account may write, regardless of bucket ownership and
//!   witnesses.
//! - `trust-o-excl`: an account belongs to the node that created its claim file with O_EXCL.
//!
//! Four more are for the checks of the operator test:
//! - `delete-unseen`: a deletion also destroys the mail that it could not know of.
//! - `inherit-mail`: a peer's deletion moves the account's mail to the next account of the name.
//! - `hold-ignored`: a peer's deletion overrides a hold that it did not know of.
//! - `peers-ignored`: the verdict leaves out a peer site that is down.
//!
//! Three more show that the net below the operations holds. With each, no message may be destroyed:
//! - `move-skips-directory`: a move to another volume leaves out the read mail of the folder `Skipped`.
//! - `delete-wrong-home`: a deletion takes the files of the home `bystander` beside the account's.
//! - `rescan-sees-nothing`: a scan finds no file in the folder `Skipped`.

pub mod claims;
pub mod volume;

use std::collections::HashMap;
use std::sync::OnceLock;

use anyhow::{Result, bail};
use model::AccountId;
use parking_lot::Mutex;

const VARIABLE: &str = "ROOST_SEEDED_BUG";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AckBeforeWitness,
    EpochCheck,
    UidReuse,
    LeaseIgnored,
    SkipTheHash,
    TrustReaddir,
    TrustFlock,
    TrustOExcl,
    DeleteUnseen,
    InheritMail,
    HoldIgnored,
    PeersIgnored,
    MoveSkipsDirectory,
    DeleteWrongHome,
    RescanSeesNothing,
}

const NAMES: [(&str, Bug); 15] = [
    ("ack-before-witness", Bug::AckBeforeWitness),
    ("epoch-check", Bug::EpochCheck),
    ("uid-reuse", Bug::UidReuse),
    ("lease-ignored", Bug::LeaseIgnored),
    ("skip-the-hash", Bug::SkipTheHash),
    ("trust-readdir", Bug::TrustReaddir),
    ("trust-flock", Bug::TrustFlock),
    ("trust-o-excl", Bug::TrustOExcl),
    ("delete-unseen", Bug::DeleteUnseen),
    ("inherit-mail", Bug::InheritMail),
    ("hold-ignored", Bug::HoldIgnored),
    ("peers-ignored", Bug::PeersIgnored),
    ("move-skips-directory", Bug::MoveSkipsDirectory),
    ("delete-wrong-home", Bug::DeleteWrongHome),
    ("rescan-sees-nothing", Bug::RescanSeesNothing),
];

static PLANTED: OnceLock<Option<Bug>> = OnceLock::new();

/// Enables the bug named in the environment. Must run before the node serves anything.
pub fn plant() -> Result<()> {
    let planted = match std::env::var(VARIABLE) {
        Err(_) => None,
        Ok(name) => match NAMES.iter().find(|(known, _)| *known == name) {
            Some((_, bug)) => Some(*bug),
            None => {
                let known = NAMES.map(|(known, _)| known).join(", ");
                bail!("{VARIABLE} is {name:?}: it takes one of {known}");
            }
        },
    };

    match planted {
        Some(bug) => tracing::error!(?bug, "THIS NODE LOSES MAIL: a bug was planted for a test"),
        None => tracing::error!("this build can plant bugs: never give it real mail"),
    }

    let _before = PLANTED.set(planted);
    if has(Bug::TrustReaddir) {
        store::seeded::trust_listings();
    }
    if has(Bug::RescanSeesNothing) {
        store::seeded::overlook_folder();
    }
    if has(Bug::TrustOExcl) {
        claims::begin()?;
    }
    Ok(())
}

/// Whether this bug is planted.
pub fn has(bug: Bug) -> bool {
    PLANTED.get().copied().flatten() == Some(bug)
}

/// Whether the node serves data without a lease. With `trust-flock`, the file lock replaces the lease.
pub fn ignores_leases() -> bool {
    has(Bug::LeaseIgnored) || has(Bug::TrustFlock)
}

/// The encoded witness that was last written or read for each account.
type LastWitnesses<const N: usize> = HashMap<AccountId, [u8; N]>;

/// Implements `uid-reuse` by storing the previous witness after the current one.
pub struct PreviousWitnesses<const N: usize>(Mutex<LastWitnesses<N>>);

impl<const N: usize> Default for PreviousWitnesses<N> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<const N: usize> PreviousWitnesses<N> {
    /// The bytes to store: `value`, followed by the previous witness if the bug is planted.
    pub fn write(&self, account: AccountId, value: [u8; N]) -> Vec<u8> {
        let mut bytes = value.to_vec();
        if has(Bug::UidReuse) {
            let before = self.0.lock().insert(account, value);
            bytes.extend_from_slice(&before.unwrap_or(value));
        }
        bytes
    }

    /// Returns the previous witness if one was appended, and otherwise `value`.
    pub fn read(&self, account: AccountId, value: &[u8]) -> Vec<u8> {
        let before = value.get(N..).filter(|before| !before.is_empty()).unwrap_or(value);
        if let Ok(before) = <[u8; N]>::try_from(before) {
            self.0.lock().insert(account, before);
        }
        before.to_vec()
    }
}
