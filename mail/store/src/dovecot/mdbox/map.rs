//! The map: for each message of the storage its number, its place, and how many mailboxes have it.

use std::collections::HashMap;
use std::path::Path;

use nfs_compat::{Fs, Result};

use crate::dovecot::damage::Damage;
use crate::dovecot::fields::{u16_at, u32_at};
use crate::dovecot::index::{self, Known};

const NAME: &str = "dovecot.map.index";

/// File and offset.
type Place = (u32, u64);

pub(super) struct Map {
    places: HashMap<u32, Place>,
    /// By place, the number, and how many mailboxes have the message.
    counted: HashMap<Place, (u32, u16)>,
    uid_next: u32,
    /// Whether it knows every message that was ever saved.
    is_whole: bool,
}

impl Map {
    pub(super) fn read(fs: &dyn Fs, root: &Path, damage: &mut Damage) -> Result<Self> {
        let read = index::read(fs, &root.join("storage"), NAME, "storage", damage)?;
        let Some(read) = read else {
            damage.tell(format!("storage/{NAME}"), "it is lost; messages are found by their GUIDs");
            return Ok(Self {
                places: HashMap::new(),
                counted: HashMap::new(),
                uid_next: 1,
                is_whole: false,
            });
        };
        let (uid_next, is_whole) = (read.index.uid_next(), !read.has_gap && !read.is_cut);
        let mut map = Self { places: HashMap::new(), counted: HashMap::new(), uid_next, is_whole };
        for message in read.index.messages() {
            let record = message.field(Known::Map);
            let (Some(file), Some(offset)) = (u32_at(record, 0), u32_at(record, 4)) else { continue };
            let place = (file, u64::from(offset));
            map.places.insert(message.uid(), place);
            let references = u16_at(message.field(Known::References), 0).unwrap_or(0);
            map.counted.insert(place, (message.uid(), references));
        }
        Ok(map)
    }

    pub(super) fn place(&self, uid: u32) -> Option<Place> {
        self.places.get(&uid).copied()
    }

    /// Whether no mailbox has this message any more. A map that is not whole does not know.
    pub(super) fn is_expunged(&self, uid: u32) -> bool {
        let counted = self.place(uid).and_then(|place| self.counted.get(&place));
        self.is_whole && uid < self.uid_next && counted.is_none_or(|(_, references)| *references == 0)
    }

    /// How many mailboxes have the message there. `None`: the map does not know.
    pub(super) fn references(&self, place: Place) -> Option<u16> {
        let references = self.counted.get(&place).map(|(_, references)| *references);
        references.or(self.is_whole.then_some(0))
    }

    /// How many messages were saved after that number, in all mailboxes, and whether all of them are still there.
    pub(super) fn saved_since(&self, uid: u32) -> (u32, bool) {
        let saved = self.uid_next.saturating_sub(1).saturating_sub(uid);
        let there = self.places.keys().filter(|there| **there > uid).count();
        (saved, self.is_whole && there == saved as usize)
    }

    /// Numbers rise in the order in which messages were saved. 0 if the map does not know the message.
    pub(super) fn order(&self, place: Place) -> u32 {
        self.counted.get(&place).map_or(0, |(uid, _)| *uid)
    }
}
