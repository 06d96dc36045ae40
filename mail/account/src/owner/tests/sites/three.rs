//! Replication of one account among three sites, where each link can fail separately (row 42 of the conflict
//! table).
//!
//! `ROOST_SEED=N` sets the first history, and `ROOST_SITES_HISTORIES=N` the number of histories.

use super::*;

pub(in crate::owner::tests) struct Trio {
    pub(in crate::owner::tests) sites: [SimSite; 3],
    /// Whether the link between each pair of sites is up.
    up: [[bool; 3]; 3],
    meaning: BTreeMap<UidKey, String>,
}

impl Trio {
    pub(in crate::owner::tests) fn new(volume: Volume) -> Self {
        let sites = [0, 1, 2].map(|slot| SimSite::new(slot, volume));
        sites.iter().for_each(|site| site.peers.count.store(2, Ordering::Relaxed));
        let mut trio = Self { sites, up: [[false; 3]; 3], meaning: BTreeMap::new() };
        trio.link_all();
        trio
    }

    pub(super) fn link(&mut self, one: usize, other: usize, up: bool) {
        for (from, to) in [(one, other), (other, one)] {
            self.up[from][to] = up;
            self.sites[from].peers.link(to, up);
        }
    }

    pub(super) fn link_all(&mut self) {
        [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| self.link(one, other, true));
    }

    pub(in crate::owner::tests) fn send(&mut self, from: usize, to: usize, limit: usize) -> usize {
        let [from, to] = self.sites.get_disjoint_mut([from, to]).unwrap();
        super::send(from, to, limit)
    }

    pub(super) fn check(&mut self) -> [Picture; 3] {
        let Self { sites, meaning, .. } = self;
        sites.each_mut().map(|site| site.check(meaning))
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
                let [of_a, of_b, of_c] = self.sites.each_mut().map(|site| site.state().digest());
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
        let place = &mut trio.sites[place];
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
    let sent = trio.sites[0].world.deliver("moved", 1);
    trio.sites[0].run(sent);
    trio.agree();
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| trio.link(one, other, false));
    let inbox = id_of(trio.sites[0].owner(), "INBOX");
    trio.sites[1].run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("INBOX") });
    trio.sites[2].run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    trio.send(1, 2, usize::MAX);
    // Site 0 receives both changes in one batch, with the expunge first.
    trio.send(2, 0, usize::MAX);
    let format = &trio.sites[0].owner().setup.format;
    assert_eq!(format.list(inbox).unwrap().len(), 1);
}

fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let volume = if rng.random_range(0..2) == 0 { Volume::Shared } else { Volume::Private };
    let mut trio = Trio::new(volume);
    let mut sent = BTreeSet::new();
    // One client resynchronizes at a random site often, the other rarely.
    let (mut roamers, mut where_to) = ([Roamer::default(), Roamer::default()], StdRng::seed_from_u64(!seed));
    for number in 0..rng.random_range(20..100) {
        let here = rng.random_range(0..3);
        let there = (here + rng.random_range(1..3)) % 3;
        match rng.random_range(0..14) {
            0 | 1 => {
                let up = !trio.up[here][there];
                trio.link(here, there, up);
            }
            2..7 if trio.up[here][there] => {
                trio.send(here, there, rng.random_range(1..12));
            }
            7 if trio.up[here][there] && number % 3 == 0 => {
                let [from, to] = trio.sites.get_disjoint_mut([here, there]).unwrap();
                let theirs = compared(from.state(), to);
                let joined = to.call(SyncRequest::Merge(theirs));
                fill(from, to, joined);
            }
            // The sender missed the acknowledgement and repeats its last batch.
            7 => {
                let site = &mut trio.sites[here];
                let again = site.joined_last.clone();
                again.map(|join| site.call(join));
            }
            13 if number % 9 == 0 => {
                trio.link_all();
                trio.agree();
                trio.sites[here].wipe(volume);
            }
            8 => {
                let site = &mut trio.sites[here];
                if let Some(mut owner) = site.owner.take().filter(|_| rng.random_range(0..2) == 0) {
                    owner.close(site.world.now);
                }
            }
            9 => {
                let site = &mut trio.sites[here];
                site.world.later(if number % 3 == 0 { 1000 } else { 3 });
                let now = site.world.now;
                site.owner().tick(now);
            }
            _ => act(&mut trio.sites[here], &mut rng, &mut sent, number),
        }
        trio.check();
        for (roamer, seldom) in roamers.iter_mut().zip([2, 8]) {
            if where_to.random_range(0..seldom) == 0 {
                roamer.sync(&mut trio.sites[where_to.random_range(0..3)]);
            }
        }
    }
    trio.link_all();
    let all = trio.agree();
    for site in &mut trio.sites {
        roamers.iter_mut().for_each(|roamer| roamer.sync(site));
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
