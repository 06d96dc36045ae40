//! Which account a spelling, an alias or a returned name reaches, and where that account is stored.

use super::sql::sqlite;
use super::*;
use crate::fixtures::node::GRACE;
use crate::fixtures::old_server::has_tool;

#[track_caller]
fn assert_one_mailbox(node: &Node, names: &[&str]) {
    let subjects: Vec<_> = (0..names.len()).map(|number| format!("m{number}")).collect();
    for (name, subject) in names.iter().zip(&subjects) {
        assert_eq!(deliver(node, name, subject), 250, "{name}");
    }
    for name in names {
        assert_eq!(node.inbox_subjects(name), subjects, "{name}");
    }
}

/// Writes a Maildir with one message, as another server would have left it.
fn old_maildir(node: &Node, path: &str) {
    let script = format!("mkdir -p {path} && cd {path} && mkdir cur new tmp && echo Subject: old > new/1");
    let mut shell = std::process::Command::new("sh");
    testkit::process::as_mail_user(shell.args(["-c", &script]).current_dir(node.path("mail")));
    assert!(shell.status().unwrap().success());
}

#[test]
fn spellings_that_mariadb_equates_are_one_user() {
    let Some(server) = DatabaseProcess::mariadb() else { return };
    let mut node = Node::prepare();
    server.sql(&format!(
        "SET NAMES utf8mb4; CREATE TABLE people (email VARCHAR(80) CHARACTER SET utf8mb3, home TEXT);
         INSERT INTO people VALUES ('{ADA}', '{}'), ('{GRACE}', NULL), ('boss@example.org', NULL),
         ('jürgen@example.org', NULL), ('zoë@example.org', NULL), ('rené@example.org', NULL)",
        node.path("mail/people/1").display()
    ));
    node.write("denied", "boss@example.org\nzoë@example.org\n");
    node.edit_config("[log]", "[[auth.passdb]]\ndriver = 'passwd-file'\npath = 'denied'\ndeny = true\n[log]");
    let text = format!(
        "driver = mysql\nconnect = host=127.0.0.1 port={} dbname=mail user=roost password={DB_PASSWORD}\n\
         password_query = SELECT '{{PLAIN}}secret' AS password FROM people WHERE email = '%u'\n\
         user_query = SELECT home FROM people WHERE email = '%u'\n\
         iterate_query = SELECT email AS user FROM people WHERE email LIKE 'j%%'\n",
        server.port
    );
    use_database(&mut node, "sql", &text);

    assert_one_mailbox(&node, &["adá@example.org", ADA]);
    assert_one_mailbox(&node, &["grâce@example.org", GRACE, "grace@exämple.org"]);
    assert_one_mailbox(&node, &["jÜrgen@example.org", "jurgen@example.org", "jürgen@example.org"]);
    assert!(node.path("mail/example.org/jürgen/Maildir").exists());
    old_maildir(&node, "example.org/rené/Maildir");
    assert_eq!(node.inbox_subjects("rené@example.org"), ["old"]);
    assert_eq!(deliver(&node, "😀@example.org", "x"), 550);

    for name in ["ada", "adá", "jürgen"] {
        assert_eq!(login(&node, &format!("{name}@example.org"), "secret"), "OK", "{name}");
    }
    let refusal = login(&node, "boss@example.org", "secret");
    assert_ne!(refusal, "OK");
    for name in ["böss", "bosß", "zoe", "zöe"] {
        assert_eq!(login(&node, &format!("{name}@example.org"), "secret"), refusal, "{name}");
    }

    node.restart_with("[auth]\n", "[auth]\nusername_chars = 'abcdefghijklmnopqrstuvwxyz.@'\n");
    assert_eq!([ADA, "adá@example.org"].map(|name| login(&node, name, "secret")), ["OK", REFUSED]);
    assert_eq!(["ada+é@example.org", "adá@example.org"].map(|name| deliver(&node, name, "x")), [250, 550]);
}

