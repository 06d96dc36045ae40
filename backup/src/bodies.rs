//! Finds and reads the bodies in an account's packs.
//!
//! A part can have several copies. The one in the newest pack is its *primary* copy, and a reader tries that first.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use model::ContentId;

use crate::block::BlockReader;
use crate::error::if_readable;
use crate::manifest::BodyList;
use crate::names::StoredFile;
use crate::pack::{BodyBlock, IndexRow, Pack, Part};
use crate::pack_list::KnownPacks;
use crate::{AccountKey, BodyId, Error, Repository, Result};

/// At most 16 MiB.
const CACHED_BLOCKS: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    pack: u32,
    block_at: u32,
}

#[derive(Clone, Copy)]
pub(crate) struct PartCopy {
    pub part: Part,
    place: Place,
    /// A read has failed.
    is_damaged: bool,
}

impl PartCopy {
    /// The position in [`Bodies::packs`].
    pub(crate) fn pack(self) -> usize {
        self.place.pack as usize
    }
}

/// The bodies of all backups of one account.
pub struct Bodies {
    repository: Repository,
    account: AccountKey,
    /// Oldest first.
    pub(crate) packs: Vec<Pack>,
    /// Sorted by part, with the primary copy first.
    copies: Vec<PartCopy>,
    /// False while the index of some pack has not been read.
    is_complete: bool,
    reader: Option<BlockReader>,
    /// The block that was used last is in front.
    cache: VecDeque<(Place, Result<BodyBlock>)>,
}

impl Repository {
    /// Reads the indexes of the account's packs. Choose the backup first.
    pub fn bodies(&self, account: AccountKey) -> Result<Bodies> {
        let open = || Bodies::open(self, account, &self.files(&account.directory())?.packs);
        let bodies = open()?;
        if bodies.is_outdated() { open() } else { Ok(bodies) }
    }
}

impl Bodies {
    pub(crate) fn open(repository: &Repository, account: AccountKey, files: &[StoredFile]) -> Result<Self> {
        Self::open_except(repository, account, files, KnownPacks::new())
    }

    /// Does not read the `known` packs, which have the current key. Call [`Self::complete`] before reading a body.
    pub(crate) fn open_except(
        repository: &Repository,
        account: AccountKey,
        files: &[StoredFile],
        mut known: KnownPacks,
    ) -> Result<Self> {
        let mut packs = Vec::new();
        let mut copies = Vec::new();
        let mut is_complete = true;
        for file in files {
            let (pack, index) = match known.remove(&(file.id, file.size)) {
                Some(parts) => {
                    is_complete = false;
                    let pack = Pack { file: file.clone(), key: repository.cipher.key(), fault: None };
                    (pack, vec![IndexRow { block_at: 0, parts }])
                }
                None => Pack::open(repository, file)?,
            };
            for row in index {
                let place = Place { pack: packs.len() as u32, block_at: row.block_at };
                copies.extend(row.parts.into_iter().map(|part| PartCopy { part, place, is_damaged: false }));
            }
            packs.push(pack);
        }

        copies.sort_unstable_by_key(|copy| (copy.part, Reverse(copy.place)));
        Ok(Self {
            repository: repository.clone(),
            account,
            packs,
            copies,
            is_complete,
            reader: None,
            cache: VecDeque::new(),
        })
    }

    /// Reads the indexes that [`Self::open_except`] has left out.
    pub(crate) fn complete(&mut self) -> Result<()> {
        if !self.is_complete {
            let files: Vec<_> = self.packs.iter().map(|pack| pack.file.clone()).collect();
            *self = Self::open(&self.repository, self.account, &files)?;
        }
        Ok(())
    }

    /// Whether the body is stored, and not known to be damaged. It reads nothing.
    pub fn contains(&self, body: BodyId) -> bool {
        body.parts().all(|part| self.copies[self.find(part)].iter().any(|copy| !copy.is_damaged))
    }

    /// A sort key. Reading in its order reads each block once; any other order costs at most a block for each part.
    pub fn position(&self, body: BodyId) -> u64 {
        let first = self.primary(Part { body, offset: 0 });
        first.map_or(0, |copy| u64::from(copy.place.pack) << 32 | u64::from(copy.place.block_at))
    }

