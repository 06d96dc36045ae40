//! Passdbs that say little without the password, and passwords that change while they are cached.

use std::process::Command;

use super::*;
use crate::fixtures::node::GRACE;
use crate::fixtures::old_server::has_tool;

const LIN: &str = "lin@example.org";
const FILE: &str = "driver = \"passwd-file\"\npath = \"users\"";
const STATIC: &str = "[[auth.userdb]]\ndriver = \"static\"";
const UNCHECKED: &str = "unchecked_app_passwords = true\n";
const SQL_THAT_VERIFIES: &str = r#"driver = "sql"
    url = "sqlite:staff.db"
    password_query = "SELECT 'y' AS nopassword FROM staff WHERE name = '%u' AND word = '%w'"
    user_query = "SELECT name AS user FROM staff WHERE name = '%u'""#;

fn add(node: &Node, user: &str, label: &str) -> CliOutput {
    node.roost(&["password", "add", user, label])
}

fn sqlite(node: &Node, statement: &str) {
    CliOutput::from(Command::new("sqlite3").arg(node.path("staff.db")).arg(statement).output().unwrap()).ok();
}

fn node_with_staff() -> Option<Node> {
    let node = has_tool("/usr/bin/sqlite3").then(Node::prepare)?;
    sqlite(&node, &format!("CREATE TABLE staff AS SELECT '{LIN}' AS name, 'first' AS word"));
    Some(node)
}

/// A directory with Lin, and with Ada, whom the password policy has locked.
fn directory() -> Option<DatabaseProcess> {
    let person = |uid: &str| {
        format!(
            "dn: uid={uid},o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nmail: {uid}@example.org\nuserPassword: first\n"
        )
    };
    let mut server = DatabaseProcess::slapd(&person("lin"))?;
    server.stop();

    let config = std::fs::read_to_string(server.path("slapd.conf")).unwrap();
    let config = config.replace("back_mdb\n", "back_mdb\nmoduleload ppolicy\n");
    std::fs::write(server.path("slapd.conf"), config + "overlay ppolicy\nppolicy_default cn=policy,o=mail\n")
        .unwrap();

    let policy = "dn: cn=policy,o=mail\nobjectClass: device\nobjectClass: pwdPolicy\npwdAttribute: 2.5.4.35\npwdLockout: TRUE\n";
    let entries = format!("{policy}\n{}pwdAccountLockedTime: 000001010000Z\n", person("ada"));
    std::fs::write(server.path("locked.ldif"), entries).unwrap();
    let mut slapadd = Command::new("/usr/sbin/slapadd");
    slapadd.args(["-f", "slapd.conf", "-l", "locked.ldif"]).current_dir(server.path(""));
    CliOutput::from(slapadd.output().unwrap()).ok();

    server.start();
    Some(server)
}

fn ldap_keys(server: &DatabaseProcess) -> String {
    format!(
        "driver = \"ldap\"\nurl = \"ldap://127.0.0.1:{}\"\ndn = \"cn=roost,o=mail\"\ndnpass = {DB_PASSWORD:?}\n\
         base = \"o=mail\"\nauth_bind = true\npass_filter = \"(mail=%u)\"",
        server.port
    )
}

#[test]
fn a_lock_in_the_directory_stops_app_passwords() {
    let Some(server) = directory() else { return };
    let mut node = Node::start();
    let adas = add(&node, ADA, "tablet").ok();
    use_keys(&mut node, &format!("{}\npass_attrs = \"mail=user\"", ldap_keys(&server)));
    assert_eq!([LIN, ADA].map(|user| login(&node, user, "first")), ["OK", REFUSED]);
    assert_eq!(login(&node, ADA, adas.trim()), REFUSED);
    assert!(node.log().contains("unchecked_app_passwords"));
    assert!(add(&node, LIN, "tablet").fails(78).contains("unchecked_app_passwords"));

    let manual = include_str!("../../../../docs/features/logins.md");
    let attributes = manual.lines().find(|line| line.starts_with("pass_attrs")).unwrap();
    node.restart_with("pass_attrs = \"mail=user\"", &format!("{UNCHECKED}{attributes}"));
    assert_eq!(login(&node, LIN, add(&node, LIN, "tablet").ok().trim()), "OK");
    assert_eq!(login(&node, ADA, adas.trim()), REFUSED);
    assert_eq!(deliver(&node, ADA, "locked"), 250);
}

#[test]
fn a_script_that_disables_a_user_stops_app_passwords() {
    let mut node = Node::start();
    let password = add(&node, GRACE, "tablet").ok();
    let script = |function: &str, result: &str| {
        format!("function {function}() return dovecot.auth.PASSDB_RESULT_{result}, 'password=x' end\n")
    };
    let admitting = script("auth_passdb_lookup", "OK");
    let vetoing = script("auth_password_verify", "USER_DISABLED");
    node.write("auth.lua", &admitting);
    use_keys(
        &mut node,
        &format!("driver = \"lua\"\npath = \"auth.lua\"\n[[auth.passdb]]\n{FILE}\n[[auth.userdb]]\n{FILE}"),
    );
    assert_eq!(login(&node, GRACE, password.trim()), "OK");

    for (text, code) in [
        (script("auth_passdb_lookup", "USER_DISABLED"), 77),
        (script("auth_passdb_lookup", "PASS_EXPIRED"), 78),
        (admitting + &vetoing, 78),
        (vetoing, 78),
    ] {
        node.stop();
        node.write("auth.lua", &text);
        node.start_again();
        assert_eq!(login(&node, GRACE, password.trim()), REFUSED, "{text}");
        add(&node, GRACE, "laptop").fails(code);
    }
}