#[test]
fn all_names_of_an_ldap_entry_reach_one_mailbox() {
    let person = |uid: &str| {
        format!(
            "dn: uid={uid},o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: {uid}\nuserPassword: {{PLAIN}}secret\n\
             mail: {uid}@example.org\nmail: {uid}-info@example.org\n\n"
        )
    };
    let people = ["ada", "bob", "eve", "joe"].map(person).concat();
    let Some(server) = DatabaseProcess::slapd(&people) else { return };
    let mut node = Node::prepare();
    let home = format!("sn=home={}/%$", node.path("mail/people").display());
    let keys = format!(
        "driver = 'ldap'\nurl = 'ldap://127.0.0.1:{}'\ndn = 'cn=roost,o=mail'\ndnpass = '{DB_PASSWORD}'\n\
         base = 'o=mail'\npass_filter = '(uid=%n)'\npass_attrs = 'userPassword=password'\n\
         user_filter = '(|(uid=%u)(mail=%u))'\nuser_attrs = '{home}'",
        server.port
    );
    use_keys(&mut node, &keys);

    assert_one_mailbox(&node, &["ada-info@example.org", ADA]);
    assert_eq!([ADA, "ｂob", "bob"].map(|name| login(&node, name, "secret")), ["OK"; 3]);
    assert_one_mailbox(&node, &["bob@example.org", "bob"]);
    assert_eq!(node.roost(&["account", "list", "bob", "--json"]).json()[0]["user"], "bob");

    // The filter does not find the name that the entry now returns.
    node.restart_with("(|(uid=%u)(mail=%u))'\nuser_attrs = '", "(mail=%u)'\nuser_attrs = 'uid=user,");
    assert_eq!(login(&node, "eve@example.org", "secret"), "OK");
    assert_one_mailbox(&node, &["eve-info@example.org", "eve@example.org"]);
    assert_eq!([ADA, "bob@example.org"].map(|name| node.inbox_count(name)), [2, 2]);
    assert_eq!(node.roost(&["account", "list", "--json"]).json().as_array().unwrap().len(), 3);

    node.restart_with(&home, "=nologin=y");
    assert_one_mailbox(&node, &["joe-info@example.org", "joe@example.org"]);
    assert_ne!(login(&node, "joe@example.org", "secret"), "OK");
}

#[test]
fn a_userdb_that_knows_every_name_gets_it_without_the_detail() {
    let mut node = Node::start();
    node.set_users("a+b@example.org:{PLAIN}x\n");
    assert_eq!(deliver(&node, "a+b@example.org", "x"), 250);
    node.set_users("c+d@example.org:{PLAIN}x\n");
    node.restart_adding("[[auth.userdb]]\ndriver = 'static'\nallow_all_users = true");

    let names = ["ada+shop@example.org", "a+b@example.org", "c+d@example.org"];
    assert_eq!(names.map(|name| deliver(&node, name, "y")), [250; 3]);
    assert_eq!([ADA, names[1], names[2]].map(|name| node.inbox_count(name)), [1, 2, 1]);
    assert!(!node.path("mail/example.org/ada+shop").exists());

    // The names that Roost makes up are never users.
    node.roost(&["account", "rename", ADA, "lovelace@example.org"]).ok();
    let ada = auth::UserName::parse(ADA, None).unwrap();
    let key = catalog::AccountRecord::new(ada.clone()).successor_key(&ada).unwrap();
    let successor = key.local();
    assert_eq!(
        [successor, "ada~kept-1"].map(|local| deliver(&node, &format!("{local}@example.org"), "z")),
        [550; 2]
    );
}

