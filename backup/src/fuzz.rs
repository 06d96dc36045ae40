//! The body of the fuzz target: changes one file of a small backup, and runs every operation on it.
//!
//! The first byte of the input selects the file, and the second a block. The rest is XORed into that block's data,
//! which gets a valid checksum. If there is no such block, it is XORed into the file.

use std::path::Path;
use std::sync::Arc;

use catalog::{AccountRecord, Entry};
use model::user::UserName;
use model::{AccountState, ContentId, SiteId};
use nfs_compat::SimFs;
use store::body::Body;
use store::read_only::ReadOnlyFile;
use store::transform::Encoding;

use crate::block::{BlockReader, BlockWriter};
use crate::names::{PACK, RUNS, StoredFile};
use crate::{
    AccountKey, BodyId, Description, Directory, IfDiverged, IfMissing, Keep, ListedBody, Opened, Protection,
    PruneRules, Repository, Result, Run, SaveRequest,
};

const TEXTS: [&[u8]; 2] = [b"Subject: one\n\n1\n", b"Subject: two\n\n2\n"];
const LATER_US: u64 = 1 << 50;

/// Panics if an operation fails, if a wrong body is read, or if the next backup does not repair the damage.
pub fn files(data: &[u8]) {
    if let [file, block, noise @ ..] = data
        && let Err(error) = exercise(usize::from(*file), usize::from(*block), noise)
    {
        panic!("{error}");
    }
}

pub(crate) fn body_id(text: &[u8]) -> BodyId {
    BodyId { content: ContentId::of(text), size: text.len() as u64 }
}

pub(crate) fn opened(text: &[u8]) -> Opened {
    let text = text.to_vec();
    let file = ReadOnlyFile::new(Path::new("message"), text.len() as u64, move |buffer, offset| {
        buffer.copy_from_slice(&text[offset as usize..][..buffer.len()]);
        Ok(buffer.len())
    });
    Opened::Body(Box::new(Body::new(Box::new(file), true)))
}

fn exercise(file: usize, block: usize, noise: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let tree = Arc::new(Directory::new(Arc::new(SimFs::new(0)), "/backup".into()));
    let repository = Repository::open_for_writing(tree, Encoding::default(), "a", IfMissing::Create)?;
    let entry = Entry::from(AccountRecord::new(UserName::parse("ada@example.org", None)?));
    let account = AccountKey::of(&entry);
    let request = SaveRequest {
        time_us: 1,
        description: Description {
            entry: entry.clone(),
            protection: Protection::default(),
            mailboxes: 1,
            messages: 2,
            bytes: 32,
        },
        state: &AccountState::new(account.id, SiteId::try_from(0)?),
        guids: b"",
        id_rules: Default::default(),
        bodies: &TEXTS.map(|text| ListedBody { id: body_id(text), save_date: 0 }),
        if_diverged: IfDiverged::Save,
    };
    let run = Run { node: "a1".to_owned(), time_us: 1, accounts: Vec::new(), extra: Vec::new() };
    let back_up = || {
        repository.save(&request, &mut |index| Ok(opened(TEXTS[index])))?;
        repository.write_run(&run, [entry.clone()])
    };
    back_up()?;

    let files = repository.files(&account.directory())?;
    let files = [files.packs, files.manifests, repository.files(RUNS)?.runs].concat();
    change(&repository, &files[file % files.len()], block, noise)?;

    repository.choose(account, None)?;
    repository.catalog_at(None)?;
    for text in TEXTS {
        assert!(repository.bodies(account)?.read(body_id(text)).ok().is_none_or(|read| read == text));
    }
    repository.check_runs()?;
    repository.check(account)?;
    back_up()?;

    let keep = Keep { daily: 1, weekly: 1, monthly: 1 };
    repository
        .prune(account, &PruneRules { keep, now_us: LATER_US, deleted_at_us: None, protection: None })?;
    repository.prune_runs(keep, LATER_US)?;
    for text in TEXTS {
        assert_eq!(repository.bodies(account)?.read(body_id(text))?, text);
    }
    Ok(())
}

fn change(repository: &Repository, file: &StoredFile, block: usize, noise: &[u8]) -> Result<()> {
    let (directory, name) = file.path.rsplit_once('/').unwrap_or_default();
    let mut reader = BlockReader::new(repository, file);
    let mut blocks: Vec<_> = std::iter::from_fn(|| reader.block().ok()).collect();
    if let Some((_, data)) = blocks.get_mut(block) {
        mix(data, noise);
    }

    let mut writer = BlockWriter::new(repository, directory, name)?;
    let mut last_at = 0;
    for (kind, data) in &blocks {
        last_at = writer.offset() as u64;
        writer.block(*kind, data)?;
    }
    let size = writer.finish()?;

    let mut bytes = repository.tree.read(&file.path, 0, size as usize)?;
    if name.starts_with(PACK) {
        bytes.extend(last_at.to_le_bytes());
    }
    if block >= blocks.len() {
        mix(&mut bytes, noise);
    }
    Ok(repository.tree.write(directory, name, bytes)?)
}

fn mix(bytes: &mut Vec<u8>, noise: &[u8]) {
    bytes.resize(bytes.len().max(noise.len()), 0);
    for (byte, noise) in bytes.iter_mut().zip(noise) {
        *byte ^= noise;
    }
}
