//! Saves one account: first the bodies that the destination lacks, then the manifest.
//!
//! Invariants:
//! - No part is written before its whole body has matched its content id.
//! - A backup relies only on copies that a concurrent prune would keep, and that have the current key.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use model::{AccountState, ContentId};
use store::body::Body;

use crate::error::if_readable;
use crate::manifest::{BodyList, History, IdRules, Manifest};
use crate::pack::{PackWriter, Part};
use crate::pack_list::{KnownPacks, PackList};
use crate::repack::SETTLED_US;
use crate::{
    AccountKey, Bodies, BodyId, Description, Error, FileId, ListedBody, Repository, Result, Summary,
};

/// A longer body is read twice instead of being held in memory.
const HELD_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 8 << 20 };

pub struct SaveRequest<'a> {
    /// When the state was taken.
    pub time_us: u64,
    pub description: Description,
    pub state: &'a AccountState,
    /// The GUIDs that a previous server gave the messages, as [`store::dovecot::Guids::read_lines`] returns them.
    pub guids: &'a [u8],
    pub id_rules: IdRules,
    /// The bodies of all messages, in the order in which to read them. Include those that the site has lost, so that
    /// their earlier copies stay. If an id repeats, the later ones are opened only if the first is unreadable.
    pub bodies: &'a [ListedBody],
    pub if_diverged: IfDiverged,
}

/// What to do if the account lacks changes that its last backup has, and was not restored since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDiverged {
    Fail,
    Save,
}

/// The caller's answer when it is asked for a body.
pub enum Opened {
    Body(Box<Body>),
    /// The site knows that it has no such body. This includes a message that was adopted without its text, whose
    /// content id is not a hash.
    Absent,
    Failed(String),
}

