//! Programs that run at each login.

use testkit::client::jmap::Jmap;

use super::*;
use crate::fixtures::node::{GRACE, TIMEOUT};
use crate::fixtures::nodes::{Nodes, user};

#[test]
fn a_program_can_refuse_every_protocol_and_cannot_hold_up_other_users() {
    let jmap = testkit::reserve_port();
    let node = Node::prepare().with_listen(&format!("jmap = [\"{jmap}\"]"));
    let entry = format!("[[auth.post_login]]\ncommand = [{:?}]\n", node.path("bin/after"));
    let mut node = node.with_edit("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n").with_sections(&entry);
    let script = |node: &Node, for_ada: &str| {
        node.write(
            "bin/after",
            &format!("#!/bin/sh\nif test $USER = {ADA}; then {for_ada}; fi\nexec \"$@\"\n"),
        );
    };
    script(&node, "exit 0");
    node.start_again();

    assert_eq!([login(&node, ADA, "secret"), login(&node, GRACE, "hopper")], [REFUSED, "OK"]);
    node.connect("pop3").request(&format!("USER {ADA}\r\nPASS secret"), "-ERR [AUTH]");
    node.connect("managesieve")
        .request("AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"", "\r\nNO ");
    assert!(Jmap::login(jmap, ADA, "secret", TIMEOUT).is_err());
    assert_eq!(deliver(&node, ADA, "no login"), 250);

    script(&node, "export HOME=/elsewhere");
    assert_eq!(login(&node, ADA, "secret"), REFUSED);
    assert!(node.log().contains("has changed HOME"));

    script(&node, "touch @DIR@/run/waits; sleep 600");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| login(&node, ADA, "secret"));
        eventually("the program runs", || node.path("run/waits").exists().then_some(()));
        assert_eq!(login(&node, GRACE, "hopper"), "OK");
        assert_eq!(waiting.join().unwrap(), "[UNAVAILABLE]");
    });
}

#[test]
fn a_programs_quota_applies_through_every_node_and_after_a_handover() {
    let mut nodes = Nodes::prepare(3, 3, 1);
    let script = "export QUOTA_RULE=*:storage=3M USERDB_KEYS=quota_rule; exec \"$@\"";
    for id in 1..=3 {
        let entry =
            format!("[[auth.post_login]]\ncommand = [\"/bin/sh\", \"-c\", '{script}', \"sh\"]\n[limits]");
        nodes.edit(id, "[limits]", &entry);
    }
    nodes.start_all();

    let user = user(0);
    let owner = nodes.owner(1, &user);
    let mut client = nodes.connect(owner % 3 + 1, "imap").unwrap();
    client.command(&format!("a LOGIN {user} secret"), "a OK");
    assert!(client.command("b GETQUOTAROOT INBOX", "b OK").contains(" 3072)"));

    nodes.move_account(&user, (owner + 1) % 3 + 1);
    assert!(client.command("c GETQUOTAROOT INBOX", "c OK").contains(" 3072)"));
}
