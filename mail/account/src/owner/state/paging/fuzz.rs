//! Fuzz target for page files. Unit tests call it too.

use std::path::Path;
use std::sync::Arc;

use model::spill::{Extent, PageRows, Spill};
use nfs_compat::{Fs, Result, SimFs};
use store::index::packs::Packs;
use store::index::spill::SpillFile;

use super::{PageTable, decode};
use crate::owner::persist::scan_state;
use crate::owner::state::AccountImage;

const PAGES: [&[u8]; 3] = [b"a page", b"", &[7; 300]];

/// Uses `data` as a page file, as corruption within one, and as a root with a valid checksum.
///
/// # Panics
/// If a page reads back with different content. Pages are not validated further, so they must be either
/// intact or unreadable.
pub fn pages(data: &[u8]) {
    as_file(data).and_then(|()| as_damage(data)).unwrap_or_else(|error| panic!("{error}"));
    as_root(data);
}

fn as_file(data: &[u8]) -> Result<()> {
    let fs = SimFs::new(1);
    let path = Path::new("/pages");
    fs.create(path)?.write_at(data, 0)?;
    let file = SpillFile::open(&fs, path)?;
    if let Some(table) = file.table() {
        as_root(&table);
    }
    Ok(())
}

/// Overwrites part of a valid file. The first byte of `data` is the offset.
fn as_damage(data: &[u8]) -> Result<()> {
    let fs = SimFs::new(1);
    let path = Path::new("/pages");
    let Some((offset, damage)) = data.split_first() else { return Ok(()) };
    let file = SpillFile::create(&fs, path)?;
    let places = PAGES.iter().map(|page| file.append(page)).collect::<Result<Vec<_>>>()?;
    fs.open_write(path)?.write_at(damage, u64::from(*offset))?;
    let file = SpillFile::open(&fs, path)?;
    for (at, written) in places.into_iter().zip(PAGES) {
        assert!(file.read(at).is_none_or(|page| page == written), "a corrupt page passed its checksum");
    }
    Ok(())
}

fn as_root(octets: &[u8]) {
    drop(scan_state::decode(octets));
    if let Some(PageTable { rest, state, views, lacking, .. }) = decode(octets) {
        let fs = SimFs::new(1);
        let directory = Path::new("/");
        let packs = Packs::new(Arc::new(fs.clone()), directory.into());
        for pack in lacking.iter().take(4) {
            drop(SpillFile::create(&fs, &packs.path(pack.name)).and_then(|file| file.append(octets)));
            drop((packs.table(pack.name), packs.read(pack, pack.octets.clone())));
        }
        drop(AccountImage::decode_paged(&rest, &(Arc::new(NeverReadSpill) as Arc<dyn Spill>), state, views));
    }
}

struct NeverReadSpill;

impl Spill for NeverReadSpill {
    fn write(&self, _: &[u8]) -> Option<Extent> {
        None
    }

    fn read(&self, _: Extent, _: PageRows<'_>) -> Vec<u8> {
        panic!("opening an account must not read any page")
    }
}
