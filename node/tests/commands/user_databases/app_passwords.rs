//! App passwords on one node, in a site and between sites.

use super::*;
use crate::fixtures::node::GRACE;
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::pair;

fn add(node: &Node, words: &[&str]) -> String {
    node.roost(&[&["password", "add", ADA], words].concat()).ok().trim().to_owned()
}

#[test]
fn an_app_password_is_limited_by_user_service_date_and_the_users_restrictions() {
    let mut node = Node::prepare();
    use_keys(&mut node, "driver = \"passwd-file\"\npath = \"users\"");
    let [phone, printer, brief] =
        [["phone", "--expires=90d"], ["printer", "--services=smtp,pop3"], ["brief", "--expires=1s"]]
            .map(|words| add(&node, &words));
    assert_eq!(
        [(ADA, &phone), (GRACE, &phone), (ADA, &printer)]
            .map(|(user, password)| login(&node, user, password)),
        ["OK", REFUSED, REFUSED]
    );
    node.connect("pop3").command(&format!("USER {ADA}\r\nPASS {printer}\r\nQUIT"), "+OK Maildrop");
    eventually("it expires", || (login(&node, ADA, &brief) == REFUSED).then_some(()));
    node.roost(&["password", "add", ADA, "phone"]).fails(73);
    node.roost(&["password", "add", ADA, "old", "--expires", "1960-01-01"]).fails(64);
    node.roost(&["password", "revoke", ADA, "unknown"]).fails(68);
    let metadata = node
        .connect("imap")
        .command(&format!("a LOGIN {ADA} {phone}\r\nb GETMETADATA (DEPTH infinity) \"\" /private"), "b ");
    let listed = node.roost(&["password", "list", ADA, "--json"]).ok();
    assert!(listed.contains("printer"));
    for text in [metadata, listed, node.log()] {
        assert!(!text.contains(&phone) && !text.contains("sha256"), "{text}");
    }
    node.kill();
    node.start_again();
    assert_eq!(login(&node, ADA, &phone), "OK");
    for line in ["!", "{PLAIN}x::::::nologin", "{PLAIN}x::::::allow_nets=192.0.2.1"] {
        node.set_users(format!("{ADA}:{line}\n"));
        assert_eq!(login(&node, ADA, &phone), REFUSED, "{line}");
    }
}

#[test]
fn an_app_password_and_its_revocation_reach_the_other_site() {
    let sites = pair([("", ""); 2]);
    let password = add(&sites.a, &["phone"]);
    let is_listed = |node: &Node| node.roost(&["password", "list", ADA]).ok().contains("phone");
    eventually("it arrives", || is_listed(&sites.b).then_some(()));
    assert_eq!(login(&sites.b, ADA, &password), "OK");
    sites.b.roost(&["password", "revoke", ADA, "phone"]).ok();
    eventually("it is revoked", || (!is_listed(&sites.a)).then_some(()));
    assert_eq!(login(&sites.a, ADA, &password), REFUSED);
}

#[test]
fn every_node_of_a_site_accepts_an_app_password() {
    let (nodes, user) = (Nodes::start(1), user(0));
    let password = nodes.roost(1, &["password", "add", &user, "phone"]).ok();
    (1..=3).for_each(|id| drop(nodes.roost(id, &["auth", "test", &user, password.trim()]).ok()));
}
