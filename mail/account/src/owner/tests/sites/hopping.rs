//! Stress test for roaming clients. Three sites change a few messages concurrently, so nearly every change
//! conflicts and a client nearly always arrives from a site with a different state.
//!
//! `ROOST_SEED=N` sets the first history, and `ROOST_SITES_HISTORIES=N` the number of histories.

use super::three::Trio;
use super::*;

fn change(site: &mut SimSite, rng: &mut StdRng, number: u64) {
    site.world.later(rng.random_range(0..4));
    let picture = picture(site.owner());
    let names: Vec<_> = picture.mailboxes.keys().cloned().collect();
    let at = &names[rng.random_range(0..names.len())];
    let there: Vec<_> = picture.texts(at).into_iter().map(|(uid, _)| uid).collect();
    let mailbox = id_of(site.owner(), at);
    let one = if there.is_empty() { None } else { Some(there[rng.random_range(0..there.len())]) };
    match (rng.random_range(0..24), one) {
        (0..13, Some(uid)) => {
            let is_set = picture.flags(at, uid).contains(&"\\Flagged");
            edit_flag(site, at, uid, if is_set { FlagEdit::Remove } else { FlagEdit::Add }, "\\Flagged");
        }
        (13..18, Some(uid)) => {
            let to = name(&names[rng.random_range(0..names.len())]);
            site.run(Change::Move { from: mailbox.into(), uids: uids(&[uid]), to });
        }
        (18, Some(uid)) => {
            site.run(Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[uid])) });
        }
        (19, _) if at != "INBOX" => _ = site.try_run(Change::Delete { name: name(at) }),
        (20, _) if at != "INBOX" => {
            let to = ["p", "q"][rng.random_range(0..2)];
            let _ = site.try_run(Change::Rename { from: name(at), to: name(to) });
        }
        _ => {
            let sent = site.world.append(at, &[&format!("m{number}")]);
            site.run(sent);
        }
    }
}

fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut trio = Trio::new(Volume::Private);
    trio.sites[0].run(Change::Create { name: name("p"), special_use: None });
    for mailbox in ["INBOX", "p"] {
        let sent = trio.sites[0].world.append(mailbox, &["one", "two"]);
        trio.sites[0].run(sent);
    }
    trio.agree();
    let mut clients = [Roamer::default(), Roamer::default()];
    for number in 0..rng.random_range(20..70) {
        let here = rng.random_range(0..3);
        let there = (here + rng.random_range(1..3)) % 3;
        match rng.random_range(0..40) {
            0..16 => change(&mut trio.sites[here], &mut rng, number),
            16..34 => _ = trio.send(here, there, [1, 2, usize::MAX][rng.random_range(0..3)]),
            34 => trio.sites[here].owner = None,
            35 => {
                let [from, to] = trio.sites.get_disjoint_mut([here, there]).unwrap();
                let theirs = compared(from.state(), to);
                let joined = to.call(SyncRequest::Merge(theirs));
                fill(from, to, joined);
            }
            36 => {
                let site = &mut trio.sites[here];
                site.joined_last.clone().map(|join| site.call(join));
            }
            37 => _ = trio.agree(),
            _ => _ = trio.sites[here].run(Numbering::AssignUids),
        }
        for client in &mut clients {
            if rng.random_range(0..3) == 0 {
                client.sync(&mut trio.sites[rng.random_range(0..3)]);
            }
        }
    }
    trio.agree();
    for site in &mut trio.sites {
        clients.iter_mut().for_each(|client| client.sync(site));
    }
}

#[test]
fn a_roaming_client_matches_each_site_despite_conflicting_changes() {
    replay(run, 200);
}
