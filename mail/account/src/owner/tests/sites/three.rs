//! One account at three sites, which see each other or not, two by two (`replication.md` §7, row 42).
//!
//! `ROOST_SEED=N` sets the first history, and `ROOST_SITES_HISTORIES=N` the number of histories.

use super::*;

pub(in crate::owner::tests) struct Trio {
    pub(in crate::owner::tests) places: [Place; 3],
    /// Between each two.
    up: [[bool; 3]; 3],
    meaning: BTreeMap<Number, String>,
}

impl Trio {
    pub(in crate::owner::tests) fn new(volume: Volume) -> Self {
        let places = [0, 1, 2].map(|slot| Place::new(slot, volume));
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

    pub(in crate::owner::tests) fn ship(&mut self, from: usize, to: usize, most: usize) -> usize {
        let [from, to] = self.places.get_disjoint_mut([from, to]).unwrap();
        super::ship(from, to, most)
    }

    pub(super) fn look(&mut self) -> [Picture; 3] {
        let Self { places, meaning, .. } = self;
        places.each_mut().map(|place| place.look(meaning))
    }

    /// Each gets what it lacks from whom it sees, until nobody lacks anything.
    pub(in crate::owner::tests) fn agree(&mut self) -> Picture {
        for _ in 0..30 {
            let mut moved = 0;
            for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
                if self.up[from][to] {
                    moved += self.ship(from, to, usize::MAX);
                }
            }
            if moved == 0 {
                let [a, b, c] = self.look();
                assert_eq!(a, b, "two of three sites show different things");
                assert_eq!(b, c, "two of three sites show different things");
                let [of_a, of_b, of_c] = self.places.each_mut().map(|place| place.state().digest());
                assert!(of_a == of_b && of_b == of_c, "sites differ in what they do not show (I7)");
                return a;
            }
        }
        panic!("three sites never stop telling each other things");
    }
}

#[test]
fn news_go_through_a_third_site_where_two_do_not_see_each_other() {
    let mut trio = Trio::new(Volume::Shared);
    trio.agree();
    trio.link(0, 2, false);
    for (place, text) in [(0, "from a"), (2, "from c")] {
        let place = &mut trio.places[place];
        let sent = place.world.deliver(text, text.len() as u64);
        place.done(sent);
    }
    let texts: BTreeSet<_> =
        trio.agree().texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["from a", "from c"].map(str::to_owned).into());
}

#[test]
fn a_message_that_one_site_removed_and_another_moved_stays_where_other_programs_see_it() {
    let mut trio = Trio::new(Volume::Shared);
    let sent = trio.places[0].world.deliver("moved", 1);
    trio.places[0].done(sent);
    trio.agree();
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| trio.link(one, other, false));
    let inbox = id_of(trio.places[0].owner(), "INBOX");
    trio.places[1].done(Request::Move { from: inbox.into(), uids: uids(&[1]), to: name("INBOX") });
    trio.places[2].done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    trio.ship(1, 2, usize::MAX);
    // It hears of both at once, and of the removal first.
    trio.ship(2, 0, usize::MAX);
    let format = &trio.places[0].owner().setup.format;
    assert_eq!(format.list(inbox).unwrap().len(), 1);
}

fn run(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let volume = if dice.random_range(0..2) == 0 { Volume::Shared } else { Volume::Private };
    let mut trio = Trio::new(volume);
    let mut sent = BTreeSet::new();
    // One client changes sites all the time, the other seldom.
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
                trio.ship(here, there, dice.random_range(1..12));
            }
            7 if trio.up[here][there] && number % 3 == 0 => {
                let [from, to] = trio.places.get_disjoint_mut([here, there]).unwrap();
                let theirs = compared(from.state(), to);
                let joined = to.told(SyncRequest::Merge(theirs));
                fill(from, to, joined);
            }
            // It did not hear that they had come.
            7 => {
                let place = &mut trio.places[here];
                let again = place.joined_last.clone();
                again.map(|join| place.told(join));
            }
            13 if number % 9 == 0 => {
                trio.link_all();
                trio.agree();
                trio.places[here].lose_everything(volume);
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
        trio.look();
        for (roamer, seldom) in roamers.iter_mut().zip([2, 8]) {
            if where_to.random_range(0..seldom) == 0 {
                roamer.look(&mut trio.places[where_to.random_range(0..3)]);
            }
        }
    }
    trio.link_all();
    let all = trio.agree();
    for place in &mut trio.places {
        roamers.iter_mut().for_each(|roamer| roamer.look(place));
    }
    let numbers = all.mailboxes.values().flat_map(|mailbox| mailbox.messages.values());
    let kept: Vec<_> = numbers.map(|(text, _)| text.clone()).filter(|text| text.starts_with('k')).collect();
    assert_eq!(kept.len(), sent.len(), "a message is there twice (I2), or gone (I1)");
    assert_eq!(kept.into_iter().collect::<BTreeSet<_>>(), sent, "messages that nobody removed (I1)");
}

#[test]
fn whatever_three_sites_do_they_become_the_same_and_nothing_is_lost() {
    replay(run, 100);
}
