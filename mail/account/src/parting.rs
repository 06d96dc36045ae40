//! What an owner leaves beside the journal when it goes without a checkpoint: that the disk owes nothing more to the records since the last
//! one. Without it the next owner would owe them all again, and take what other programs did meanwhile for work of its own that was undone.
//!
//! Invariants
//! - It is true for the position of the journal that it names, hash included. What came after that is owed.
//! - It is written when all names are durable. It can be missing, garbled or old: then everything is looked at again.

use std::collections::BTreeMap;

use bincode::Options;
use journal::{Entry, Mark, holds};
use model::{Epoch, MailboxId};
use nfs_compat::publish;
use serde::{Deserialize, Serialize};

use crate::dues::KeptDues;
use crate::image::Image;
use crate::owner::Owner;
use crate::setup::{Now, Setup};

const VERSION: u8 = 1;
const FILE: &str = "parting";
const BYTES_MAX: u64 = 64 << 20;
const HASH_BYTES: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) struct Parting {
    version: u8,
    mark: Place,
    dues: KeptDues,
    /// Messages up to these UIDs were shown to somebody.
    recent: BTreeMap<MailboxId, u32>,
}

/// Epoch, segment, length, hash and position.
pub(crate) type Place = (u64, u16, u32, u64, u64);

pub(crate) fn place(mark: &Mark) -> Place {
    (mark.epoch.get(), mark.segment, mark.length, mark.hash, mark.lsn)
}

fn hash_of(text: &[u8]) -> [u8; HASH_BYTES] {
    journal::content_hash(text).to_le_bytes()
}

fn options() -> impl Options {
    bincode::DefaultOptions::new()
}

/// What the last owner left that went without a checkpoint, if it is about these records, which end at `end`.
pub(crate) fn read(setup: &Setup, records: &[Entry], end: &Mark) -> Option<Parting> {
    let first = records.first()?.lsn;
    let journal = setup.home.journal();
    let bytes = setup.fs.read(&journal.with_file_name(FILE), BYTES_MAX).ok()?;
    let parts = bytes.split_first_chunk::<HASH_BYTES>().filter(|(hash, text)| **hash == hash_of(text));
    let parting = decode(parts?.1)?;
    let (epoch, segment, length, hash, lsn) = parting.mark;
    let mark = Mark { epoch: Epoch::from_u64(epoch), segment, length, hash, lsn };
    let is_in = (first..=end.lsn).contains(&lsn);
    let holds = || holds(&*setup.fs, &journal, setup.account, &mark).is_ok();
    (is_in && (mark == *end || (end.lsn > lsn && holds()))).then_some(parting)
}

/// What stands behind the hash.
pub(crate) fn decode(text: &[u8]) -> Option<Parting> {
    options().deserialize::<Parting>(text).ok().filter(|left| left.version == VERSION)
}

impl Parting {
    /// The last record that nothing is owed to.
    pub(crate) fn lsn(&self) -> u64 {
        self.mark.4
    }

    /// `image` has taken in the records up to that one.
    pub(crate) fn settle(self, image: &mut Image) {
        image.dues.are_paid(self.dues);
        for (mailbox, uid) in self.recent {
            image.building.raise_recent(mailbox, uid);
        }
    }
}

impl Owner {
    /// What the records asked for is done, or kept in the note.
    pub(crate) fn leave_parting(&mut self, now: Now) {
        let Some(mark) = self.log.mark().filter(|_| self.image.dues.is_placed()) else { return };
        if let Err(error) = self.sync_placed(now) {
            tracing::debug!(account = %self.setup.account, %error, "the next owner looks at everything again");
            return;
        }
        let (dues, recent) = (self.image.dues.keep(), self.image.building.recents());
        let parting = Parting { version: VERSION, mark: place(&mark), dues, recent };
        let written = options().serialize(&parting).map_err(|error| error.to_string()).and_then(|text| {
            let bytes = [&hash_of(&text)[..], &text].concat();
            let directory = self.setup.home.journal();
            let directory = directory.parent().unwrap_or(&directory);
            publish(&*self.setup.fs, directory, FILE, &bytes).map_err(|error| error.to_string())
        });
        if let Err(error) = written {
            tracing::debug!(account = %self.setup.account, %error, "the next owner looks at everything again");
        }
    }
}