    /// Reads and verifies a body. After an error that [`Error::is_unreadable`], other bodies can still be read.
    pub fn read(&mut self, body: BodyId) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        self.stream(body, |piece| {
            all.extend_from_slice(piece);
            Ok::<_, Error>(())
        })?;
        Ok(all)
    }

    /// Like [`Self::read`], in pieces of at most 256 KiB. After an error, the caller must discard them.
    pub fn stream<E: From<Error>>(
        &mut self,
        body: BodyId,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut hasher = blake3::Hasher::new();
        for part in body.parts() {
            let data = match self.read_part(part) {
                // A prune has moved it.
                Err(Error::Missing(_)) => {
                    *self = self.repository.bodies(self.account)?;
                    self.read_part(part)?
                }
                read => read?,
            };
            if !body.is_one_part() {
                hasher.update(&data);
            }
            write(&data)?;
        }

        if !body.is_one_part() && hasher.finalize() != *body.content.as_bytes() {
            return Err(Error::NoBody(body.content).into());
        }
        Ok(())
    }

    /// Whether a pack has gone since the listing, which may then lack its replacement.
    pub(crate) fn is_outdated(&self) -> bool {
        self.packs.iter().any(|pack| matches!(pack.fault, Some(Error::Missing(_))))
    }

    /// The faults that the next backup can repair. A lost body that only earlier backups list is not among them.
    pub(crate) fn repairable(&self, newest: &BodyList) -> Vec<Error> {
        let has_source = |copies: &&[PartCopy]| copies.iter().any(|copy| !copy.is_damaged);
        let packs: BTreeSet<_> = self.by_part().filter(has_source).map(|copies| copies[0].pack()).collect();
        let faults = packs.into_iter().filter_map(|pack| self.packs[pack].fault.clone());

        let lost = newest.saved.iter().find(|body| !self.contains(body.id));
        faults.chain(lost.map(|body| Error::NoBody(body.id.content))).collect()
    }

    fn find(&self, part: Part) -> Range<usize> {
        let start = self.copies.partition_point(|copy| copy.part < part);
        start..start + self.copies[start..].iter().take_while(|copy| copy.part == part).count()
    }

    pub(crate) fn primary(&self, part: Part) -> Option<PartCopy> {
        self.copies[self.find(part)].first().copied()
    }

    /// The copies of each part, starting with the primary one.
    pub(crate) fn by_part(&self) -> impl Iterator<Item = &[PartCopy]> {
        self.copies.chunk_by(|one, other| one.part == other.part)
    }

    /// The selected primary copies, in the order of their blocks.
    pub(crate) fn primaries(&self, is_selected: impl Fn(&PartCopy) -> bool) -> Vec<PartCopy> {
        let mut selected: Vec<_> = self.by_part().map(|copies| copies[0]).filter(is_selected).collect();
        selected.sort_unstable_by_key(|copy| copy.place);
        selected
    }

    /// The error of a pack whose contents are unknown for lack of a key.
    pub(crate) fn missing_key(&self) -> Option<&Error> {
        self.packs.iter().filter_map(|pack| pack.fault.as_ref()).find(|fault| !fault.is_damage())
    }

    pub(crate) fn read_part(&mut self, part: Part) -> Result<Vec<u8>> {
        let mut failure = None;
        for number in self.find(part) {
            match self.read_copy(number) {
                Err(error) if error.is_unreadable() => failure = failure.or(Some(error)),
                read => return read,
            }
        }
        Err(failure.or_else(|| self.missing_key().cloned()).unwrap_or(Error::NoBody(part.body.content)))
    }

    /// Reads all of the selected packs, which sets their faults.
    pub(crate) fn verify(&mut self, is_selected: impl Fn(usize) -> bool) -> Result<()> {
        let mut numbers: Vec<_> =
            (0..self.copies.len()).filter(|number| is_selected(self.copies[*number].pack())).collect();
        numbers.sort_unstable_by_key(|number| self.copies[*number].place);
        for number in numbers {
            if_readable(self.read_copy(number))?;
        }
        Ok(())
    }

    fn read_copy(&mut self, number: usize) -> Result<Vec<u8>> {
        let copy = self.copies[number];
        let body = copy.part.body;
        self.load(copy.place)?;

        let pack = &mut self.packs[copy.pack()];
        let error = match self.cache[0].1.as_ref().map(|block| block.get(copy.part)) {
            Ok(Some(data)) if !body.is_one_part() || ContentId::of(data) == body.content => {
                return Ok(data.to_vec());
            }
            Ok(_) => Error::Damaged(pack.file.path.clone()),
            Err(error) => error.clone(),
        };

        self.copies[number].is_damaged = true;
        pack.fault = Some(error.clone());
        Err(error)
    }

    /// Brings a block, or the reason why it is unreadable, to the front of the cache.
    fn load(&mut self, place: Place) -> Result<()> {
        let position = self.cache.iter().position(|(cached, _)| *cached == place);
        if let Some(cached) = position.and_then(|position| self.cache.remove(position)) {
            self.cache.push_front(cached);
            return Ok(());
        }

        let file = &self.packs[place.pack as usize].file;
        self.reader.take_if(|reader| reader.file.id != file.id);
        let reader = self.reader.get_or_insert_with(|| BlockReader::new(&self.repository, file));
        reader.offset = place.block_at.into();

        match BodyBlock::read(reader) {
            Err(error) if !error.is_unreadable() => return Err(error),
            block => self.cache.push_front((place, block)),
        }
        self.cache.truncate(CACHED_BLOCKS);
        Ok(())
    }
}
