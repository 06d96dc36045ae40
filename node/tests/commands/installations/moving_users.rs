//! Users move one at a time behind Dovecot's proxy, go back, and move again.

use std::path::Path;

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::{Dovecot, Session};
use crate::fixtures::pair::addresses;
use crate::migration::dsync::{DATE, letter};

const SETTINGS: &str = "namespace inbox {\n  separator = /\n  prefix =\n}\nmail_location = mdbox:~/mdbox\n";

/// Makes Dovecot forward Ada to `port`, or serve her itself.
fn route_ada(old: &Dovecot, port: Option<u16>, is_arrived: impl Fn(&str) -> bool) {
    let fields = port.map(|port| format!("proxy=y host=127.0.0.1 port={port}")).unwrap_or_default();
    let users = format!("{ADA}:{{PLAIN}}secret::::::{fields}\n{GRACE}:{{PLAIN}}secret::::::\n");
    std::fs::write(old.path("users"), users).unwrap();

    eventually("Dovecot has read the file", || {
        let mut client = Session::try_login(&old.imap(), ADA, "secret").ok()?;
        is_arrived(&client.request("ID NIL")).then_some(())
    });
}

fn move_ada(old: &Dovecot, node: &Node, port: u16, store: &Path) {
    node.roost(&["adopt", store.to_str().unwrap(), "--user", ADA]).ok();
    route_ada(old, Some(port), |id| !id.contains("Dovecot"));
}

fn append(address: &Endpoint, user: &str, number: u32) {
    Session::login_as(address, user).append("INBOX", "", DATE, &letter(number));
}

#[test]
fn a_user_moves_behind_dovecots_proxy_goes_back_and_moves_again() {
    let Some(old) = Dovecot::start_with(SETTINGS) else { return };
    let front = old.imap();
    append(&front, ADA, 1);
    append(&front, GRACE, 1);

    let [imap] = addresses();
    testkit::site::attach_volumes(&old.path("mail"));
    let node = Node::prepare();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::{}::\n", old.path("mail/ada").display()));
    node.edit_config("unix:run/imap", &imap.to_string());
    let node = node.with_mail("adopt = \"manual\"").started();

    let store = old.path("mail/ada/mdbox");
    move_ada(&old, &node, imap.port(), &store);
    append(&front, ADA, 2);
    append(&front, GRACE, 2);
    assert_eq!(node.inbox_subjects(ADA), ["letter 1", "letter 2"]);
    assert!(!old.path("mail/grace/.roost").exists());

    // She goes back to the store that Roost has read in place.
    route_ada(&old, None, |id| id.contains("Dovecot"));
    append(&front, ADA, 3);
    assert!(node.roost(&["verify", ADA]).stdout.contains("roost adopt"));
    move_ada(&old, &node, imap.port(), &store);
    assert_eq!(node.inbox_subjects(ADA), ["letter 1", "letter 2", "letter 3"]);

    // A repeated command brings nothing back.
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", "1,3"]).ok();
    move_ada(&old, &node, imap.port(), &store);
    node.roost(&["verify", ADA]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["letter 2"]);

    // She goes back to an export.
    let export = old.path("mail/export");
    node.roost(&["release", ADA, "--to", "mdbox", export.to_str().unwrap()]).ok();
    let location = format!("mail_location=mdbox:{}", export.display());
    std::fs::write(old.path("letter"), letter(4)).unwrap();
    old.doveadm(&["-o", &location, "save", "-u", ADA, old.path("letter").to_str().unwrap()]);
    move_ada(&old, &node, imap.port(), &export);
    assert_eq!(node.inbox_subjects(ADA), ["letter 2", "letter 4"]);
}
