//! Whatever changes an account, here or at another site, is in the next run of its checkpoint.

use nfs_compat::{Fs, SimFs};

use super::*;
use crate::api::fencing::Witnessed;
use crate::owner::open::LoadedAccount;
use crate::owner::state::AccountImage;
use crate::owner::state::paging::PagingOptions;
use crate::{Owner, Setup};

/// Writes a checkpoint, and reads it. Returns whether it is a run.
fn is_kept(place: &mut Place) -> bool {
    place.done(Request::Settle);
    let owner = place.owner.as_ref().unwrap();
    let mut read =
        LoadedAccount::read_committed(&owner.setup.without_paging(), place.world.keeper.last().as_ref())
            .unwrap();
    assert_eq!(read.found.records_since_checkpoint, 0);
    let whole = AccountImage::decode(&owner.image.encode().unwrap()).unwrap();
    assert!(read.image.state == whole.state, "the state is another");
    assert!(read.image.building.save() == whole.building.save(), "messages are shown otherwise");
    is_in_pages(owner, place.world.keeper.last().as_ref(), &read.image);
    // It goes on without records, too.
    *read.image.state.clock_mut() = *whole.state.clock();
    let [read_state, whole_state] = [&read.image, &whole].map(|image| encode_state(&image.state).unwrap());
    assert!(read_state == whole_state, "what waits to be forgotten differs");
    read.image.links.len() > 1
}

/// The node's pages open as the checkpoint does, and each of them can be made again from that.
fn is_in_pages(owner: &Owner, witness: Option<&Witnessed>, kept: &AccountImage) {
    let PagingOptions { fs, path, .. } = owner.setup.spilling.clone().unwrap();
    // There are none as long as all checkpoints were those of merges.
    let (disk, Ok(octets)) = (SimFs::new(1), fs.read(&path, u64::MAX)) else { return };
    disk.create(&path).unwrap().write_at(&octets, 0).unwrap();
    let spilling = Some(PagingOptions::page_everything(Arc::new(disk.clone()), path.clone()));
    let paged =
        LoadedAccount::read_committed(&Setup { spilling, ..owner.setup.clone() }, witness).unwrap().image;
    let file = disk.open_write(&path).unwrap();
    file.write_at(&vec![0; file.metadata().unwrap().length as usize], 0).unwrap();
    assert!(paged.state == kept.state && paged.building.save() == kept.building.save());
    assert_eq!(paged.building.announced_uid_next(), kept.building.announced_uid_next());
    for ((id, ours), (_, theirs)) in paged.building.views().zip(kept.building.views()) {
        assert!(
            ours.iter().eq(theirs.iter())
                && (ours.unseen, ours.size_bytes) == (theirs.unseen, theirs.size_bytes)
        );
        assert!(paged.state.entries_in(id).eq(kept.state.entries_in(id)));
    }
    for (entry, _) in kept.state.entries() {
        assert_eq!(
            (paged.visible(entry), paged.state.duplicates_of(entry)),
            (kept.visible(entry), kept.state.duplicates_of(entry))
        );
    }
}

fn history(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(Volume::Shared);
    for place in [&mut pair.a, &mut pair.b] {
        (place.world.limits.whole_checkpoint_bytes, place.world.kind) = (0, StoreKind::Mdbox);
    }
    // So many that a few are a small part of them.
    pair.a.done(Request::Create { name: name("still"), special_use: None });
    let still = pair.a.world.append("still", &["k"; 120]);
    pair.a.done(still);
    pair.agree();
    let (mut sent, mut runs) = (BTreeSet::new(), 0);
    for number in 0..40 {
        let Pair { a, b, .. } = &mut pair;
        let (here, there) = if dice.random_range(0..2) == 0 { (a, b) } else { (b, a) };
        match dice.random_range(0..10) {
            0 | 1 => _ = ship(there, here, 5),
            2 => {
                let parts = compared(there.state(), here);
                let joined = here.told(SyncRequest::Merge(parts));
                fill(there, here, joined);
            }
            3 => here.owner = None,
            _ => act(here, &mut dice, &mut sent, number),
        }
        if dice.random_range(0..2) == 0 {
            runs += u32::from(is_kept(here));
        }
    }
    assert!(runs > 0, "this history shows nothing");
}

#[test]
fn whatever_two_sites_do_a_checkpoint_in_runs_reads_as_a_whole_one() {
    replay(history, 12);
}
