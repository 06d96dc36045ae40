//! First use of a new account at any site, or at several at once. A UIDVALIDITY that a client has seen must
//! not change.

use std::path::Path;

use super::*;
use crate::owner::tests::external::put;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];

/// One account at all sites. Initially, sites open it only for replication.
struct Account {
    sites: Vec<SimSite>,
    logins: Vec<Login>,
    /// The UIDVALIDITY of each mailbox that a client has seen, at any site.
    seen: BTreeMap<String, u32>,
    meaning: BTreeMap<UidKey, String>,
    delivered: usize,
}

/// Progress of the first use at one site. A real node takes the same steps.
#[derive(Clone, Default)]
struct Login {
    /// The version after the missing mailboxes were created.
    offered: Option<VersionVector>,
    /// Each peer's version vector when it acknowledged `offered`, or when it was first asked.
    answers: BTreeMap<usize, VersionVector>,
}

impl Account {
    fn new(sites: u8, volume: Volume, mut prepare: impl FnMut(&mut SimSite)) -> Self {
        let place = |slot| {
            let mut place = SimSite { is_replica: true, ..SimSite::new(slot, volume) };
            place.peers.count.store(usize::from(sites) - 1, Ordering::Relaxed);
            (0..sites).for_each(|other| place.peers.link(other.into(), other != slot));
            place.world.configured = vec![created("Sent", None), created("Lists/Rust", None)];
            prepare(&mut place);
            place
        };
        let (places, logins) = ((0..sites).map(place).collect(), vec![Login::default(); sites.into()]);
        Self { sites: places, logins, seen: BTreeMap::new(), meaning: BTreeMap::new(), delivered: 0 }
    }

    fn send(&mut self, from: usize, to: usize, limit: usize) -> usize {
        let [from, to] = self.sites.get_disjoint_mut([from, to]).unwrap();
        send(from, to, limit)
    }

    fn sync(&mut self) {
        let sites = self.sites.len();
        let links = || (0..sites * sites).map(|link| (link / sites, link % sites)).filter(|(a, b)| a != b);
        while links().map(|(from, to)| self.send(from, to, usize::MAX)).sum::<usize>() > 0 {}
    }

    /// Takes one step of a login, which asks the site `there`. Returns true once the account may be used.
    fn log_in(&mut self, here: usize, there: usize) -> bool {
        let (ours, theirs) = (self.sites[here].seen(), self.sites[there].seen());
        let (peers, site, login) = (self.sites.len() - 1, &mut self.sites[here], &mut self.logins[here]);
        if !site.world.rollback.needs_agreement() {
            return true;
        }
        if login.offered.as_ref().is_none_or(|offered| theirs.covers_all(offered)) {
            login.answers.entry(there).or_insert(theirs);
        }
        if login.answers.values().filter(|answer| ours.covers_all(answer)).count() < peers {
            return false;
        }
        if std::mem::take(login).offered.is_some() {
            site.world.rollback.end_agreement();
            return true;
        }
        site.call(SyncRequest::FirstUse { has_heard_peers: true });
        login.offered = Some(site.seen());
        false
    }

    fn complete_login(&mut self, here: usize) {
        let mut peers =
            (0..self.sites.len()).filter(|there| *there != here).collect::<Vec<_>>().into_iter().cycle();
        while !self.log_in(here, peers.next().unwrap()) {
            self.sync();
        }
    }

    fn deliver(&mut self, here: usize) {
        self.delivered += 1;
        let sent = self.sites[here].world.deliver(&format!("m{}", self.delivered), self.delivered as u64);
        self.sites[here].run(sent);
    }

    fn observe(&mut self, here: usize) -> Picture {
        let picture = self.sites[here].check(&mut self.meaning);
        for (name, mailbox) in &picture.mailboxes {
            let seen = *self.seen.entry(name.clone()).or_insert(mailbox.uid_validity);
            assert_eq!(mailbox.uid_validity, seen, "site {here} shows another UIDVALIDITY of {name}");
        }
        picture
    }

    /// Checks that every site shows all mail, and all mailboxes as clients have seen them.
    fn check(&mut self) {
        let sites = 0..self.sites.len();
        sites.clone().for_each(|here| self.complete_login(here));
        self.sync();
        for here in sites {
            let picture = self.observe(here);
            assert_eq!(picture.texts("INBOX").len(), self.delivered);
            let names: Vec<_> = picture.mailboxes.keys().collect();
            assert_eq!(names.len(), self.sites[here].world.configured.len() + 1, "{names:?}");
        }
    }
}

/// Creates an empty Maildir, as `maildirmake` does.
fn make_empty_maildir(site: &mut SimSite) {
    for folder in ["/mail/ada/Maildir", "/mail/ada/Maildir/.Sent"] {
        for part in ["tmp", "new", "cur"] {
            site.world.fs.create_dir_all(&Path::new(folder).join(part)).unwrap();
        }
    }
}

#[test]
fn a_site_that_only_receives_an_account_creates_no_mailbox() {
    for kind in KINDS {
        let mut account = Account::new(2, Volume::Private, |site| site.world.kind = kind);
        account.sync();
        for site in &mut account.sites {
            site.owner.take().unwrap().close(site.world.now);
            assert_eq!(picture(site.owner()), Picture::default(), "{kind:?}");
            assert_eq!(site.owner().take_healed(), [], "{kind:?}");
        }
    }
}

