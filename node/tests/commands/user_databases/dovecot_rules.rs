//! Fields and keys that make Roost treat users as Dovecot did.

use super::{REFUSED, deliver, login, use_keys};
use crate::fixtures::node::{ADA, GRACE, Node};
use crate::fixtures::old_server::Session;
use testkit::socket::Endpoint;

const USERS: &str = "driver = \"passwd-file\"\npath = \"users\"";

#[test]
fn a_proxys_fields_admit_only_the_users_of_this_host() {
    let mut node = Node::prepare();
    node.set_users(format!(
        "{ADA}:{{PLAIN}}secret::::::proxy_maybe=y host=192.0.2.9 allow_nets=local,note=app\n\
         {GRACE}:{{PLAIN}}hopper::::::proxy_maybe=y host=192.0.2.10\n"
    ));
    use_keys(&mut node, USERS);
    assert_eq!(login(&node, ADA, "secret"), REFUSED);

    node.restart_with("[auth]\n", "[auth]\nlocal_hosts = [\"192.0.2.9\"]\n");
    assert_eq!([login(&node, ADA, "secret"), login(&node, GRACE, "hopper")], ["OK", REFUSED]);
}

#[test]
fn a_database_is_asked_only_for_the_names_of_its_filter() {
    let mut node = Node::prepare();
    let filtered =
        "driver = \"static\"\npassword = \"common\"\nusername_filter = [\"*@Example.org\", \"!grace@*\"]";
    use_keys(&mut node, &format!("{filtered}\n[[auth.passdb]]\n{USERS}"));

    for (user, password, expected) in [
        (ADA, "common", "OK"),
        (GRACE, "common", REFUSED),
        (GRACE, "hopper", "OK"),
        ("ada@example.com", "common", REFUSED),
    ] {
        assert_eq!(login(&node, user, password), expected, "{user} {password}");
    }
}

#[test]
fn each_service_can_have_its_own_deny_file() {
    let mut node = Node::prepare();
    node.write("deny/users.imap", &format!("{GRACE}\n"));
    let deny =
        format!("driver = \"passwd-file\"\ndeny = true\npath_pattern = {:?}", node.path("deny/users.%s"));
    use_keys(&mut node, &format!("{deny}\n[[auth.passdb]]\n{USERS}"));

    assert_eq!(login(&node, ADA, "secret"), "OK");
    assert_ne!(login(&node, GRACE, "hopper"), "OK");
    assert!(pop3(&node, GRACE, "hopper", "STAT").contains("+OK 0 0"));
}

#[test]
fn a_master_can_be_kept_from_locked_users() {
    let mut node = Node::prepare();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::\n{GRACE}:{{PLAIN}}hopper::::::nologin\n"));
    node.write("masters", "admin@example.org:{PLAIN}key\n");
    use_keys(
        &mut node,
        &format!("driver = \"passwd-file\"\npath = \"masters\"\nmaster = true\n[[auth.passdb]]\n{USERS}"),
    );
    let admitted = |node: &Node| {
        [ADA, GRACE].map(|user| login(node, &format!("{user}*admin@example.org"), "key") == "OK")
    };
    assert_eq!(admitted(&node), [true, true]);

    node.restart_with("master = true", "master = true\ncheck_user = true");
    assert_eq!(admitted(&node), [true, false]);
}

fn pop3(node: &Node, user: &str, password: &str, commands: &str) -> String {
    let mut client = node.connect("pop3");
    client.send_line(&format!("USER {user}\r\nPASS {password}\r\n{commands}\r\nQUIT"));
    String::from_utf8(client.read_rest()).unwrap()
}

#[test]
fn pop3_can_mark_retrieved_mail_as_seen() {
    let mut node = Node::start();
    for subject in ["one", "two", "three", "four"] {
        node.save(ADA, "INBOX", &format!("Subject: {subject}\n\n"));
    }
    let seen = |node: &Node| node.roost(&["fetch", "-f", "flow", ADA, "uid", "seen"]).ok();
    pop3(&node, ADA, "secret", "RETR 1");
    assert_eq!(seen(&node), "");

    node.restart_with("[quirks]", "[quirks]\npop3_sets_seen = true");
    assert!(
        pop3(&node, ADA, "secret", "RETR 1\r\nRSET\r\nRETR 2\r\nTOP 3 0\r\nRETR 4\r\nDELE 4")
            .contains("deleted")
    );
    assert_eq!((seen(&node).as_str(), node.count_in("INBOX")), ("uid=2\n", 3));
}

#[test]
fn what_dovecot_had_turned_off_can_stay_off() {
    let sections = "[acl]\nallow_anyone = false\n[sieve]\nrun_personal = false\n\
         [lmtp]\ndetail_mailbox = true\ncreate_mailboxes = true\ncreate_detail_mailboxes = false";
    let node = Node::prepare().with_sections(sections).started();
    node.roost_with(&["sieve", "put", ADA, "rules", "--activate"], b"discard;").ok();
    assert_eq!(deliver(&node, "ada+Offers@example.org", "kept"), 250);
    assert_eq!(node.inbox_subjects(ADA), ["kept"]);
    node.roost_with(&["deliver", "-d", ADA, "-m", "Filed"], b"Subject: piped\n\n").ok();
    assert_eq!(node.count_in("Filed"), 1);

    let mut client = Session::login(&Endpoint::Unix(node.path("run/imap")));
    for identifier in ["anyone", "authenticated"] {
        assert!(client.try_request(&format!("SETACL INBOX {identifier} lr")).unwrap_err().contains("NOPERM"));
    }
    client.request(&format!("SETACL INBOX {GRACE} lr"));
    client.request("DELETEACL INBOX anyone");
}

#[test]
fn a_flush_empties_the_cache_of_a_database() {
    let mut node = Node::start();
    let sql = |node: &Node, statement: &str| {
        let sqlite = std::process::Command::new("sqlite3").arg(node.path("run/db")).arg(statement).status();
        assert!(sqlite.unwrap().success());
    };
    sql(
        &node,
        &format!("CREATE TABLE u (name, password); INSERT INTO u VALUES ('{ADA}', '{{PLAIN}}secret')"),
    );

    let database = format!(
        "driver = 'sql'\nurl = 'sqlite://{}'\npassword_query = \"SELECT password FROM u WHERE name = '%u'\"",
        node.path("run/db").display()
    );
    node.edit_config("[auth]\n", "[auth]\ncache = '1h'\n");
    node.restart_with("driver = \"passwd-file\"\npath = \"users\"", &database);

    let log_in = || node.roost(&["auth", "test", ADA, "secret"]);
    log_in().ok();
    sql(&node, "UPDATE u SET password = '{PLAIN}changed'");
    log_in().ok();
    assert!(!node.roost(&["doveadm", "auth", "cache", "flush"]).ok().starts_with("0 "));
    log_in().fails(77);
}
