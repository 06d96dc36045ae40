//! A QRESYNC client that switches between sites.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::{Session, between, number_after};
use crate::fixtures::pair::{Pair, pair, three_sites};

const MESSAGES: usize = 30;

fn session(site: &Node) -> Session {
    let mut session = Session::login_as(&Endpoint::Unix(site.path("run/imap")), ADA);
    session.request("ENABLE QRESYNC");
    session
}

fn highest_modseq(output: &str) -> u64 {
    between(output, "[HIGHESTMODSEQ ", "]").parse().unwrap()
}

#[test]
fn qresync_at_the_peer_site_returns_few_changes_and_highestmodseq_never_falls() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    visit_sites(&[&a, &b]);
}

#[test]
fn qresync_stays_incremental_across_three_sites() {
    let ([a, b, c], _pki) = three_sites();
    visit_sites(&[&a, &b, &c]);
}

fn visit_sites(sites: &[&Node]) {
    for number in 0..MESSAGES {
        let site = sites[number % sites.len()];
        assert!(site.deliver_to(ADA, &format!("m{number}")).starts_with("250 "));
    }
    let all = format!("* {MESSAGES} EXISTS");
    for site in sites {
        eventually("all sites have it all", || {
            session(site).request("SELECT INBOX").contains(&all).then_some(())
        });
    }
    let output = session(sites[0]).request("SELECT INBOX (CONDSTORE)");
    let (uid_validity, mut told) = (number_after(&output, "[UIDVALIDITY "), highest_modseq(&output));
    for round in 0..6 {
        let [from, to] = [round, round + 1].map(|at| sites[at % sites.len()]);
        // The client makes one change at the site that it leaves. Another session makes one at the next site.
        let mut before = session(from);
        before.request(&format!("SELECT INBOX (QRESYNC ({uid_validity} {told}))"));
        before.request(&format!("UID STORE {} +FLAGS (\\Flagged)", round + 1));
        told = highest_modseq(&before.request("SELECT INBOX"));
        let mut other = session(to);
        other.request("SELECT INBOX");
        other.request(&format!("UID STORE {} +FLAGS (\\Deleted)", round + 11));
        other.request("EXPUNGE");
        let output = eventually("it is told little", || {
            let output = session(to).request(&format!("SELECT INBOX (QRESYNC ({uid_validity} {told}))"));
            assert!(highest_modseq(&output) >= told, "{told}, then {output}");
            (output.matches(" FETCH (").count() <= 3).then_some(output)
        });
        assert!(output.contains("* VANISHED (EARLIER) "), "{output}");
        told = highest_modseq(&output);
    }
    let translated =
        sites.iter().map(|site| site.metric("roost_replication_roaming_total", "kind=translated"));
    assert!(translated.sum::<f64>() >= 1.0, "an operator sees that clients change sites");
}
