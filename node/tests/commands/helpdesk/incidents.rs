//! A phishing message and a stolen password: tracing, removing, and locking the intruder out.

use testkit::client::imap::Imap;

use crate::fixtures::node::{ADA, GRACE, TIMEOUT, eventually, run};
use crate::joining::machine::Machine;

fn activate(machine: &Machine, name: &str, script: &str) {
    run(&["--config", machine.config().to_str().unwrap(), "sieve", "put", ADA, name], script.as_bytes()).ok();
    machine.roost(&format!("sieve activate {ADA} {name}")).ok();
}

#[test]
fn a_message_is_traced_over_all_accounts_and_sites_and_counted_before_its_removal() {
    let first = Machine::first();
    let peer = first.invite("site b");
    let phishing = b"From: Your Bank <Alert@bank.example>\r\nSubject: urgent\r\n\r\nclick\r\n";
    first.deliver("harmless");
    testkit::site::Machine::deliver(&first, ADA, phishing).unwrap();
    testkit::site::Machine::deliver(&peer, GRACE, phishing).unwrap();

    let trace = |since: &str| {
        first.roost(&format!("activity -A --since {since} --matching alert@bank.example --json")).json()
    };
    let found = trace("2h");
    let fields = |one: &serde_json::Value| {
        ["user", "site", "mailbox"].map(|name| one[name].as_str().unwrap().to_owned())
    };
    assert_eq!(
        Vec::from_iter(found.as_array().unwrap().iter().map(fields)),
        [[GRACE, "b", "INBOX"], [ADA, "a", "INBOX"]]
    );
    assert_eq!(trace("2090-01-01"), serde_json::json!([]));
    assert!(first.roost("activity").fails(64).contains("-A"));

    let query = "-A mailbox INBOX from alert@bank.example";
    let plan = || first.roost(&format!("expunge --dry-run {query}")).ok();
    eventually("both are counted", || {
        (plan().matches("1 would be expunged from INBOX").count() == 2).then_some(())
    });
    assert_eq!(first.subjects(), ["harmless", "urgent"]);
    first.roost(&format!("expunge {query}")).ok();
    assert_eq!(first.subjects(), ["harmless"]);
    assert_eq!(plan(), "total: 2 accounts, 0 listed above, 2 would need nothing\n");
}

#[test]
fn securing_an_account_undoes_what_an_intruder_has_left_at_any_site() {
    let relay = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let first = Machine::initialized(None);
    first.set(&format!("relay.to = '{}'", relay.local_addr().unwrap()));
    let first = first.started();
    let mut peer = first.invite("site b");
    let stolen = peer.roost(&format!("password add {ADA} backdoor")).ok();
    activate(&peer, "spy", "require \"copy\"; redirect :copy \"eve@example.net\";");
    let mut intruder = Imap::login(peer.imap, ADA, stolen.trim(), TIMEOUT).unwrap();
    let mut bystander = first.log_in(GRACE, "hopper");

    let history = first.roost(&format!("activity {ADA}")).ok();
    assert!(history.contains("script changed") && history.contains("backdoor"), "{history}");

    let secured = first.roost(&format!("account secure {ADA}")).ok();
    for line in ["sessions ended: 1", "app passwords revoked: backdoor", "script deactivated: spy"] {
        assert!(secured.contains(line), "{secured}");
    }
    assert!(Imap::login(peer.imap, ADA, stolen.trim(), TIMEOUT).is_err());
    assert!(!peer.roost(&format!("sieve list {ADA}")).ok().to_lowercase().contains("active"));
    eventually("the session ends", || intruder.command("NOOP").is_err().then_some(()));
    bystander.request("b NOOP", "b OK");

    // A script that keeps mail in the account stays.
    activate(&first, "tidy", "keep;");
    first.roost(&format!("password add {ADA} phone")).ok();
    peer.kill();
    let partial = first.roost(&format!("account secure {ADA}"));
    assert_eq!(partial.code, 75, "{partial:?}");
    for line in ["revoked: phone", "script deactivated: none", "site b has not confirmed"] {
        assert!(partial.stdout.contains(line), "{partial:?}");
    }
}

#[test]
fn a_refused_login_has_its_true_reason_once() {
    let machine = Machine::initialized(None);
    let users = format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}hopper::::::allow_nets=192.0.2.0/24\n");
    machine.write("users", users);
    machine.set("auth.failure_delay = '0s'");
    let machine = machine.started();
    let for_pop3 = machine.roost(&format!("password add {ADA} fetcher --services pop3")).ok();
    let brief = machine.roost(&format!("password add {ADA} visitor --expires 2s")).ok();
    let is_refused =
        |user, password: &str| Imap::login(machine.imap, user, password.trim(), TIMEOUT).is_err();

    assert!(is_refused(GRACE, "hopper") && is_refused(ADA, &for_pop3));
    eventually("the password expires", || is_refused(ADA, &brief).then_some(()));

    let refusals = machine.roost("activity -A --only refusals --json").json();
    let reasons: Vec<_> =
        refusals.as_array().unwrap().iter().map(|one| one["why"].as_str().unwrap()).collect();
    assert_eq!(reasons.len(), 3, "{reasons:?}");
    for (reason, word) in reasons.iter().zip(["expired", "pop3", "allowed networks"]) {
        assert!(reason.contains(word), "{reasons:?}");
    }
}
