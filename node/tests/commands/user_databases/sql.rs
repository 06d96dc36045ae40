//! Users in PostgreSQL, MariaDB and SQLite, with queries in the shapes that hosting panels use.

use std::process::Command;

use super::*;
use crate::fixtures::node::GRACE;
use crate::fixtures::old_server::has_tool;

const SCHEMA: &str = "CREATE TABLE mailbox (email VARCHAR(80), login VARCHAR(20), hash VARCHAR(200), nets TEXT,
    quota BIGINT DEFAULT 0, enableimapsecured INT DEFAULT 1, enablepop3secured INT DEFAULT 1, enableimaptls INT DEFAULT 1, receives INT DEFAULT 1);
    INSERT INTO mailbox (email, login, hash) VALUES ('ada@example.org', 'web1', '{PLAIN}secret'),
    ('grace@example.org', 'web2', '5f4dcc3b5aa765d61d8327deb882cf99'), ('o''neil@example.org', 'web3', '{PLAIN}x')";

fn queries(node: &Node) -> String {
    format!(
        "password_query = SELECT email AS \"user\", hash AS password, nets AS allow_nets FROM mailbox \\\n  \
         WHERE (email = '%u' OR login = '%u') AND enable%Ls%Lc = 1;\n\
         user_query = SELECT '{}/%d/%1n/%n' AS home, 5000 AS uid, CONCAT('*:bytes=', quota) AS quota_rule \\\n  \
         FROM mailbox WHERE email = '%u' AND (receives = 1 OR '%s' <> 'lmtp')\n\
         iterate_query = SELECT email AS username FROM mailbox\n",
        node.path("mail").display()
    )
}

pub(crate) fn sqlite(node: &Node, statements: &str) {
    let mut command = Command::new("sqlite3");
    command.args(["-cmd", ".timeout 60000"]).arg(node.path("users.db")).arg(statements);
    CliOutput::from(command.output().unwrap()).ok();
}

fn serves_the_panels_users(node: &Node, sql: impl Fn(&str)) {
    config_command(node, "check").ok();
    for (user, password) in
        [("Ada@Example.org", "secret"), ("web1", "secret"), (GRACE, "password"), ("o'neil@example.org", "x")]
    {
        assert_eq!(login(node, user, password), "OK", "{user}");
    }
    for user in [GRACE, "nobody@example.org", "x'or'1'='1", "x')or(login='web1')--", "%", "😀@example.org"]
    {
        assert_eq!(login(node, user, "secret"), REFUSED, "{user}");
    }
    assert_eq!(
        [ADA, "ada+x@example.org", "nobody@example.org"].map(|user| deliver(node, user, user)),
        [250, 250, 550]
    );
    assert!(node.roost(&["auth", "test", "web1", "secret"]).ok().contains("mail/example.org/a/ada"));
    assert_eq!(node.roost(&["account", "list", "--json"]).json().as_array().unwrap().len(), 3);

    let set = |change: &str| sql(&format!("UPDATE mailbox SET {change} WHERE login = 'web2'"));
    set("enableimapsecured = 0");
    assert_eq!((login(node, GRACE, "password").as_str(), deliver(node, GRACE, "one")), (REFUSED, 250));
    let mut pop3 = node.connect("pop3");
    assert!(!pop3.request(&format!("USER {GRACE}\r\nPASS password"), "1 messages").contains("-ERR"));
    set("enableimapsecured = 1, nets = '192.0.2.0/24', quota = 10");
    assert_eq!((login(node, GRACE, "password").as_str(), deliver(node, GRACE, "two")), (REFUSED, 552));
    set("nets = NULL, receives = 0");
    assert_eq!((login(node, GRACE, "password").as_str(), deliver(node, GRACE, "three")), ("OK", 550));

    let readiness = || node.roost(&["check", "--ready"]).code;
    sql("ALTER TABLE mailbox RENAME TO elsewhere");
    assert_eq!(readiness(), 1, "the server answers, but each lookup fails");
    sql("ALTER TABLE elsewhere RENAME TO mailbox");
    assert_eq!(readiness(), 0);
}

