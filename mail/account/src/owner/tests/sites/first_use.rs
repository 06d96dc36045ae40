//! New accounts that are first used at any site, or at several at once: a UIDVALIDITY that a client has seen stays.

use std::path::Path;

use super::*;
use crate::owner::tests::external::put;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];

/// One account at all sites, which have opened it for replication at most.
struct Account {
    places: Vec<Place>,
    logins: Vec<Login>,
    /// The UIDVALIDITY of each mailbox that a client has seen, at any site.
    seen: BTreeMap<String, u32>,
    meaning: BTreeMap<Number, String>,
    delivered: usize,
}

/// How far the first use at one site has come. A node takes the same steps.
#[derive(Clone, Default)]
struct Login {
    /// The version after the missing mailboxes were created.
    offered: Option<VersionVector>,
    /// What each peer had when it acknowledged that version, or when it was first asked.
    answers: BTreeMap<usize, VersionVector>,
}

impl Account {
    fn new(sites: u8, volume: Volume, mut prepare: impl FnMut(&mut Place)) -> Self {
        let place = |slot| {
            let mut place = Place { is_replica: true, ..Place::new(slot, volume) };
            place.others.count.store(usize::from(sites) - 1, Ordering::Relaxed);
            (0..sites).for_each(|other| place.others.link(other.into(), other != slot));
            place.world.configured = vec![created("Sent", None), created("Lists/Rust", None)];
            prepare(&mut place);
            place
        };
        let (places, logins) = ((0..sites).map(place).collect(), vec![Login::default(); sites.into()]);
        Self { places, logins, seen: BTreeMap::new(), meaning: BTreeMap::new(), delivered: 0 }
    }

    fn ship(&mut self, from: usize, to: usize, most: usize) -> usize {
        let [from, to] = self.places.get_disjoint_mut([from, to]).unwrap();
        ship(from, to, most)
    }

    fn meet(&mut self) {
        let sites = self.places.len();
        let links = || (0..sites * sites).map(|link| (link / sites, link % sites)).filter(|(a, b)| a != b);
        while links().map(|(from, to)| self.ship(from, to, usize::MAX)).sum::<usize>() > 0 {}
    }

    /// Takes one step of a login, which asks the site `there`. Returns true once the account may be used.
    fn log_in(&mut self, here: usize, there: usize) -> bool {
        let (ours, theirs) = (self.places[here].seen(), self.places[there].seen());
        let (peers, place, login) = (self.places.len() - 1, &mut self.places[here], &mut self.logins[here]);
        if !place.world.past.needs_agreement() {
            return true;
        }
        if login.offered.as_ref().is_none_or(|offered| theirs.covers_all(offered)) {
            login.answers.entry(there).or_insert(theirs);
        }
        if login.answers.values().filter(|answer| ours.covers_all(answer)).count() < peers {
            return false;
        }
        if std::mem::take(login).offered.is_some() {
            place.world.past.end_agreement();
            return true;
        }
        place.told(SyncRequest::FirstUse { has_heard_peers: true });
        login.offered = Some(place.seen());
        false
    }

    fn log_in_whole(&mut self, here: usize) {
        let mut peers =
            (0..self.places.len()).filter(|there| *there != here).collect::<Vec<_>>().into_iter().cycle();
        while !self.log_in(here, peers.next().unwrap()) {
            self.meet();
        }
    }

    fn deliver(&mut self, here: usize) {
        self.delivered += 1;
        let sent = self.places[here].world.deliver(&format!("m{}", self.delivered), self.delivered as u64);
        self.places[here].done(sent);
    }

    fn look(&mut self, here: usize) -> Picture {
        let picture = self.places[here].look(&mut self.meaning);
        for (name, mailbox) in &picture.mailboxes {
            let seen = *self.seen.entry(name.clone()).or_insert(mailbox.uid_validity);
            assert_eq!(mailbox.uid_validity, seen, "site {here} shows another UIDVALIDITY of {name}");
        }
        picture
    }

    /// Checks that every site shows all mail, and all mailboxes as clients have seen them.
    fn check(&mut self) {
        let sites = 0..self.places.len();
        sites.clone().for_each(|here| self.log_in_whole(here));
        self.meet();
        for here in sites {
            let picture = self.look(here);
            assert_eq!(picture.texts("INBOX").len(), self.delivered);
            let names: Vec<_> = picture.mailboxes.keys().collect();
            assert_eq!(names.len(), self.places[here].world.configured.len() + 1, "{names:?}");
        }
    }
}

/// As `maildirmake` does.
fn make_empty_maildir(place: &mut Place) {
    for folder in ["/mail/ada/Maildir", "/mail/ada/Maildir/.Sent"] {
        for part in ["tmp", "new", "cur"] {
            place.world.fs.create_dir_all(&Path::new(folder).join(part)).unwrap();
        }
    }
}

#[test]
fn a_site_that_only_receives_an_account_creates_no_mailbox() {
    for kind in KINDS {
        let mut account = Account::new(2, Volume::Private, |place| place.world.kind = kind);
        account.meet();
        for place in &mut account.places {
            place.owner.take().unwrap().close(place.world.now);
            assert_eq!(picture(place.owner()), Picture::default(), "{kind:?}");
            assert_eq!(place.owner().take_healed(), [], "{kind:?}");
        }
    }
}

