//! The mdbox map index, which holds the map UID, position and reference count of each stored message.

use std::collections::HashMap;
use std::path::Path;

use nfs_compat::{Fs, Result};

use crate::dovecot::damage::DamageLog;
use crate::dovecot::fields::{u16_at, u32_at};
use crate::dovecot::index::{self, KnownExtension};

const NAME: &str = "dovecot.map.index";

/// File number and offset.
type MapPosition = (u32, u64);

pub(super) struct Map {
    positions: HashMap<u32, MapPosition>,
    /// Map UID and reference count by position.
    by_position: HashMap<MapPosition, (u32, u16)>,
    uid_next: u32,
    /// True if the map covers every message ever saved.
    is_whole: bool,
}

impl Map {
    pub(super) fn read(fs: &dyn Fs, root: &Path, damage: &mut DamageLog) -> Result<Self> {
        let read = index::read(fs, &root.join("storage"), NAME, "storage", damage)?;
        let Some(read) = read else {
            damage.report(format!("storage/{NAME}"), "it is lost; messages are found by their GUIDs");
            return Ok(Self {
                positions: HashMap::new(),
                by_position: HashMap::new(),
                uid_next: 1,
                is_whole: false,
            });
        };

        let uid_next = read.index.uid_next();
        let is_whole = !read.has_gap && !read.is_cut;
        let mut map = Self { positions: HashMap::new(), by_position: HashMap::new(), uid_next, is_whole };
        for message in read.index.messages() {
            let record = message.field(KnownExtension::Map);
            let (Some(file), Some(offset)) = (u32_at(record, 0), u32_at(record, 4)) else { continue };
            let place = (file, u64::from(offset));
            map.positions.insert(message.uid(), place);
            let references = u16_at(message.field(KnownExtension::References), 0).unwrap_or(0);
            map.by_position.insert(place, (message.uid(), references));
        }
        Ok(map)
    }

    pub(super) fn place(&self, uid: u32) -> Option<MapPosition> {
        self.positions.get(&uid).copied()
    }

    /// True if no mailbox references the message. Always false if the map is incomplete.
    pub(super) fn is_expunged(&self, uid: u32) -> bool {
        let counted = self.place(uid).and_then(|place| self.by_position.get(&place));
        self.is_whole && uid < self.uid_next && counted.is_none_or(|(_, references)| *references == 0)
    }

    /// Returns the reference count of the message at `place`, or `None` if it is unknown.
    pub(super) fn references(&self, place: MapPosition) -> Option<u16> {
        let references = self.by_position.get(&place).map(|(_, references)| *references);
        references.or(self.is_whole.then_some(0))
    }

    /// Returns how many messages were saved to any mailbox after map UID `uid`, and whether all of them still
    /// exist.
    pub(super) fn saved_since(&self, uid: u32) -> (u32, bool) {
        let saved = self.uid_next.saturating_sub(1).saturating_sub(uid);
        let there = self.positions.keys().filter(|there| **there > uid).count();
        (saved, self.is_whole && there == saved as usize)
    }

    /// Returns the map UID at `place`, or 0 if it is unknown. Map UIDs ascend in save order.
    pub(super) fn order(&self, place: MapPosition) -> u32 {
        self.by_position.get(&place).map_or(0, |(uid, _)| *uid)
    }
}