#[test]
fn paths_have_the_letter_case_of_the_returned_name() {
    if !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let mut node = Node::start();
    let home = format!("'{}/%d/%n'", node.path("mail").display());
    sqlite(&node, &format!(
        "CREATE TABLE people (user COLLATE NOCASE, home, mail); INSERT INTO people VALUES
         ('Ada@example.org', {home}, NULL), ('Grace@example.org', {home}, NULL), ('Bob@example.org', NULL, NULL),
         ('Eve@example.org', NULL, 'maildir:~/%n'), ('Adá@example.org', NULL, NULL)"
    ));
    assert_eq!(deliver(&node, GRACE, "old"), 250);
    for store in ["Ada/Maildir", "Bob/Maildir", "eve/Eve"] {
        old_maildir(&node, &format!("example.org/{store}"));
    }
    let query = "SELECT *, '{PLAIN}x' AS password FROM people WHERE user = '%u'";
    use_keys(&mut node, &format!("driver = 'sql'\nurl = 'sqlite:users.db'\npassword_query = {query:?}"));

    // This database tells accents apart, so she is another person, even with Ada's password.
    assert_one_mailbox(&node, &["adá@example.org"]);
    for name in [ADA, GRACE, "bob@example.org", "eve@example.org"] {
        assert_eq!(deliver(&node, name, "new"), 250);
        assert_eq!(node.inbox_subjects(name), ["old", "new"], "{name}");
    }
}

#[test]
fn each_store_below_a_shared_home_is_an_account() {
    let mut node = Node::start();
    let line = |user| format!("{user}:{{PLAIN}}x:65534:65534::@DIR@/mail/customer\n");
    node.write("users", &[ADA, GRACE].map(line).concat());
    old_maildir(&node, "customer/post/example.org/grace");
    let location = "maildir:%h/post/%d/%n";
    node.restart_with("[mail]\n", &format!("[mail]\nlocation = '{location}'\ncreate_at_location = true\n"));

    assert_one_mailbox(&node, &[ADA]);
    assert_eq!(deliver(&node, GRACE, "new"), 250);
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    node.restart_adding("");
    assert_eq!(node.inbox_subjects(GRACE), ["old", "new"]);
    assert_eq!(node.inbox_count(ADA), 0);

    let database = "{\n driver = passwd-file\n args = @DIR@/users\n}";
    let settings = format!(
        "protocols = imap\nssl = no\nmail_location = {location}\npassdb {database}\nuserdb {database}\n"
    );
    let import = |more: &str| {
        node.write("dovecot.conf", &format!("{settings}{more}"));
        run(&["config", "import", node.path("dovecot.conf").to_str().unwrap()], b"").ok()
    };
    let imported = import("");
    assert!(
        imported.contains("/mail/customer\"") && imported.contains("username_chars = \"abc"),
        "{imported}"
    );
    assert!(!import("auth_username_chars =\n").contains("username_chars = \"abc"));
}

#[test]
fn a_new_account_gets_the_store_that_its_mail_field_names() {
    let mut node = Node::start();
    assert_eq!(deliver(&node, GRACE, "old"), 250);
    let bob = "bob@example.org";
    let fields = [(ADA, "mdbox:~/store"), (GRACE, "mdbox:~/store"), (bob, "sdbox:@DIR@/mail/stores/%n")];
    node.write(
        "users",
        &fields.map(|(user, mail)| format!("{user}:{{PLAIN}}x::::::userdb_mail={mail}\n")).concat(),
    );
    assert_eq!([ADA, GRACE, bob].map(|user| deliver(&node, user, "new")), [250; 3]);

    node.restart_adding("");
    assert_eq!([ADA, GRACE, bob].map(|user| node.inbox_count(user)), [1, 2, 1]);
    assert!(!node.path("mail/example.org/grace/store").exists());
    node.roost(&["verify", "-A"]).ok();
    for (user, store) in [(ADA, "mail/example.org/ada/store"), (bob, "mail/stores/bob")] {
        assert!(node.path(store).join("storage").read_dir().unwrap().next().is_some());
        node.roost(&["account", "delete", user, "--yes"]).ok();
        assert!(!node.path(store).exists(), "{store}");
        assert_one_mailbox(&node, &[user]);
    }

    node.roost(&["convert", "-A", "--to", "maildir"]).ok();
    node.restart_adding("");
    assert_eq!([ADA, bob].map(|user| node.inbox_subjects(user)), [["m0"]; 2]);
}

const INFO: &str = "info@example.org";

