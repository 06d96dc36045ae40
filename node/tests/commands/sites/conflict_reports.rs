//! How an operator can investigate concurrent changes to one message at two sites.

use serde_json::Value;

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

impl Node {
    pub(crate) fn conflicts(&self) -> Vec<Value> {
        let output = self.roost(&["replication", "conflicts", ADA, "--json"]).json();
        output["conflicts"].as_array().unwrap().clone()
    }

    /// Returns the value of one counter or gauge series, or 0 if it is absent.
    pub(crate) fn metric(&self, name: &str, labels: &str) -> f64 {
        let stats = self.roost(&["stats", "--json"]).json();
        stats["metrics"][name][labels].as_f64().unwrap_or(0.0)
    }

    fn inbox(&self) -> Value {
        self.roost(&["fetch", "--json", ADA, "uid guid flags", "mailbox", "INBOX"]).json()
    }
}

const CONFLICTS: &str = "roost_replication_conflicts_total";

#[test]
fn a_message_removed_at_one_site_and_moved_at_the_other_can_be_explained() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    // A change made after receiving the peer's change is not a conflict.
    for (here, there, edit) in [(&a, &b, "add"), (&b, &a, "remove"), (&a, &b, "add")] {
        eventually("both have it", || (here.inbox() == there.inbox()).then_some(()));
        here.roost(&["flags", edit, ADA, "\\Flagged", "mailbox", "INBOX", "uid", "1"]).ok();
    }
    let seen = eventually("both have it", || {
        let [seen, too] = [&a, &b].map(Node::inbox);
        (seen == too && seen[0]["flags"].to_string().contains("Flagged")).then_some(seen)
    });
    assert_eq!((a.conflicts(), b.conflicts()), (vec![], vec![]));
    let guid = seen[0]["guid"].as_str().unwrap();
    let both = [(&a, "0."), (&b, "1.")].map(|(site, slot)| {
        let numbered = site.roost(&["uid", "show", ADA, "INBOX", "--json"]).json()["home"].clone();
        // The peer's position is known only while changes are being sent, and briefly afterwards.
        site.roost(&["flags", "add", ADA, "\\Answered", "mailbox", "INBOX", "uid", "1"]).ok();
        eventually("the other site says that it has this", || {
            let status = site.roost(&["replication", "status", ADA, "--json"]).json();
            let [here, there] =
                ["here", "there"].map(|end| status[0]["sites"][0]["seen"][end].as_array().cloned());
            let last = here?.into_iter().find(|last| last.as_str().unwrap().starts_with(slot))?;
            there?.contains(&last).then_some(())
        });
        numbered
    });
    assert_eq!(both[0], both[1]);
    assert!(both[0]["site"].is_string(), "{both:?}");

    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    a.roost(&["move", ADA, "Work", "mailbox", "INBOX", "uid", "1"]).ok();
    b.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", "1"]).ok();
    let why = b.roost(&["explain", ADA, guid]).ok();
    assert!(why.starts_with("not visible: it was removed at site b\n"), "{why}");
    assert!(why.contains("flag \\Flagged set "), "{why}");
    let gone = b.roost(&["explain", ADA, "INBOX/1"]).fails(68);
    assert!(gone.contains("no message of INBOX has UID 1"), "{gone}");
    b.roost(&["explain", ADA, "INBOX/x"]).fails(64);

    b.roost(&["replication", "resume", "a"]).ok();
    let found = eventually("it is back at site b", || {
        let found = b.roost(&["explain", ADA, guid, "--json"]).json()["messages"][0].clone();
        (found["visible"] == true).then_some(found)
    });
    assert_eq!((&found["mailbox"], &found["places"][0]["by"]["site"]), (&"Work".into(), &"a".into()));
    let name = format!("Work/{}", found["uid"]);
    assert_eq!(b.roost(&["explain", ADA, &name, "--json"]).json()["messages"][0]["guid"], guid);

    let output = eventually("both sites report the conflict", || a.conflicts().first().cloned());
    assert_eq!((output["row"].as_u64(), &output["became"]), (Some(14), &"it is in Work".into()));
    assert_eq!(b.conflicts(), [output]);
    let counted = [&a, &b].map(|site| site.metric(CONFLICTS, "row=14"));
    assert_eq!(counted, [0.0, 1.0], "the site that had removed it noticed");
    let line = "site b removed it, site a moved it to Work; it is in Work (row 14)";
    assert!(b.log().contains(line), "{}", b.log());
    assert!(b.roost(&["replication", "conflicts", ADA]).ok().contains(line));
    b.kill();
    b.start_again();
    assert_eq!(b.conflicts(), a.conflicts(), "it is kept with the account");
}