#[derive(Debug)]
pub struct Saved {
    pub summary: Summary,
    /// False if the last backup has the same contents. `summary` is then that backup's.
    pub is_new: bool,
    pub written_bodies: u64,
    /// The size of the new files.
    pub written_bytes: u64,
    /// The messages whose bodies are neither readable nor in an earlier backup.
    pub unsaved: Vec<Unsaved>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Unsaved {
    /// The position in [`SaveRequest::bodies`].
    pub index: usize,
    pub cause: UnsavedCause,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsavedCause {
    #[error("this site does not have the body")]
    Absent,
    #[error("the body does not match its checksum")]
    Mismatch,
    #[error("{0}")]
    Failed(String),
}

impl Repository {
    /// Calls `open` with ascending positions in `request.bodies`, for those that must be written. An error from it,
    /// such as [`Error::Interrupted`], ends the backup. The next one reuses the finished packs.
    pub fn save(
        &self,
        request: &SaveRequest<'_>,
        open: &mut dyn FnMut(usize) -> Result<Opened>,
    ) -> Result<Saved> {
        self.require_writable()?;
        let account = AccountKey::of(&request.description.entry);
        let files = self.files(&account.directory())?;
        if request.if_diverged == IfDiverged::Fail
            && let Some(earlier) = self.last_history(&files.manifests)?
            && !earlier.is_continued_by(request.state)
        {
            return Err(Error::Diverged);
        }

        let mut last = match files.manifests.last() {
            Some(file) => if_readable(Manifest::open(self, file))?,
            None => {
                self.tree.create_directory(&account.directory())?;
                None
            }
        };
        let sequence = files.manifests.last().map_or(1, |file| file.id.sequence.saturating_add(1));
        let sequence = sequence.max(files.packs.last().map_or(0, |file| file.id.sequence));
        let id = FileId { sequence, time_us: request.time_us, tag: rand::random() };

        let mut guids = None;
        let mut id_rules = None;
        let mut known = KnownPacks::new();
        if let Some(last) = last.as_mut().filter(|last| last.key() == self.cipher.key())
            && let Some(rest) = if_readable(last.verify_rest())?
        {
            guids = Some(rest.guids);
            id_rules = rest.id_rules;
            known = rest.packs.into_known(&last.bodies);
        }

        let mut stored = Bodies::open_except(self, account, &files.packs, known)?;
        let needs_repair = self.needs_repair(account)?;
        if needs_repair || stored.packs.iter().any(|pack| pack.fault.is_some()) {
            stored.complete()?;
        }
        if needs_repair {
            stored.verify(|_| true)?;
        }

        let packs = PackWriter::new(self, account, sequence, id.time_us, &stored.packs);
        let saver = BodySaver {
            repository: self,
            account,
            id,
            last: last.as_ref(),
            stored,
            packs,
            used: BTreeSet::new(),
        };
        let (bodies, packs, mut saved) = saver.save_all(request, open)?;

        if let Some(last) = last
            && saved.written_bytes == 0
            && last.history == History::of(request.state)
            && last.summary.description == request.description
            && last.bodies == bodies
            && guids.as_deref() == Some(request.guids)
            && id_rules.is_none_or(|rules| rules == request.id_rules)
        {
            saved.summary = last.summary;
            saved.is_new = false;
        } else {
            saved.written_bytes += Manifest::write(self, request, &saved.summary, bodies, &packs)?;
        }

        if needs_repair {
            self.end_repair(account)?;
        }
        Ok(saved)
    }
}

struct BodySaver<'a> {
    repository: &'a Repository,
    account: AccountKey,
    id: FileId,
    last: Option<&'a Manifest>,
    stored: Bodies,
    packs: PackWriter<'a>,
    /// The packs that the backup relies on.
    used: BTreeSet<FileId>,
}

impl BodySaver<'_> {
    fn save_all(
        mut self,
        request: &SaveRequest<'_>,
        open: &mut dyn FnMut(usize) -> Result<Opened>,
    ) -> Result<(BodyList, PackList, Saved)> {
        let mut distinct = request.bodies.to_vec();
        distinct.sort_unstable_by_key(|body| (body.id, Reverse(body.save_date)));
        distinct.dedup_by_key(|body| body.id);
        let slot = |id: BodyId| distinct.partition_point(|body| body.id < id);
        let mut is_saved: Vec<bool> = distinct.iter().map(|body| self.reuse(body.id)).collect();

        let mut unsaved = Vec::new();
        let mut written_bodies = 0;
        for (index, body) in request.bodies.iter().enumerate() {
            let is_saved = &mut is_saved[slot(body.id)];
            if *is_saved {
                continue;
            }

            let failure = match open(index)? {
                Opened::Body(live) => self.write(body.id, &live)?,
                Opened::Absent => Some(UnsavedCause::Absent),
                Opened::Failed(why) => Some(UnsavedCause::Failed(why)),
            };
            if let Some(cause) = failure
                && !self.copy_stored(body.id)?
            {
                unsaved.push(Unsaved { index, cause });
            } else {
                *is_saved = true;
                written_bodies += 1;
            }
        }
        unsaved.retain(|unsaved| !is_saved[slot(request.bodies[unsaved.index].id)]);

        let mut is_saved = is_saved.into_iter();
        let lacking = distinct.extract_if(.., |_| is_saved.next() == Some(false)).collect();
        let bodies = BodyList { saved: distinct, unsaved: lacking };
        self.salvage(&bodies)?;
        let packs = self.finish(&bodies)?;

        let description = request.description.clone();
        let summary = Summary { id: self.id, description, unsaved: bodies.unsaved.len() as u64 };
        let written_bytes = self.packs.written_bytes;
        Ok((bodies, packs, Saved { summary, is_new: true, written_bodies, written_bytes, unsaved }))
    }

    /// Returns whether the backup can rely on the stored copy. A prune keeps the bodies of the newest backup, the packs
    /// of an unfinished one, and young packs. It may be about to remove any other.
    fn reuse(&mut self, body: BodyId) -> bool {
        let is_in_last = self.last.is_some_and(|last| last.bodies.has_saved(body));
        for part in body.parts() {
            let Some(copy) = self.stored.primary(part) else { return false };
            let pack = &self.stored.packs[copy.pack()];
            let is_young = pack.file.id.time_us.abs_diff(self.id.time_us) < SETTLED_US / 2;
            let will_stay = is_in_last || is_young || pack.file.id.sequence == self.id.sequence;
            if !will_stay || pack.fault.is_some() || pack.key != self.repository.cipher.key() {
                return false;
            }
            self.used.insert(pack.file.id);
        }
        true
    }

