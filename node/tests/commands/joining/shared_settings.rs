//! `roost config apply` with several sites.

use super::machine::Machine;
use crate::fixtures::node::{ADA, GRACE, eventually};

fn settings(machine: &Machine) -> String {
    machine.roost("config export").ok()
}

#[test]
fn all_sites_get_the_shared_keys_and_keep_their_own() {
    let a = Machine::first();
    let b = a.invite("site b");
    a.verdict(0, "site b is");
    b.apply("quota.messages = 7\nauth.trusted_networks = ['10.2.0.0/16']", "--this-site --yes").ok();

    a.write("operator/spam.sieve", "require [\"fileinto\", \"mailbox\"]; fileinto :create \"Junk\";");
    let keys = "quota.storage = '5M'\nsieve.before = ['spam.sieve']\nauth.trusted_networks = ['10.1.0.0/16']";
    let shown = a.apply(keys, "--all-sites --dry-run").ok();
    assert!(shown.contains("== site b\nquota.messages\n  - 7"), "{shown}");
    assert!(shown.contains("change only here: auth.trusted_networks\n"), "{shown}");
    assert!(!settings(&b).contains("5M"));

    let applied = a.apply(keys, "--all-sites --yes --json").json();
    assert_eq!((&applied["version"], &applied["sites"][0]["version"]), (&1.into(), &2.into()));
    assert_eq!(b.roost(&format!("quota get {GRACE} --json")).json()["storage"]["limit"], 5 << 20);
    assert!(settings(&b).contains("10.2.0.0") && !settings(&b).contains("messages"));

    b.deliver("filed");
    eventually("the script has run at site b", || {
        (b.roost(&format!("search {ADA} mailbox Junk")).stdout.lines().count() == 1).then_some(())
    });
}

#[test]
fn no_site_changes_unless_all_accept() {
    let a = Machine::first();
    let mut b = a.invite("site b");
    a.verdict(0, "site b is");
    let apply = |keys: &str| a.apply(&format!("quota.storage = '5M'\n{keys}"), "--all-sites --yes");

    a.write(
        "etc/only-here",
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
    );
    let refusal = apply("jmap.push = { key = 'only-here', contact = 'mailto:admin@example.org' }").fails(78);
    assert!(refusal.contains("site b refuses") && refusal.contains("only-here"), "{refusal}");
    assert!(apply("quota.rules = ['nonsense']").fails(78).contains("nothing has changed"));

    b.kill();
    assert!(apply("").fails(75).contains("site b did not answer"));

    b.configure("[[replication.site]]\nname = 'a'\nslot = 0\nmay = ['originate', 'bodies', 'home']");
    b.start();
    assert!(apply("").fails(78).contains("it restricts site a"));
    assert!([&a, &b].iter().all(|site| !settings(site).contains("5M")));
}

#[test]
fn a_change_covers_all_sites_unless_it_is_for_this_one_and_the_verdict_compares_them() {
    let a = Machine::first();
    let b = a.invite("site b");
    a.verdict(0, "site b is");

    a.apply("quota.storage = '5M'", "--yes").ok();
    assert!(settings(&b).contains("5M"));

    a.apply("quota.storage = '7M'", "--this-site --yes").ok();
    b.verdict(1, "differ in quota.storage");

    b.roost("config rollback --yes").ok();
    assert!([&a, &b].iter().all(|site| !settings(site).contains("storage")));
    a.verdict(0, "site b is");
}

#[test]
fn a_peer_that_is_down_or_separate_blocks_no_change() {
    let a = Machine::first();
    let mut b = a.invite("site b");
    a.verdict(0, "site b is");

    b.kill();
    assert!(a.apply("quota.storage = '5M'", "--yes").fails(75).contains("site b did not answer"));
    assert!(settings(&a).contains("5M"));

    b.configure("[[replication.site]]\nname = 'a'\nslot = 0\nmay = ['originate', 'bodies', 'home']");
    b.start();
    let applied = a.apply("quota.storage = '7M'", "--yes");
    assert!(applied.code == 0 && applied.stderr.contains("site b keeps its settings"), "{applied:?}");
    assert!(settings(&a).contains("7M") && !settings(&b).contains("storage"));
}

#[test]
fn two_changes_at_once_do_not_both_succeed_with_different_sites() {
    let a = Machine::first();
    let b = a.invite("site b");
    a.verdict(0, "site b is");

    for round in 1..=5 {
        let apply =
            |site: &Machine, messages: u32| site.apply(&format!("quota.messages = {messages}"), "--yes").code;
        let codes = std::thread::scope(|scope| {
            let first = scope.spawn(|| apply(&a, 100 + round));
            [apply(&b, 200 + round), first.join().unwrap()]
        });

        let limit = |site: &Machine| {
            site.roost(&format!("quota get {GRACE} --json")).json()["messages"]["limit"].clone()
        };
        assert!(codes != [0, 0] || limit(&a) == limit(&b), "round {round}");
    }
}
