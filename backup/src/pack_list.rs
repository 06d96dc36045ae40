//! A value of a manifest: which packs had its bodies. It spares the next backup the indexes of those packs.
//!
//! It is only a hint. A pack that has gone, has another size or is new is treated as if there were no list.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::FileId;
use crate::manifest::BodyList;
use crate::names::StoredFile;
use crate::pack::Part;

/// For each pack and its size, the parts that a backup has found there.
pub(crate) type KnownPacks = HashMap<(FileId, u64), Vec<Part>>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PackList {
    /// With their sizes.
    packs: Vec<(FileId, u64)>,
    /// For each part of each saved body, a position in `packs`.
    places: Vec<Option<u32>>,
}

impl PackList {
    /// `packs` are sorted, and sound as far as is known.
    pub(crate) fn new(
        packs: &[StoredFile],
        bodies: &BodyList,
        pack_of: impl Fn(Part) -> Option<FileId>,
    ) -> Self {
        let place = |part| {
            let position = packs.binary_search_by_key(&pack_of(part)?, |file| file.id).ok()?;
            u32::try_from(position).ok()
        };
        Self {
            packs: packs.iter().map(|file| (file.id, file.size)).collect(),
            places: bodies.saved.iter().flat_map(|body| body.id.parts()).map(place).collect(),
        }
    }

    pub(crate) fn into_known(self, bodies: &BodyList) -> KnownPacks {
        let mut contents = vec![Vec::new(); self.packs.len()];
        for (part, place) in bodies.saved.iter().flat_map(|body| body.id.parts()).zip(self.places) {
            if let Some(parts) = place.and_then(|place| contents.get_mut(place as usize)) {
                parts.push(part);
            }
        }
        self.packs.into_iter().zip(contents).collect()
    }
}