    /// Writes a live body, or returns what is wrong with it.
    fn write(&mut self, id: BodyId, live: &Body) -> Result<Option<UnsavedCause>> {
        let verified = match verify(id, live) {
            Ok(verified) => verified,
            Err(cause) => return Ok(Some(cause)),
        };

        for (part, verified) in id.parts().zip(verified) {
            let data = match verified {
                VerifiedPart::Data(data) => data,
                VerifiedPart::Hash(hash) => match read(live, part) {
                    Ok(data) if ContentId::of(&data) == hash => data,
                    Ok(_) => return Ok(Some(UnsavedCause::Mismatch)),
                    Err(cause) => return Ok(Some(cause)),
                },
            };
            self.packs.add(part, &data)?;
        }
        Ok(None)
    }

    /// Writes a body again from earlier packs. Returns false if they have no sound copy.
    fn copy_stored(&mut self, body: BodyId) -> Result<bool> {
        // The last backup has searched all packs for the bodies that it lacks.
        let is_lacking =
            |last: &Manifest| last.bodies.unsaved.binary_search_by_key(&body, |body| body.id).is_ok();
        if self.last.is_some_and(is_lacking) && !self.stored.contains(body) {
            return Ok(false);
        }

        self.stored.complete()?;
        if if_readable(self.stored.stream(body, |_| Ok(())))?.is_none() {
            return Ok(false);
        }
        for part in body.parts() {
            self.packs.add(part, &self.stored.read_part(part)?)?;
        }
        Ok(true)
    }

    /// Copies what else is sound in damaged packs, so that no earlier backup depends on them.
    fn salvage(&mut self, bodies: &BodyList) -> Result<()> {
        let packs = &self.stored.packs;
        let copies = self
            .stored
            .primaries(|copy| packs[copy.pack()].fault.is_some() && !bodies.has_saved(copy.part.body));
        for copy in copies {
            if let Some(data) = if_readable(self.stored.read_part(copy.part))? {
                self.packs.add(copy.part, &data)?;
            }
        }
        Ok(())
    }

    /// Ends the last pack. Fails if packs are gone, as they can be after this node was paused for days.
    fn finish(&mut self, bodies: &BodyList) -> Result<PackList> {
        self.packs.end_pack()?;
        self.used.extend(&self.packs.written);

        let mut files = self.repository.files(&self.account.directory())?.packs;
        for file in &files {
            self.used.remove(&file.id);
        }
        if !self.used.is_empty() {
            return Err(Error::Interrupted(
                "files of the backup were removed while it was written".to_owned(),
            ));
        }

        let sound = self.stored.packs.iter().filter(|pack| pack.fault.is_none()).map(|pack| pack.file.id);
        let sound: BTreeSet<FileId> = sound.chain(self.packs.written.iter().copied()).collect();
        files.retain(|file| sound.contains(&file.id));

        let key = self.repository.cipher.key();
        let reused =
            |part| Some(&self.stored.packs[self.stored.primary(part)?.pack()]).filter(|pack| pack.key == key);
        Ok(PackList::new(&files, bodies, |part| {
            self.packs.places.get(&part).copied().or_else(|| Some(reused(part)?.file.id))
        }))
    }
}

enum VerifiedPart {
    Data(Vec<u8>),
    Hash(ContentId),
}

fn verify(id: BodyId, live: &Body) -> Result<Vec<VerifiedPart>, UnsavedCause> {
    let mut hasher = blake3::Hasher::new();
    let mut parts = Vec::new();
    for part in id.parts() {
        let data = read(live, part)?;
        hasher.update(&data);
        parts.push(if id.size <= HELD_BYTES_MAX {
            VerifiedPart::Data(data)
        } else {
            VerifiedPart::Hash(ContentId::of(&data))
        });
    }

    if hasher.finalize() == *id.content.as_bytes() { Ok(parts) } else { Err(UnsavedCause::Mismatch) }
}

fn read(live: &Body, part: Part) -> Result<Vec<u8>, UnsavedCause> {
    match live.read_stored(part.offset, part.length()) {
        Ok(data) if data.len() == part.length() => Ok(data),
        Ok(_) => Err(UnsavedCause::Mismatch),
        Err(error) => Err(UnsavedCause::Failed(error.to_string())),
    }
}