#[test]
fn an_account_that_began_while_its_site_was_cut_off_keeps_its_numbers() {
    for (first, kind, has_maildir) in [0, 1].into_iter().flat_map(|first| {
        KINDS.map(|kind| (first, kind, false)).into_iter().chain([(first, StoreKind::Maildir, true)])
    }) {
        let mut account = Account::new(2, Volume::Shared, |place| {
            place.world.kind = kind;
            has_maildir.then(|| make_empty_maildir(place));
        });
        account.deliver(first);
        let before = account.look(first);
        account.places[1 - first].world.later(20);
        account.check();
        assert_eq!(account.look(1 - first), before, "site {first} first, {kind:?}");
    }
}

#[test]
fn mailboxes_that_all_sites_agreed_on_win_over_those_of_a_site_that_was_wiped_at_once() {
    for (first, wiped) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut account = Account::new(2, Volume::Private, |_| {});
        account.log_in_whole(first);
        account.deliver(first);
        account.meet();
        account.look(first);
        let place = &mut account.places[wiped];
        let (now, configured) = (place.world.now, place.world.configured.clone());
        place.lose_everything(Volume::Private);
        (place.world.now, place.world.configured) = (now, configured);
        // It cannot ask its peer.
        account.deliver(wiped);
        account.check();
    }
}

#[test]
fn adopted_mailboxes_keep_their_numbers_if_the_other_site_is_used_while_they_arrive() {
    for sent in 0..24 {
        let mut account = Account::new(2, Volume::Private, |place| place.world.configured.truncate(1));
        // The folder that is adopted first has the greatest UIDVALIDITY.
        for (folder, uid_validity) in
            [("", 1_400_000_001), (".Archive/", 1_600_000_003), (".Sent/", 1_500_000_002)]
        {
            let world = &account.places[1].world;
            for part in ["tmp", "new", "cur"] {
                world.fs.create_dir_all(Path::new(&format!("/mail/ada/Maildir/{folder}{part}"))).unwrap();
            }
            put(world, &format!("{folder}cur/{uid_validity}.M1P1.old:2,S"), &wire("old"));
            put(
                world,
                &format!("{folder}dovecot-uidlist"),
                &format!("3 V{uid_validity} N6\n5 :{uid_validity}.M1P1.old\n"),
            );
        }
        let before = account.look(1).mailboxes;
        account.ship(1, 0, sent);
        account.places[0].told(SyncRequest::FirstUse { has_heard_peers: false });
        account.meet();
        for here in [0, 1] {
            assert_eq!(account.look(here).mailboxes, before, "after {sent} operations");
        }
    }
}

#[test]
fn nested_mailboxes_exist_once_if_the_other_site_is_used_while_they_arrive() {
    for sent in 0..40 {
        let mut account = Account::new(2, Volume::Private, |place| {
            place.world.configured.extend(["Lists/Go", "Old/2025/Sent"].map(|text| created(text, None)));
        });
        account.places[0].told(SyncRequest::FirstUse { has_heard_peers: true });
        account.ship(0, 1, sent);
        account.places[1].told(SyncRequest::FirstUse { has_heard_peers: true });
        account.check();
    }
}

#[test]
fn an_account_that_is_created_again_later_has_other_uidvalidities() {
    let lives = [0, 16].map(|later| {
        let mut account = Account::new(2, Volume::Private, |place| {
            place.world.later(later);
            place.world.configured.push(created("Trash", None));
        });
        account.check();
        account.seen
    });
    assert!(lives[0].iter().all(|(name, first)| lives[1][name] != *first), "{lives:?}");
}

fn new_account(dice: &mut StdRng) -> Account {
    let volume = [Volume::Private, Volume::Shared][dice.random_range(0..2)];
    let (sites, standby) = (dice.random_range(2..4), dice.random_range(0..9));
    Account::new(sites, volume, |place| {
        place.world.kind = KINDS[dice.random_range(0..3)];
        place.world.later(dice.random_range(0..90));
        place.others.stands_by.store(place.world.site.slot() == standby, Ordering::Relaxed);
        if place.world.kind == StoreKind::Maildir && dice.random_range(0..3) == 0 {
            make_empty_maildir(place);
        }
    })
}

fn run(seed: u64) {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut accounts = vec![new_account(&mut dice)];
    for step in 1..150 {
        if step % 50 == 0 {
            accounts.push(new_account(&mut dice));
        }
        // Mostly the newest.
        let account = dice.random_range(0..4 * accounts.len()).min(accounts.len() - 1);
        let account = &mut accounts[account];
        let sites = account.places.len();
        let here = dice.random_range(0..sites);
        let there = (here + dice.random_range(1..sites)) % sites;
        match dice.random_range(0..40) {
            0..14 => _ = account.ship(here, there, dice.random_range(1..20)),
            14 => account.places[here].owner = None,
            15 => {
                account.meet();
                let configured = account.places[here].world.configured.clone();
                let volume = account.places[here].world.volume;
                account.places[here].lose_everything(volume);
                (account.places[here].world.configured, account.logins[here]) =
                    (configured, Login::default());
                // What the peers have is all that is left.
                account.meet();
            }
            16 => {
                for (place, login) in account.places.iter_mut().zip(&mut account.logins) {
                    place.world.configured.push(created(&format!("New{step}"), None));
                    (place.owner, *login) = (None, Login::default());
                }
            }
            _ if !account.log_in(here, there) => {}
            17..22 => account.deliver(here),
            _ => _ = account.look(here),
        }
    }
    accounts.iter_mut().for_each(Account::check);
}

#[test]
fn no_uidvalidity_that_a_client_has_seen_changes_while_the_links_are_up() {
    replay(run, 60);
}
