//! Replication of one account among three sites, where each link can fail separately (row 42 of the conflict
//! table).
//!
//! `ROOST_SEED=N` sets the first history, and `ROOST_SITES_HISTORIES=N` the number of histories.

use super::*;

pub(in crate::owner::tests) struct Trio {
    pub(in crate::owner::tests) places: [SimSite; 3],
    /// Whether the link between each pair of sites is up.
    up: [[bool; 3]; 3],
    meaning: BTreeMap<UidKey, String>,
}

impl Trio {
    pub(in crate::owner::tests) fn new(volume: Volume) -> Self {
        let places = [0, 1, 2].map(|slot| SimSite::new(slot, volume));
        places.iter().for_each(|place| place.others.count.store(2, Ordering::Relaxed));
        let mut trio = Self { places, up: [[false; 3]; 3], meaning: BTreeMap::new() };
        trio.link_all();
        trio
    }

    pub(super) fn link(&mut self, one: usize, other: usize, up: bool) {
        for (from, to) in [(one, other), (other, one)] {
            self.up[from][to] = up;
            self.places[from].others.link(to, up);
        }
    }

    pub(super) fn link_all(&mut self) {
        [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| self.link(one, other, true));
    }

    pub(in crate::owner::tests) fn send(&mut self, from: usize, to: usize, most: usize) -> usize {
        let [from, to] = self.places.get_disjoint_mut([from, to]).unwrap();
        super::send(from, to, most)
    }

    pub(super) fn check(&mut self) -> [Picture; 3] {
        let Self { places, meaning, .. } = self;
        places.each_mut().map(|place| place.check(meaning))
    }

    /// Replicates over all working links until nothing is left to send, then asserts that the sites are
    /// equal.
    pub(in crate::owner::tests) fn agree(&mut self) -> Picture {
        for _ in 0..30 {
            let mut moved = 0;
            for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
                if self.up[from][to] {
                    moved += self.send(from, to, usize::MAX);
                }
            }
            if moved == 0 {
                let [a, b, c] = self.check();
                assert_eq!(a, b, "two of three sites show different things");
                assert_eq!(b, c, "two of three sites show different things");
                let [of_a, of_b, of_c] = self.places.each_mut().map(|place| place.state().digest());
                assert!(of_a == of_b && of_b == of_c, "the sites' internal states differ (I7)");
                return a;
            }
        }
        panic!("three sites do not converge");
    }
}

#[test]
fn a_third_site_relays_changes_between_two_partitioned_sites() {
    let mut trio = Trio::new(Volume::Shared);
    trio.agree();
    trio.link(0, 2, false);
    for (place, text) in [(0, "from a"), (2, "from c")] {
        let place = &mut trio.places[place];
        let sent = place.world.deliver(text, text.len() as u64);
        place.run(sent);
    }
    let texts: BTreeSet<_> =
        trio.agree().texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["from a", "from c"].map(str::to_owned).into());
}

#[test]
fn a_message_expunged_at_one_site_and_moved_at_another_stays_in_the_maildir() {
    let mut trio = Trio::new(Volume::Shared);
    let sent = trio.places[0].world.deliver("moved", 1);
    trio.places[0].run(sent);
    trio.agree();
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| trio.link(one, other, false));
    let inbox = id_of(trio.places[0].owner(), "INBOX");
    trio.places[1].run(Request::Move { from: inbox.into(), uids: uids(&[1]), to: name("INBOX") });
    trio.places[2].run(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    trio.send(1, 2, usize::MAX);
    // Site 0 receives both changes in one batch, with the expunge first.
    trio.send(2, 0, usize::MAX);
    let format = &trio.places[0].owner().setup.format;
    assert_eq!(format.list(inbox).unwrap().len(), 1);
}

fn run(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let volume = if dice.random_range(0..2) == 0 { Volume::Shared } else { Volume::Private };
    let mut trio = Trio::new(volume);
    let mut sent = BTreeSet::new();
    // One client resynchronizes at a random site often, the other rarely.
    let (mut roamers, mut where_to) = ([Roamer::default(), Roamer::default()], StdRng::seed_from_u64(!seed));
    for number in 0..dice.random_range(20..100) {
        let here = dice.random_range(0..3);
        let there = (here + dice.random_range(1..3)) % 3;
        match dice.random_range(0..14) {
            0 | 1 => {
                let up = !trio.up[here][there];
                trio.link(here, there, up);
            }
            2..7 if trio.up[here][there] => {
                trio.send(here, there, dice.random_range(1..12));
            }
            7 if trio.up[here][there] && number % 3 == 0 => {
                let [from, to] = trio.places.get_disjoint_mut([here, there]).unwrap();
                let theirs = compared(from.state(), to);
                let joined = to.call(SyncRequest::Merge(theirs));
                fill(from, to, joined);
            }
            // The sender missed the acknowledgement and repeats its last batch.
            7 => {
                let place = &mut trio.places[here];
                let again = place.joined_last.clone();
                again.map(|join| place.call(join));
            }
            13 if number % 9 == 0 => {
                trio.link_all();
                trio.agree();
                trio.places[here].wipe(volume);
            }
            8 => {
                let place = &mut trio.places[here];
                if let Some(mut owner) = place.owner.take().filter(|_| dice.random_range(0..2) == 0) {
                    owner.close(place.world.now);
                }
            }
            9 => {
                let place = &mut trio.places[here];
                place.world.later(if number % 3 == 0 { 1000 } else { 3 });
                let now = place.world.now;
                place.owner().tick(now);
            }
            _ => act(&mut trio.places[here], &mut dice, &mut sent, number),
        }
        trio.check();
        for (roamer, seldom) in roamers.iter_mut().zip([2, 8]) {
            if where_to.random_range(0..seldom) == 0 {
                roamer.sync(&mut trio.places[where_to.random_range(0..3)]);
            }
        }
    }
    trio.link_all();
    let all = trio.agree();
    for place in &mut trio.places {
        roamers.iter_mut().for_each(|roamer| roamer.sync(place));
    }
    let numbers = all.mailboxes.values().flat_map(|mailbox| mailbox.messages.values());
    let kept: Vec<_> = numbers.map(|(text, _)| text.clone()).filter(|text| text.starts_with('k')).collect();
    assert_eq!(kept.len(), sent.len(), "a message is there twice (I2), or gone (I1)");
    assert_eq!(kept.into_iter().collect::<BTreeSet<_>>(), sent, "kept messages must survive (I1)");
}

#[test]
fn three_sites_converge_without_loss_after_random_histories() {
    replay(run, 100);
}
