//! Who gets at mail and secrets under the built-in defaults.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, ROOST};
use crate::fixtures::old_server::Session;

const STRANGER: &str = "eve@example.com";
const SHARED: &str = "shared/ada@example.org/Invoices";

fn login(node: &Node, user: &str) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), user)
}

fn check_config(node: &Node) -> CliOutput {
    node.roost(&["config", "check", node.path("roost.toml").to_str().unwrap()])
}

fn with_two_domains(sections: &str) -> Node {
    let node = Node::prepare().with_sections(sections);
    node.set_users([ADA, GRACE, STRANGER].map(|user| format!("{user}:{{PLAIN}}secret\n")).concat());
    node.started()
}

/// Whether Grace and the stranger list Ada's mailbox. Each can read it exactly then.
fn seen_by(node: &Node) -> [bool; 2] {
    [GRACE, STRANGER].map(|user| {
        let mut client = login(node, user);
        let is_listed = client.request("LIST \"\" *").contains(SHARED);
        assert_eq!(client.try_request(&format!("EXAMINE {SHARED}")).is_ok(), is_listed, "{user}");
        is_listed
    })
}

#[test]
fn a_users_grant_to_everybody_ends_at_her_domain() {
    let node = with_two_domains("");
    let mut ada = login(&node, ADA);
    ada.request("CREATE Invoices");

    for everybody in ["anyone", "authenticated"] {
        ada.request(&format!("SETACL Invoices {everybody} lr"));
        assert_eq!(seen_by(&node), [true, false]);
        assert!(ada.request("GETACL Invoices").contains(" anyone lr"));

        ada.request(&format!("DELETEACL Invoices {everybody}"));
        assert_eq!(seen_by(&node), [false, false]);
    }

    // The operator's entry covers all domains, and the user can narrow it but not widen it.
    node.roost(&["acl", "set", ADA, "Invoices", "anyone", "lookup", "read"]).ok();
    ada.request("SETACL Invoices anyone lrw");
    assert_eq!(seen_by(&node), [true, true]);
    let rights = |user| node.roost(&["acl", "rights", ADA, "Invoices", user]).ok().contains("write");
    assert_eq!([GRACE, STRANGER].map(rights), [true, false]);

    ada.request("DELETEACL Invoices anyone");
    assert_eq!(seen_by(&node), [false, false]);
}

#[test]
fn allow_anyone_opens_a_grant_to_all_domains() {
    let node = with_two_domains("[acl]\nallow_anyone = true\n");
    let mut ada = login(&node, ADA);
    ada.request("CREATE Invoices");
    ada.request("SETACL Invoices anyone lr");
    assert_eq!(seen_by(&node), [true, true]);
}

#[test]
fn a_session_cannot_log_in_again() {
    let node = Node::start();
    let mut ada = login(&node, ADA);
    assert!(!ada.request("CAPABILITY").contains("UNAUTHENTICATE"));
    assert!(ada.try_request("UNAUTHENTICATE").is_err());
}

#[test]
fn a_configuration_that_exposes_secrets_is_refused_unless_it_says_so() {
    let ldap = "[[auth.passdb]]\ndriver = 'ldap'\nurl = 'ldap://ldap.invalid'\nbase = 'o=x'\n";
    for (sections, cause, consent) in [
        (
            "[[auth.passdb]]\ndriver = 'oauth2'\nurl = 'https://id.invalid/x'\n",
            "audience",
            "audience = ['*']",
        ),
        (&format!("{ldap}auth_bind = true\n"), "plain text", "tls = false"),
        (&format!("{ldap}dn = 'cn=roost'\ndnpass = 'secret'\n"), "plain text", "tls = true"),
    ] {
        let node = Node::prepare().with_sections(sections);
        let refusal = check_config(&node).fails(78);
        assert!(refusal.contains(cause), "{refusal}");

        node.add_sections(consent);
        check_config(&node).ok();
    }

    let token = "[[api.tokens]]\nname = 'panel'\ntoken = 'long-enough'\nscope = 'read'\n";
    let node = Node::prepare().with_listen("admin_http = '192.0.2.1:1080'").with_sections(token);
    let file = node.path("roost.toml");
    let check = || node.roost(&["config", "check", "--syntax-only", file.to_str().unwrap()]);
    assert!(check().fails(78).contains("plain text"));
    node.add_sections("[api]\ntls = true");
    check().ok();
}

#[test]
fn a_post_login_program_refuses_the_clients_of_an_mta_too() {
    let node = Node::prepare().with_listen("sasl = ['unix:run/sasl']");
    node.write("bin/after", &format!("#!/bin/sh\ntest $USER = {ADA} || exec \"$@\"\n"));
    let entry =
        format!("[[auth.post_login]]\ncommand = [{:?}]\nservices = ['submission']\n", node.path("bin/after"));
    let node = node.with_sections(&entry).started();

    let mut mta = node.connect("sasl");
    mta.read_until("DONE\n");
    let auth = |id, response| format!("AUTH\t{id}\tPLAIN\tservice=smtp\tsecured\tresp={response}");
    mta.request(&format!("VERSION\t1\t2\r\n{}", auth(1, "AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=")), "FAIL\t1");
    mta.request(&auth(2, "AGdyYWNlQGV4YW1wbGUub3JnAGhvcHBlcg=="), "OK\t2");
}

#[test]
fn an_imported_configuration_is_no_more_readable_than_its_source() {
    let node = Node::prepare();
    node.write("dovecot.conf", "mail_location = maildir:/var/vmail/%d/%n\n");

    for (source, expected) in [(0o644, 0o644), (0o600, 0o600), (0o640, 0o600)] {
        let output = std::fs::File::create(node.path("imported.toml")).unwrap();
        output.set_permissions(std::fs::Permissions::from_mode(0o644)).unwrap();
        std::fs::set_permissions(node.path("dovecot.conf"), std::fs::Permissions::from_mode(source)).unwrap();

        let mut import = Command::new(ROOST);
        import.args(["config", "import"]).arg(node.path("dovecot.conf")).stdout(output).output().unwrap();
        assert!(node.read("imported.toml").contains("[mail]"));
        assert_eq!(node.path("imported.toml").metadata().unwrap().permissions().mode() & 0o777, expected);
    }
}
