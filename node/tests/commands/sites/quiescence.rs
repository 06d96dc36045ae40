//! Two synchronized sites stay quiet. A replicated change is not echoed back, and causes no further change.

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};
use crate::migration::dsync::{DATE, letter};

/// Number of heartbeats to wait for, at two per second. That is longer than a site waits for its peer to
/// assign a UID, or before it retries a stream.
const HEARTBEATS: usize = 6;

/// What a site has sent to its peer and written to its journal.
#[derive(Debug, PartialEq)]
struct SiteActivity {
    operations: f64,
    octets: f64,
    journal: String,
}

fn activity(site: &Node, other: &str) -> SiteActivity {
    let octets = ["fresh", "bulk", "compare"].map(|class| {
        site.metric("roost_replication_sent_bytes_total", &format!("site={other} class={class}"))
    });
    SiteActivity {
        operations: site.metric("roost_replication_sent_operations_total", &format!("site={other}")),
        octets: octets.iter().sum(),
        journal: site.roost(&["journal", "show", ADA]).ok(),
    }
}

/// Changes messages, flags and mailboxes at one site.
fn work_at(site: &Node, name: &str) {
    assert!(site.deliver_to(ADA, name).starts_with("250 "));
    let mut client = Session::login(&site.imap());
    client.request(&format!("CREATE new-{name}"));
    (1..=3).for_each(|number| client.append(&format!("new-{name}"), "", DATE, &letter(number)));
    client.request(&format!("RENAME new-{name} {name}"));
    client.request(&format!("SUBSCRIBE {name}"));
    client.request(&format!("SELECT {name}"));
    client.request("STORE 1 +FLAGS (\\Seen work)");
    client.request("STORE 3 +FLAGS (\\Deleted)");
    client.request("EXPUNGE");
    client.request("MOVE 2 INBOX");
}

#[test]
fn synchronized_sites_send_nothing_and_write_nothing() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    let sites = [(&a, "b"), (&b, "a")];
    work_at(&a, "of-a");
    eventually("site b has INBOX", || (b.inbox_count(ADA) == 2).then_some(()));
    work_at(&b, "of-b");
    eventually("both show all", || (a.inbox_count(ADA) == 4 && b.inbox_count(ADA) == 4).then_some(()));
    let shown = eventually("both show the same", || Some(a.account()).filter(|shown| *shown == b.account()));
    assert_eq!(shown.values().map(|mailbox| mailbox.messages.len()).collect::<Vec<_>>(), [4, 1, 1]);
    eventually("neither lacks anything", || {
        let is_level = |(site, other): &(&Node, &str)| {
            let plan = site.roost(&["dsync", "plan", "--json", "--with", other, ADA]);
            plan.code == 0 && plan.json()["same"] == true
        };
        sites.iter().all(is_level).then_some(())
    });

    let before = sites.map(|(site, other)| activity(site, other));
    let is_counted = |spent: &SiteActivity| spent.operations >= 10.0 && spent.octets > 0.0;
    assert!(before.iter().all(is_counted), "{before:?}");
    let round_trip = || a.metric("roost_replication_round_trip_seconds", "site=b");
    for _ in 0..HEARTBEATS {
        let last = round_trip();
        eventually("another heartbeat is answered", || (round_trip() != last).then_some(()));
    }
    assert_eq!(sites.map(|(site, other)| activity(site, other)), before);
}
