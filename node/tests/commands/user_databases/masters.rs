//! Master users, and a userdb that is separate from the passdb.

use base64::Engine as _;

use super::*;
use crate::fixtures::node::GRACE;

fn plain(node: &Node, user: &str, master: &str, password: &str) -> String {
    let response = base64::engine::general_purpose::STANDARD.encode(format!("{user}\0{master}\0{password}"));
    imap_result(node, &format!("AUTHENTICATE PLAIN {response}"))
}

fn add_file(node: &mut Node, table: &str, lines: &str) {
    write_file(&node.path(""), "second", lines);
    use_keys(
        node,
        &format!(
            "driver = \"passwd-file\"\npath = \"users\"\n{table}\ndriver = \"passwd-file\"\npath = \"second\""
        ),
    );
}

#[test]
fn only_a_master_user_logs_in_as_another_user() {
    let mut node = Node::start();
    assert_eq!(plain(&node, ADA, GRACE, "hopper"), REFUSED);
    add_file(
        &mut node,
        "[[auth.passdb]]\nmaster = true",
        "help@desk:{PLAIN}key\nfar:{PLAIN}key::::::allow_nets=192.0.2.1\n",
    );
    assert_eq!([ADA, "help@desk"].map(|user| deliver(&node, user, "one")), [250, 550]);
    let selected =
        node.connect("imap").command(&format!("a LOGIN \"{ADA}*help@desk\" key\r\nb SELECT INBOX"), "b ");
    assert!(selected.contains("* 1 EXISTS"), "{selected}");
    assert!(node.log().contains(&format!("master login user=\"{ADA}\" master=\"help@desk\"")));
    assert_eq!(plain(&node, GRACE, "help@desk", "key"), "OK");
    for (master, password) in [(GRACE, "hopper"), ("help@desk", "secret"), ("far", "key")] {
        assert_eq!(plain(&node, ADA, master, password), REFUSED, "{master}");
        assert_eq!(login(&node, &format!("{ADA}*{master}"), password), REFUSED, "{master}");
    }
    for user in ["help@desk", ADA, "nobody@example.org*help@desk", "*help@desk"] {
        assert_ne!(login(&node, user, "key"), "OK", "{user}");
    }
}

#[test]
fn a_separate_userdb_decides_homes_and_recipients() {
    let mut node = Node::prepare();
    let home = node.path("mail/other");
    add_file(
        &mut node,
        "[[auth.userdb]]",
        &format!("{ADA}:::::{}\nrobot@example.org:{{PLAIN}}x\n", home.display()),
    );
    assert_eq!(login(&node, ADA, "secret"), "OK");
    assert!(home.join(".roost").exists());
    assert_eq!(["robot@example.org", GRACE].map(|user| deliver(&node, user, "one")), [250, 550]);
    assert_eq!(login(&node, "robot@example.org", "x"), REFUSED);
    assert_ne!(login(&node, GRACE, "hopper"), "OK");
    for restriction in ["nologin", "proxy=y", "allow_nets=192.0.2.1"] {
        write_file(&node.path(""), "second", &format!("{GRACE}:::::::{restriction}\n"));
        assert_eq!((login(&node, GRACE, "hopper").as_str(), deliver(&node, GRACE, "one")), (REFUSED, 250));
    }
}
