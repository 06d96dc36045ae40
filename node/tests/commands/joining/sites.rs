//! Sites and edges that join while mail arrives.

use testkit::site::{self, Site};

use super::machine::Machine;
use crate::fixtures::node::{ADA, GRACE, ROOST, TIMEOUT, eventually};

#[test]
fn nodes_a_site_and_an_edge_join_while_mail_arrives_and_outlive_the_first_node() {
    let mut first = Machine::first();
    first.deliver("0");
    let mut open_session = first.log_in(ADA, "secret");

    // The edge and site b join before the nodes that they have to learn of.
    let (others, count) = first.while_mail_arrives(|| {
        let others = ["edge", "site b", "node", "node"].map(|role| first.invite(role));
        first.verdict(0, "3 of 3 nodes ready, site b is");
        others
    });
    let [edge, mut b1, a2, a3] = others;
    open_session.request("b NOOP", "b OK");
    assert_eq!(first.log().matches(" ready ").count(), 1);

    let mut sent: Vec<String> = (0..=count).map(|number| number.to_string()).collect();
    b1.waits_for(&sent.iter().map(String::as_str).collect::<Vec<_>>());
    eventually("the edge and site b know the last node", || {
        let members = std::fs::read_to_string(edge.path("state/members.json")).unwrap();
        let versions = std::fs::read_dir(b1.path("mail/.roost/roster")).unwrap();
        let rosters: String =
            versions.filter_map(|file| std::fs::read_to_string(file.unwrap().path()).ok()).collect();
        [members, rosters].iter().all(|text| text.contains(&a3.peer.to_string())).then_some(())
    });

    first.kill();
    b1.kill();
    b1.start();
    eventually("site b takes mail", || b1.accepts(ADA, "from b").then_some(()));
    sent.push("from b".to_owned());
    a2.waits_for(&sent.iter().map(String::as_str).collect::<Vec<_>>());
    let selected = edge.log_in(ADA, "secret").request("b SELECT INBOX", "b OK");
    assert!(selected.contains(&format!("* {} EXISTS", sent.len())), "{selected}");
}

#[test]
fn a_third_site_meets_the_second_and_a_removed_site_gets_no_more_mail() {
    let a = Machine::first();
    a.deliver("one");
    let b = a.invite("site b");
    b.waits_for(&["one"]);
    assert!(a.roost("invite site b").fails(65).contains("is running"));

    let c = a.invite("site c --standby");
    c.waits_for(&["one"]);
    assert!(!c.accepts(ADA, "at the standby"));
    b.verdict(0, "site c is");

    for site in [&a, &b] {
        site.roost("replication remove c --yes").ok();
        eventually("site c is gone", || {
            (!site.roost("replication status --json").ok().contains("\"c\"")).then_some(())
        });
    }
    a.deliver("two");
    b.waits_for(&["one", "two"]);
    assert!(!a.verdict(0, "site b is").contains("site c"));
    assert_eq!(c.subjects(), ["one"]);
    c.verdict(2, "has removed this site");
}

#[test]
fn a_folder_made_between_two_peers_takes_mail_once_the_second_has_joined() {
    let a = Machine::first();
    a.deliver("one");
    let b = a.invite("site b");
    b.waits_for(&["one"]);
    b.deliver("two");
    a.waits_for(&["one", "two"]);

    a.roost("replication remove b --yes").ok();
    a.verdict(0, "1 of 1 nodes ready. ");
    let mut imap = a.log_in(ADA, "secret");
    imap.request("b CREATE Between", "b OK");

    let c = a.invite("site c");
    c.waits_for(&["one", "two"]);
    imap.request("c SELECT INBOX", "c OK");
    imap.request("d COPY 1 Between", "d OK [COPYUID");
    eventually("site c shows the copy", || {
        c.roost(&format!("fetch {ADA} hdr.subject mailbox Between")).stdout.contains("one").then_some(())
    });
}

#[test]
fn a_lost_site_does_not_start_empty_and_joins_again() {
    let mut a = Machine::first();
    let b = a.invite("site b");
    a.apply("quota = { storage = '5M', messages = 9 }", "--yes --this-site").ok();
    a.deliver("one");
    b.waits_for(&["one"]);
    eventually("site b knows which keys site a has", || {
        let versions = std::fs::read_dir(b.path("mail/.roost/roster")).ok()?;
        let mut texts = versions.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
        texts.any(|text| text.contains("quota.storage")).then_some(())
    });

    a.kill();
    for directory in ["mail", "state"] {
        std::fs::remove_dir_all(a.path(directory)).unwrap();
    }
    a.launch();
    assert_eq!(a.exit_code(), Some(78));
    assert!(a.log().contains("does not know the members and peers"), "{}", a.log());

    b.verdict(1, "site a is cut off");
    let again = Machine::blank();
    let root = again.path("mail");
    let joined = again.set_up(&["join", &b.token("site a"), "--mail-root", root.to_str().unwrap()], "site");
    assert!(joined.code == 0 && joined.stderr.contains("makes no backups"), "{joined:?}");
    let again = again.started();
    again.waits_for(&["one"]);
    again.deliver("two");
    b.waits_for(&["one", "two"]);

    again.verdict(1, "lacks its former quota.messages, quota.storage");
    let applied = again.apply("quota.storage = '5M'", "--yes");
    assert!(applied.code == 0 && applied.stderr.contains("also had quota.messages\n"), "{applied:?}");
    again.verdict(0, "site b is");
}