/// Lets the database compare a password that is full of quotes and backslashes.
fn compares_passwords(node: &mut Node) {
    let query = "SELECT 'Y' AS nopassword FROM mailbox WHERE email = '%u' AND MD5('%w') = 'a7b3197aa4dee236a4f57040a0907d83'";
    node.restart_with("dovecot_file", &format!("password_query = {query:?}\ndovecot_file"));
    assert_eq!(login(node, ADA, r#"a\'"b\"#), "OK");
    for password in ["') = '' OR 1=1 -- ", r"\') = '' OR 1=1 -- ", r"\"] {
        assert_eq!(login(node, ADA, password), REFUSED, "{password}");
    }
    node.restart_with("MD5('%w')", "nonsense '%w'");
    assert_eq!(login(node, ADA, "hunter2"), "[UNAVAILABLE]");
    assert!(!node.log().contains("hunter2"));
}

fn serves_from(mut server: DatabaseProcess, driver: &str, connect: &str) {
    server.sql(SCHEMA);
    let mut node = Node::prepare();
    let (port, ca, queries) = (server.port, server.path("ca.pem"), queries(&node));
    let connect = format!("host=127.0.0.1 port={port} user=roost password={DB_PASSWORD} {connect}={ca}");
    use_database(&mut node, "sql", &format!("driver = {driver}\nconnect = \"{connect}\"\n{queries}"));
    serves_the_panels_users(&node, |statements| drop(server.sql(statements)));
    survives_an_outage(&node, &mut server);
    compares_passwords(&mut node);
    refuses_an_untrusted_server(&mut node, &server);
}

#[test]
fn users_come_from_postgresql() {
    let Some(server) = DatabaseProcess::postgres() else { return };
    serves_from(server, "pgsql", "dbname=postgres sslmode=verify-full sslrootcert");
}

#[test]
fn users_come_from_mariadb() {
    let Some(server) = DatabaseProcess::mariadb() else { return };
    serves_from(server, "mysql", "dbname=mail ssl_ca");
}

#[test]
fn users_come_from_sqlite() {
    if !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let mut node = Node::prepare();
    sqlite(&node, SCHEMA);
    let text = format!(
        "driver = sqlite\nconnect = {}\n{}",
        node.path("users.db").display(),
        queries(&node).replace('\'', "\"")
    );
    use_database(&mut node, "sql", &text);
    serves_the_panels_users(&node, |statements| sqlite(&node, statements));
    // In double quotes, SQLite would read this name as the column.
    assert_eq!(login(&node, "email", "secret"), REFUSED);
    sqlite(&node, "DROP TABLE mailbox");
    assert_eq!(deliver(&node, ADA, "no-table"), 451);
}

const PASSWORD_QUERY: &str =
    "password_query = \"SELECT hash AS password FROM mailbox WHERE email = '%{user}'\"";

#[test]
fn a_silent_server_is_skipped_and_sockets_work() {
    let Some((postgres, mariadb)) = DatabaseProcess::postgres().zip(DatabaseProcess::mariadb()) else {
        return;
    };
    postgres.sql(SCHEMA);
    mariadb.sql(SCHEMA);
    let (silent, mut node) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), Node::prepare());
    write_file(
        &node.path(""),
        "url",
        &format!("postgres:///postgres?user=roost&host={}&port={}\n", postgres.path(""), postgres.port),
    );
    let urls =
        format!("url = [\"postgres://roost:hunter2@{}/x\", \"file:url\"]", silent.local_addr().unwrap());
    use_keys(&mut node, &format!("driver = \"sql\"\n{urls}\n{PASSWORD_QUERY}"));
    assert_eq!((login(&node, ADA, "secret").as_str(), deliver(&node, ADA, "one")), ("OK", 250));
    assert!(node.log().contains("no answer within"));
    assert!(!(node.log() + &config_command(&node, "show").ok()).contains("hunter2"));
    let connect = format!("host={} dbname=mail user=roost password={DB_PASSWORD}", mariadb.path("socket"));
    write_file(&node.path(""), "db.conf.ext", &format!("driver = mysql\nconnect = {connect}\n"));
    node.restart_with(&urls, "dovecot_file = \"db.conf.ext\"");
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
}

fn use_sqlite(node: &mut Node) {
    sqlite(node, SCHEMA);
    use_keys(node, &format!("driver = \"sql\"\nurl = \"sqlite:users.db\"\n{PASSWORD_QUERY}"));
}

#[test]
fn replication_finds_the_accounts_of_a_database_that_cannot_list_users() {
    if !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let mut sites = crate::fixtures::pair::prepared_pair([("", ""), ("", "")]);
    use_sqlite(&mut sites.a);
    use_sqlite(&mut sites.b);
    sites.b.stop();
    sites.a.give_up_refill();
    assert_eq!(deliver(&sites.a, GRACE, "one"), 250);
    sites.a.kill();
    sites.a.start_again();
    sites.b.start_again();
    // Naming the user at either site would open the account, and so start its replication.
    eventually("site b has the message", || {
        sites.b.roost(&["fetch", "-A", "hdr.subject", "all"]).stdout.contains("subject: one").then_some(())
    });
}

#[test]
fn the_cache_keeps_found_users_until_it_expires() {
    if !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let mut node = Node::prepare();
    node.edit_config("[auth]\n", "[auth]\ncache = \"1h\"\n");
    use_sqlite(&mut node);
    assert_eq!((login(&node, ADA, "secret").as_str(), deliver(&node, "new@example.org", "one")), ("OK", 550));
    sqlite(&node, "UPDATE mailbox SET email = 'new@example.org' WHERE login = 'web1'");
    assert_eq!((login(&node, ADA, "secret").as_str(), deliver(&node, "new@example.org", "one")), ("OK", 250));
    assert_eq!(login(&node, ADA, "wrong"), REFUSED);
    node.restart_with("\"1h\"", "\"1s\"");
    assert_eq!(login(&node, "new@example.org", "secret"), "OK");
    sqlite(&node, "DELETE FROM mailbox");
    eventually("the entry expires", || (login(&node, "new@example.org", "secret") == REFUSED).then_some(()));
}

#[test]
fn config_check_names_unusable_settings() {
    let node = Node::start();
    node.edit_config(
        "driver = \"passwd-file\"\npath = \"users\"",
        "driver = \"sql\"\ndovecot_file = \"db.conf.ext\"",
    );
    for (line, expected) in [
        ("password_query = SELECT 1 FROM users_%d", "outside a string"),
        ("password_query = SELECT '%w'", "user_query is missing"),
        ("password_query = SELECT '%z'", "unknown variable"),
        ("usr_query = SELECT 1", "usr_query is unknown"),
        ("connect = host=/none password=hunter2 ssl_mode=verify-full", "ssl_mode is unknown"),
    ] {
        write_file(
            &node.path(""),
            "db.conf.ext",
            &format!("driver = pgsql\nconnect = host=/none\npassword_query = SELECT 1\n{line}\n"),
        );
        let error = config_command(&node, "check").fails(78);
        assert!(
            error.contains(expected) && error.contains("db.conf.ext") && !error.contains("hunter2"),
            "{error}"
        );
    }
}