#[test]
fn an_account_first_used_in_a_partition_keeps_its_uids() {
    for (first, kind, has_maildir) in [0, 1].into_iter().flat_map(|first| {
        KINDS.map(|kind| (first, kind, false)).into_iter().chain([(first, StoreKind::Maildir, true)])
    }) {
        let mut account = Account::new(2, Volume::Shared, |site| {
            site.world.kind = kind;
            has_maildir.then(|| make_empty_maildir(site));
        });
        account.deliver(first);
        let before = account.observe(first);
        account.sites[1 - first].world.later(20);
        account.check();
        assert_eq!(account.observe(1 - first), before, "site {first} first, {kind:?}");
    }
}

#[test]
fn mailboxes_that_all_sites_agreed_on_win_over_those_of_a_site_that_was_wiped_at_once() {
    for (first, wiped) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut account = Account::new(2, Volume::Private, |_| {});
        account.complete_login(first);
        account.deliver(first);
        account.sync();
        account.observe(first);
        let site = &mut account.sites[wiped];
        let (now, configured) = (site.world.now, site.world.configured.clone());
        site.wipe(Volume::Private);
        (site.world.now, site.world.configured) = (now, configured);
        // The wiped site accepts a delivery without asking its peer.
        account.deliver(wiped);
        account.check();
    }
}

#[test]
fn adopted_mailboxes_keep_their_uids_if_the_peer_is_used_while_they_replicate() {
    for sent in 0..24 {
        let mut account = Account::new(2, Volume::Private, |site| site.world.configured.truncate(1));
        // The folder that is adopted first has the greatest UIDVALIDITY.
        for (folder, uid_validity) in
            [("", 1_400_000_001), (".Archive/", 1_600_000_003), (".Sent/", 1_500_000_002)]
        {
            let world = &account.sites[1].world;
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
        let before = account.observe(1).mailboxes;
        account.send(1, 0, sent);
        account.sites[0].call(SyncRequest::FirstUse { has_heard_peers: false });
        account.sync();
        for here in [0, 1] {
            assert_eq!(account.observe(here).mailboxes, before, "after {sent} operations");
        }
    }
}

#[test]
fn nested_mailboxes_exist_once_if_the_other_site_is_used_while_they_arrive() {
    for sent in 0..40 {
        let mut account = Account::new(2, Volume::Private, |site| {
            site.world.configured.extend(["Lists/Go", "Old/2025/Sent"].map(|text| created(text, None)));
        });
        account.sites[0].call(SyncRequest::FirstUse { has_heard_peers: true });
        account.send(0, 1, sent);
        account.sites[1].call(SyncRequest::FirstUse { has_heard_peers: true });
        account.check();
    }
}

#[test]
fn an_account_that_is_created_again_later_has_other_uidvalidities() {
    let lives = [0, 16].map(|later| {
        let mut account = Account::new(2, Volume::Private, |site| {
            site.world.later(later);
            site.world.configured.push(created("Trash", None));
        });
        account.check();
        account.seen
    });
    assert!(lives[0].iter().all(|(name, first)| lives[1][name] != *first), "{lives:?}");
}

fn new_account(rng: &mut StdRng) -> Account {
    let volume = [Volume::Private, Volume::Shared][rng.random_range(0..2)];
    let (sites, standby) = (rng.random_range(2..4), rng.random_range(0..9));
    Account::new(sites, volume, |site| {
        site.world.kind = KINDS[rng.random_range(0..3)];
        site.world.later(rng.random_range(0..90));
        site.peers.is_standby.store(site.world.site.slot() == standby, Ordering::Relaxed);
        if site.world.kind == StoreKind::Maildir && rng.random_range(0..3) == 0 {
            make_empty_maildir(site);
        }
    })
}

fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut accounts = vec![new_account(&mut rng)];
    for step in 1..150 {
        if step % 50 == 0 {
            accounts.push(new_account(&mut rng));
        }
        // Usually pick the newest account.
        let account = rng.random_range(0..4 * accounts.len()).min(accounts.len() - 1);
        let account = &mut accounts[account];
        let sites = account.sites.len();
        let here = rng.random_range(0..sites);
        let there = (here + rng.random_range(1..sites)) % sites;
        match rng.random_range(0..40) {
            0..14 => _ = account.send(here, there, rng.random_range(1..20)),
            14 => account.sites[here].owner = None,
            15 => {
                account.sync();
                let configured = account.sites[here].world.configured.clone();
                let volume = account.sites[here].world.volume;
                account.sites[here].wipe(volume);
                (account.sites[here].world.configured, account.logins[here]) = (configured, Login::default());
                // The wiped site recovers the account from its peers.
                account.sync();
            }
            16 => {
                for (site, login) in account.sites.iter_mut().zip(&mut account.logins) {
                    site.world.configured.push(created(&format!("New{step}"), None));
                    (site.owner, *login) = (None, Login::default());
                }
            }
            _ if !account.log_in(here, there) => {}
            17..22 => account.deliver(here),
            _ => _ = account.observe(here),
        }
    }
    accounts.iter_mut().for_each(Account::check);
}

#[test]
fn no_uidvalidity_that_a_client_has_seen_changes_while_the_links_are_up() {
    replay(run, 60);
}