#[test]
fn a_site_that_joins_anew_has_its_former_modes_and_restrictions() {
    let mut a = Machine::initialized(None);
    a.configure(
        "[[replication.site]]\nname = 'b'\nslot = 5\nmode = 'async'\ndirection = 'send'\nusers = ['*', '!grace@*']\n\
         [[replication.accounts]]\nusers = ['grace@*']\nmode = 'semi-require'",
    );
    a.start();
    let b = a.invite("site b");
    a.deliver("one");
    b.waits_for(&["one"]);
    eventually("site b has a copy of the rules", || {
        let versions = std::fs::read_dir(b.path("mail/.roost/roster")).ok()?;
        let mut texts = versions.filter_map(|file| std::fs::read_to_string(file.ok()?.path()).ok());
        texts.any(|text| text.contains("semi-require")).then_some(())
    });

    a.kill();
    b.verdict(1, "site a is cut off");
    let again = Machine::blank();
    let root = again.path("mail");
    again.set_up(&["join", &b.token("site a"), "--mail-root", root.to_str().unwrap()], "site").ok();
    let again = again.started();
    again.waits_for(&["one"]);

    let settings: toml::Table = again.roost("config export").ok().parse().unwrap();
    let rules = &settings["replication"];
    assert_eq!(rules["site"][0]["mode"].as_str(), Some("async"));
    assert_eq!(rules["site"][0]["users"], vec!["*", "!grace@*"].into());
    assert_eq!(rules["accounts"][0]["mode"].as_str(), Some("semi-require"));
    again.verdict(1, "lacks its former replication.site.direction");
}

#[test]
fn the_verdict_names_a_setting_in_which_the_sites_differ() {
    let keys =
        |node: &site::Machine| if node.site == 'b' { "[acl]\nprivate_seen = true" } else { "" }.to_owned();
    let sites = Site::builder(ROOST).users(&[ADA, GRACE]).keys(keys).start_by_tokens([1, 1]).unwrap();
    let [a, b] = sites.map(|mut site| Machine::from(site.nodes.remove(0)));

    a.verdict(1, "sites a and b differ in acl.private_seen");
    b.verdict(1, "sites b and a differ in acl.private_seen");
}

#[test]
fn a_policy_in_the_file_restricts_a_site_that_joins() {
    let mut a = Machine::initialized(None);
    a.configure("[[replication.site]]\nname = \"b\"\nslot = 5\nusers = [\"grace@example.org\"]");
    a.start();
    a.deliver("for ada");
    assert!(a.accepts("grace@example.org", "for grace"));

    let b = a.invite("site b");
    eventually("Grace's mail arrives", || {
        b.roost("fetch grace@example.org hdr.subject mailbox INBOX")
            .stdout
            .contains("for grace")
            .then_some(())
    });
    assert!(b.config_text().contains("slot = 5") && b.subjects().is_empty());
    a.verdict(1, "differ in replication.site.users");
}

#[test]
fn a_site_with_an_arbiter_completes_the_refill_of_its_peer() {
    let a = Machine::first();
    let _members = [a.invite("node"), a.invite("arbiter")];
    a.verdict(0, "3 of 3 nodes ready");
    a.deliver("one");

    let b = a.invite("site b");
    b.verdict(0, "site a is");
    let ready = testkit::http::get(b.http, "/readyz?for=traffic", None, TIMEOUT).unwrap();
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");
}

#[test]
fn a_node_that_cannot_serve_gets_no_vote() {
    let mut first = Machine::initialized(None);
    first.write("etc/spam.sieve", "keep;");
    first.configure("[sieve]\nbefore = ['spam.sieve']");
    first.lengthen_lease();
    first.start();

    let mut second = Machine::blank();
    let joined = second.set_up(&["join", &first.token("node")], "node");
    assert!(
        joined.stderr.contains("it still needs") && joined.stderr.contains("etc/spam.sieve"),
        "{joined:?}"
    );
    assert!(!joined.ok().contains("Start it now"));

    second.launch();
    assert_eq!(second.exit_code(), Some(78));
    first.deliver("alone");
    assert_eq!(first.nodes().iter().filter(|node| node["role"] == "voter").count(), 0);

    second.write("etc/spam.sieve", "keep;");
    second.start();
    first.verdict(0, "2 of 2 nodes ready");
}