/// A node whose only database has `rows` of an address, a returned name and a home.
fn node_with_rows(rows: &str, keys: &str) -> Option<Node> {
    let mut node = has_tool("/usr/bin/sqlite3").then(Node::prepare)?;
    let rows = rows.replace('~', node.path("mail").to_str().unwrap());
    sqlite(&node, &format!("CREATE TABLE people (address, user, home); INSERT INTO people VALUES {rows}"));

    let query = "SELECT user, home, '{PLAIN}x' AS password FROM people WHERE address = '%u'";
    use_keys(
        &mut node,
        &format!("driver = 'sql'\nurl = 'sqlite:users.db'\npassword_query = {query:?}\n{keys}"),
    );
    Some(node)
}

#[test]
fn shares_and_a_rename_reach_an_account_that_an_alias_opened_first() {
    let rows = format!("('{ADA}', NULL, '~/1'), ('{INFO}', NULL, '~/1'), ('{GRACE}', NULL, NULL)");
    let Some(mut node) = node_with_rows(&rows, "") else { return };
    assert_one_mailbox(&node, &[INFO, ADA]);

    node.roost(&["acl", "set", GRACE, "INBOX", "anyone", "lookup"]).ok();
    for (change, rights) in [(&["set", "read", "-lookup"][..], "read"), (&["delete"], "lookup")] {
        node.roost(&[&["acl", change[0], "--", GRACE, "INBOX", "user=ada"], &change[1..]].concat()).ok();
        assert_eq!(node.roost(&["acl", "rights", GRACE, "INBOX", INFO]).ok().trim(), rights);
    }

    node.restart_adding(&format!("[[retention]]\nusers = ['{ADA}']\nkeep = '7y'"));
    node.roost(&["account", "delete", INFO, "--yes"]).fails(77);

    node.roost(&["account", "rename", INFO, ADA]).ok();
    for name in [ADA, INFO] {
        assert_eq!(deliver(&node, name, "new"), 250);
        assert_eq!(node.roost(&["account", "list", name, "--json"]).json()[0]["user"], ADA);
    }
    assert_eq!(node.inbox_count(ADA), 4);
    node.roost(&["account", "delete", ADA, "--yes"]).fails(77);
}

#[test]
fn mail_for_a_dangling_alias_is_deferred() {
    let rows = format!("('{INFO}', '{ADA}', NULL), ('{GRACE}', 'u17', NULL)");
    let Some(mut node) = node_with_rows(&rows, "") else { return };
    node.restart_with("[auth]\n", "[auth]\ndefault_realm = 'example.org'\n");
    assert_eq!([INFO, GRACE].map(|name| deliver(&node, name, "x")), [451, 250]);
}

#[test]
fn the_letter_case_of_a_rewritten_name_does_not_move_the_home() {
    let Some(node) = node_with_rows("('ada', 'Ada', NULL)", "username_format = '%n'") else { return };
    old_maildir(&node, "example.org/ada/Maildir");
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
}

#[test]
fn a_failed_listing_covers_the_accounts_and_is_reported() {
    let keys = "iterate_query = 'SELECT user FROM absent'";
    let Some(node) = node_with_rows(&format!("('{ADA}', NULL, NULL)"), keys) else { return };
    assert_eq!(deliver(&node, ADA, "x"), 250);

    for command in [&["quota", "get", "-A"][..], &["account", "list"]] {
        let output = node.roost(command);
        assert!(output.stdout.contains(ADA), "{output:?}");
        assert!(output.fails(75).contains("cannot list"));
    }
}

#[test]
fn a_script_that_finds_every_name_does_not_equate_spellings() {
    let mut node = Node::prepare();
    let function = |name| format!("function {name}() return dovecot.auth.PASSDB_RESULT_OK, '' end\n");
    node.write("auth.lua", &["auth_passdb_lookup", "auth_password_verify"].map(function).concat());
    use_keys(&mut node, "driver = 'lua'\npath = 'auth.lua'");

    assert_one_mailbox(&node, &["jose@example.org"]);
    assert_one_mailbox(&node, &["josé@example.org"]);
}