#[test]
fn a_query_with_the_password_allows_app_passwords_only_by_a_setting() {
    let Some(mut node) = node_with_staff() else { return };
    use_keys(&mut node, &format!("{SQL_THAT_VERIFIES}\n[[auth.passdb]]\n{FILE}"));
    assert_eq!(login(&node, ADA, add(&node, ADA, "tablet").ok().trim()), "OK");
    add(&node, LIN, "tablet").fails(78);

    node.restart_with("user_query", &format!("{UNCHECKED}user_query"));
    let password = add(&node, LIN, "tablet").ok();
    assert_eq!(login(&node, LIN, password.trim()), "OK");

    node.restart_with(UNCHECKED, "");
    assert_eq!(login(&node, LIN, password.trim()), REFUSED);
}

#[test]
fn an_app_password_is_printed_only_if_it_works() {
    let mut node = Node::prepare();
    node.write(
        "first",
        &format!("{ADA}:!\n{LIN}:\nfar@example.org:{{PLAIN}}x::::::allow_nets=192.0.2.0/24\n"),
    );
    use_keys(
        &mut node,
        &format!(
            "driver = \"passwd-file\"\npath = \"first\"\ncontinue_on_failure = true\n[[auth.passdb]]\n{FILE}"
        ),
    );

    assert_eq!(login(&node, ADA, add(&node, ADA, "tablet").ok().trim()), "OK");
    add(&node, LIN, "tablet").fails(77);
    add(&node, "far@example.org", "tablet").ok();
}

#[test]
fn a_static_userdb_finds_recipients_with_the_filter_of_a_passdb_that_binds() {
    let Some(mut server) = directory() else { return };
    let mut node = Node::prepare();
    let ldap = ldap_keys(&server);
    use_keys(
        &mut node,
        &format!("{FILE}\n[[auth.passdb]]\n{ldap}\nauth_bind_userdn = \"uid=%n,o=mail\"\n{STATIC}"),
    );

    assert_eq!([LIN, GRACE, "x@example.org"].map(|user| deliver(&node, user, "one")), [250, 250, 550]);
    assert_eq!(["first", "wrong", ""].map(|password| login(&node, LIN, password)), ["OK", REFUSED, REFUSED]);
    assert_eq!(node.inbox_subjects(LIN), ["one"]);

    server.stop();
    assert_eq!([LIN, GRACE].map(|user| deliver(&node, user, "two")), [451, 250]);
}

#[test]
fn a_static_userdb_defers_the_recipients_that_a_passdb_cannot_be_asked_about() {
    let Some(mut node) = node_with_staff() else { return };
    use_keys(&mut node, &format!("{SQL_THAT_VERIFIES}\n[[auth.passdb]]\n{FILE}\n{STATIC}"));
    assert_eq!([LIN, GRACE, "ada+list@example.org"].map(|user| deliver(&node, user, "one")), [451, 250, 250]);
    assert_eq!(["first", "wrong"].map(|password| login(&node, LIN, password)), ["OK", REFUSED]);

    node.write("later", "kim@example.org:::::@DIR@/mail/elsewhere\n");
    node.restart_adding("[[auth.userdb]]\ndriver = \"passwd-file\"\npath = \"later\"");
    assert_eq!(deliver(&node, "kim@example.org", "two"), 250);
    assert_eq!(node.inbox_subjects("kim@example.org"), ["two"]);
    assert!(node.path("mail/elsewhere").exists());
}

#[test]
fn a_new_password_works_at_once_and_ends_the_cached_one_for_all_services() {
    let Some(mut node) = node_with_staff() else { return };
    node.edit_config("[auth]\n", "[auth]\ncache = \"1h\"\n");
    let query = "SELECT '{PLAIN}' || word AS password FROM staff WHERE name = '%u' AND '%s' <> ''";
    use_keys(&mut node, &format!("driver = \"sql\"\nurl = \"sqlite:staff.db\"\npassword_query = {query:?}"));
    let pop3 = |reply| node.connect("pop3").command(&format!("USER {LIN}\r\nPASS first\r\nQUIT"), reply);
    assert_eq!(login(&node, LIN, "first"), "OK");
    pop3("+OK Maildrop");

    sqlite(&node, "UPDATE staff SET word = 'second'");
    assert_eq!(["second", "first"].map(|password| login(&node, LIN, password)), ["OK", REFUSED]);
    pop3("-ERR [AUTH]");
}
