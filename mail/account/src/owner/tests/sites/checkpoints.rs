//! Every local or replicated change must appear in the next incremental checkpoint.

use nfs_compat::{Fs, SimFs};

use super::*;
use crate::api::fencing::Witnessed;
use crate::owner::open::LoadedAccount;
use crate::owner::state::AccountImage;
use crate::owner::state::paging::PagingOptions;
use crate::{Owner, Setup};

/// Writes a checkpoint, reads it back and compares it with the owner's state. Returns `true` if it was
/// incremental.
fn check_checkpoint(site: &mut SimSite) -> bool {
    site.run(Maintenance::Flush);
    let owner = site.owner.as_ref().unwrap();
    let mut read =
        LoadedAccount::read_committed(&owner.setup.without_paging(), site.world.witness.last().as_ref())
            .unwrap();
    assert_eq!(read.found.records_since_checkpoint, 0);
    let whole = AccountImage::decode(&owner.image.encode().unwrap()).unwrap();
    assert!(read.image.state == whole.state, "the state differs");
    assert!(read.image.view_builder.save() == whole.view_builder.save(), "the views differ");
    check_pages(owner, site.world.witness.last().as_ref(), &read.image);
    // The clock also advances without records, so exclude it from the comparison.
    *read.image.state.clock_mut() = *whole.state.clock();
    let [read_state, whole_state] = [&read.image, &whole].map(|image| encode_state(&image.state).unwrap());
    assert!(read_state == whole_state, "state awaiting cleanup differs");
    read.image.links.len() > 1
}

/// Asserts that the node's pages load the same state as the checkpoint, and that each page can be rebuilt
/// from the checkpoint.
fn check_pages(owner: &Owner, witness: Option<&Witnessed>, kept: &AccountImage) {
    let PagingOptions { fs, path, .. } = owner.setup.paging.clone().unwrap();
    // There is no page file yet if all checkpoints so far were written by merges.
    let (disk, Ok(octets)) = (SimFs::new(1), fs.read(&path, u64::MAX)) else { return };
    disk.create(&path).unwrap().write_at(&octets, 0).unwrap();
    let paging = Some(PagingOptions::page_everything(Arc::new(disk.clone()), path.clone()));
    let paged =
        LoadedAccount::read_committed(&Setup { paging, ..owner.setup.clone() }, witness).unwrap().image;
    let file = disk.open_write(&path).unwrap();
    file.write_at(&vec![0; file.metadata().unwrap().length as usize], 0).unwrap();
    assert!(paged.state == kept.state && paged.view_builder.save() == kept.view_builder.save());
    assert_eq!(paged.view_builder.announced_uid_next(), kept.view_builder.announced_uid_next());
    for ((id, ours), (_, theirs)) in paged.view_builder.views().zip(kept.view_builder.views()) {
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
    let mut rng = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(Volume::Shared);
    for site in [&mut pair.a, &mut pair.b] {
        (site.world.limits.whole_checkpoint_bytes, site.world.kind) = (0, StoreKind::Mdbox);
    }
    // Add enough messages that a few changes are a small share of the account.
    pair.a.run(Change::Create { name: name("still"), special_use: None });
    let still = pair.a.world.append("still", &["k"; 120]);
    pair.a.run(still);
    pair.agree();
    let (mut sent, mut runs) = (BTreeSet::new(), 0);
    for number in 0..40 {
        let Pair { a, b, .. } = &mut pair;
        let (here, there) = if rng.random_range(0..2) == 0 { (a, b) } else { (b, a) };
        match rng.random_range(0..10) {
            0 | 1 => _ = send(there, here, 5),
            2 => {
                let parts = compared(there.state(), here);
                let joined = here.call(SyncRequest::Merge(parts));
                fill(there, here, joined);
            }
            3 => here.owner = None,
            _ => act(here, &mut rng, &mut sent, number),
        }
        if rng.random_range(0..2) == 0 {
            runs += u32::from(check_checkpoint(here));
        }
    }
    assert!(runs > 0, "no incremental checkpoint was written");
}

#[test]
fn incremental_checkpoints_match_full_ones_after_random_two_site_histories() {
    replay(history, 12);
}
