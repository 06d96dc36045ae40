//! Whatever changes an account, here or at another site, is in the next run of its checkpoint.

use super::*;
use crate::image::Image;
use crate::open::Start;

/// Writes a checkpoint, and reads it. Returns whether it is a run.
fn is_kept(place: &mut Place) -> bool {
    place.done(Request::Settle);
    let owner = place.owner.as_ref().unwrap();
    let mut read = Start::counted(&owner.setup, place.world.keeper.last().as_ref()).unwrap();
    assert_eq!(read.found.records_since_checkpoint, 0);
    let whole = Image::decode(&owner.image.encode().unwrap()).unwrap();
    assert!(read.image.state == whole.state, "the state is another");
    assert!(read.image.building.keep() == whole.building.keep(), "messages are shown otherwise");
    // It goes on without records, too.
    *read.image.state.clock_mut() = *whole.state.clock();
    let [read_state, whole_state] = [&read.image, &whole].map(|image| encode_state(&image.state).unwrap());
    assert!(read_state == whole_state, "what waits to be forgotten differs");
    read.image.links.len() > 1
}

fn history(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(Volume::Shared);
    for place in [&mut pair.a, &mut pair.b] {
        (place.world.limits.whole_checkpoint_bytes, place.world.kind) = (0, Kind::Mdbox);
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
                let joined = here.told(Ask::Merge(parts));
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
