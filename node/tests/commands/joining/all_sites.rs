//! A lost phone: revoking its password, and asking all sites about its sessions.

use testkit::client::imap::Imap;
use testkit::client::jmap::Jmap;

use super::machine::Machine;
use crate::fixtures::node::{ADA, GRACE, TIMEOUT, eventually};

fn imap(machine: &Machine, password: &str) -> Imap {
    eventually("the login works", || Imap::login(machine.imap, ADA, password, TIMEOUT).ok())
}

#[test]
fn a_revoked_app_password_ends_its_sessions_everywhere_and_no_others() {
    let mut a = Machine::initialized(None);
    a.lengthen_lease();
    a.start();
    let b1 = a.invite("site b");
    let [b2, edge] = ["node", "edge"].map(|role| b1.invite(role));
    b1.verdict(0, "2 of 2 nodes ready");
    let [phone, laptop] =
        ["phone", "laptop"].map(|label| a.roost(&format!("password add {ADA} {label}")).ok());
    let [phone, laptop] = [phone.trim(), laptop.trim()];

    // One of site b's nodes does not own the account.
    let machines = [&a, &b1, &b2, &edge];
    let mut lost = machines.map(|machine| imap(machine, phone));
    let mut others = [imap(&b1, laptop), imap(&b2, "secret"), imap(&a, laptop)];
    let mut events = Jmap::login(b2.jmap, ADA, phone, TIMEOUT).unwrap();
    events.follow("*").unwrap();
    machines.iter().for_each(|machine| drop(Jmap::login(machine.jmap, ADA, phone, TIMEOUT).unwrap()));

    a.roost(&format!("password revoke {ADA} phone")).ok();
    assert!(Jmap::login(a.jmap, ADA, phone, TIMEOUT).is_err());
    for session in &mut lost {
        eventually("the phone's session ends", || session.command("NOOP").is_err().then_some(()));
    }
    assert!(!matches!(events.next_event(), Ok(Some(_))));
    assert!([&b1, &b2].iter().all(|machine| Jmap::login(machine.jmap, ADA, phone, TIMEOUT).is_err()));
    others.iter_mut().for_each(|session| drop(session.command("NOOP").unwrap()));
}

#[test]
fn a_kick_makes_jmap_forget_a_client_that_has_no_connection() {
    let a = Machine::first();
    Jmap::login(a.jmap, ADA, "secret", TIMEOUT).unwrap();
    eventually("the connection is gone", || (!a.roost("who").ok().contains(ADA)).then_some(()));

    a.write("users", format!("{ADA}:{{PLAIN}}another\n"));
    imap(&a, "another").logout().unwrap();
    a.roost(&format!("kick {ADA}")).ok();
    assert!(Jmap::login(a.jmap, ADA, "secret", TIMEOUT).is_err());
}

#[test]
fn who_activity_and_kick_ask_all_sites_and_name_a_silent_one() {
    let a = Machine::first();
    let mut b = a.invite("site b");
    b.verdict(0, "site a is");
    b.deliver("at-b");
    let mut sessions = [imap(&a, "secret"), imap(&b, "secret")];

    let listed = a.roost(&format!("who {ADA} --json")).json();
    let mut sites: Vec<_> =
        listed.as_array().unwrap().iter().map(|session| session["site"].to_string()).collect();
    sites.sort();
    assert_eq!(sites, ["\"a\"", "\"b\""]);
    assert!(!a.roost(&format!("activity {ADA} --this-site")).ok().contains("at-b"));
    let activity = a.roost(&format!("activity {ADA} --matching at-b")).ok();
    assert!(activity.contains("b/1") && activity.contains("delivery"), "{activity}");

    assert_eq!(a.roost(&format!("kick {ADA} --json")).json()["kicked"], 2);
    for session in &mut sessions {
        eventually("the session ends", || session.command("NOOP").is_err().then_some(()));
    }

    b.kill();
    for command in ["who", "activity", "kick"] {
        a.roost(&format!("{command} {ADA} --this-site")).ok();
        let gap = a.roost(&format!("{command} {ADA}")).fails(75);
        assert!(gap.contains("site b did not answer"), "{gap}");
    }
}

#[test]
fn a_restricted_peer_learns_and_ends_only_what_its_policy_allows() {
    let mut a = Machine::initialized(None);
    a.configure(&format!(
        "[[replication.site]]\nname = 'b'\nslot = 1\nusers = ['{GRACE}']\nmay = ['bodies']"
    ));
    a.start();
    let b = a.invite("site b");
    let mut session = imap(&a, "secret");
    let _shared = a.log_in(GRACE, "hopper");

    let listed =
        eventually("site a answers", || Some(b.roost("who --all-sites")).filter(|who| who.code == 0)).stdout;
    assert!(listed.contains(GRACE) && !listed.contains(ADA), "{listed}");
    assert!(!b.roost(&format!("activity {ADA} --all-sites")).ok().contains("a/1"));
    assert!(b.roost("kick * --all-sites").fails(75).contains("forbids"));
    session.command("NOOP").unwrap();
}
