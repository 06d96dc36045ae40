//! Servers that the usual C clients can use, slow queries, and the import's trial of each connection.

use std::process::Command;

use super::*;
use crate::fixtures::node::{ChildGuard, GRACE, has_root};
use crate::fixtures::old_server::has_tool;

const EVERYONE: &str = "SELECT '{PLAIN}secret' AS password";

fn url(scheme: &str, server: &DatabaseProcess, rest: &str) -> String {
    format!("{scheme}://roost:p%40ss%2541%2Fword@127.0.0.1:{}/{rest}", server.port)
}

fn sql_keys(url: &str, query: &str) -> String {
    format!("driver = \"sql\"\nurl = {url:?}\npassword_query = {query:?}")
}

/// Starts the node with one database, which may be unusable.
fn relaunch(node: &mut Node, keys: &str) {
    node.stop_if_started();
    node.reconfigure("trace", "");
    node.edit_config("driver = \"passwd-file\"\npath = \"users\"", keys);
    node.start_trying_users(&[]);
}

fn node_with(keys: &str) -> Node {
    let mut node = Node::prepare();
    relaunch(&mut node, keys);
    node
}

#[test]
fn postgresql_keeps_its_time_zone_unless_another_is_set() {
    let Some(server) = DatabaseProcess::postgres() else { return };
    server.sql("ALTER DATABASE postgres SET timezone = 'Asia/Tokyo'");
    server.sql("CREATE TABLE contract AS SELECT localtimestamp AS begins");
    let keys = sql_keys(
        &url("postgres", &server, "postgres"),
        &format!("{EVERYONE} FROM contract WHERE begins < now()"),
    );
    let mut node = node_with(&keys);
    assert_eq!(deliver(&node, ADA, "one"), 250);
    assert!(!node.log().contains("FROM contract"), "a statement can contain a password");

    relaunch(&mut node, &format!("{keys}\nsettings.time_zone = \"UTC\""));
    assert_eq!(deliver(&node, ADA, "two"), 550);
}

/// The server's CA is one of the system's, and its certificate is for another host.
fn trusts_only_the_named_ca(mut server: DatabaseProcess, scheme: &str, rest: &str) {
    server.renew_certificate("$ISSUED -subj /CN=db -addext subjectAltName=DNS:other.example");
    let mut node = Node::start();
    std::fs::copy(crate::fixtures::pair::pki(&[]).path().join("ca.pem"), server.path("own.pem")).unwrap();
    let keys = sql_keys(&(url(scheme, &server, rest) + &server.path("own.pem")), EVERYONE);
    node.edit_config("driver = \"passwd-file\"\npath = \"users\"", &keys);

    for (old, new, expected) in [
        ("", "", "[UNAVAILABLE]"),
        ("password_query", "settings.tls_system_cas = \"yes\"\npassword_query", "OK"),
        ("own.pem", "own.pem&sslmode=verify-full", "[UNAVAILABLE]"),
    ] {
        node.stop();
        node.edit_config(old, new);
        node.start_trying_users(&[("SSL_CERT_FILE", &server.path("ca.pem"))]);
        assert_eq!(login(&node, ADA, "secret"), expected, "{new}: {}", node.log());
    }
}

#[test]
fn postgresql_trusts_only_the_named_ca() {
    let Some(server) = DatabaseProcess::postgres() else { return };
    trusts_only_the_named_ca(server, "postgres", "postgres?sslmode=verify-ca&sslrootcert=");
}

#[test]
fn mariadb_trusts_only_the_named_ca() {
    let Some(server) = DatabaseProcess::mariadb() else { return };
    trusts_only_the_named_ca(server, "mysql", "mail?ssl-mode=verify_ca&ssl-ca=");
}

#[test]
fn postgresql_is_tried_without_tls_only_if_that_is_optional() {
    let Some(mut server) = DatabaseProcess::postgres() else { return };
    server.run("sed -i 's/^host /hostnossl /' data/pg_hba.conf", "");
    server.stop();
    server.start();

    let mut node = Node::prepare();
    for (rest, expected) in [("postgres", 250), ("postgres?sslmode=require", 451)] {
        relaunch(&mut node, &sql_keys(&url("postgres", &server, rest), EVERYONE));
        assert_eq!(deliver(&node, ADA, "one"), expected, "{rest}");
    }
}

#[test]
fn postgresql_takes_a_password_file_and_a_client_certificate() {
    let Some(mut server) = DatabaseProcess::postgres() else { return };
    server.run("sed -i '1i hostssl all all all scram-sha-256 clientcert=verify-ca' data/pg_hba.conf", "");
    server.run("umask 077; printf '*:1:*:*:wrong\\n*:*:postgres:roost:%s\\n' \"$1\" > pgpass", DB_PASSWORD);
    server.sql("ALTER SYSTEM SET ssl_ca_file = '../ca.pem'");
    server.stop();
    server.start();

    let url = format!(
        "postgres://roost@127.0.0.1:{}/postgres?sslmode=require&sslcert={1}.pem&sslkey={1}.key",
        server.port,
        server.path("a-1")
    );
    let mut node = node_with(&sql_keys(&url, EVERYONE));
    node.stop();
    node.start_trying_users(&[("PGPASSFILE", &server.path("pgpass"))]);
    assert_eq!(deliver(&node, ADA, "one"), 250, "{}", node.log());
}

#[test]
fn mariadb_may_have_a_version_1_certificate() {
    let Some(mut server) = DatabaseProcess::mariadb() else { return };
    server.renew_certificate("$REQUEST -subj /CN=db | $SIGN");
    let node = node_with(&sql_keys(&url("mysql", &server, "mail"), EVERYONE));
    assert_eq!(deliver(&node, ADA, "one"), 250);
}

#[test]
fn mariadb_may_lack_tls_and_answer_from_a_procedure() {
    let Some(mut server) = DatabaseProcess::mariadb() else { return };
    server.sql(&format!("CREATE PROCEDURE find() {EVERYONE}; GRANT EXECUTE ON mail.* TO roost"));
    server.run("echo --skip-ssl > options", "");
    server.stop();
    server.start();

    let mut node = Node::prepare();
    for (rest, expected) in [("mail", 250), ("mail?ssl-mode=required", 451)] {
        relaunch(&mut node, &sql_keys(&url("mysql", &server, rest), "CALL find()"));
        assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "one")), [expected; 2], "{rest}");
    }
}

#[test]
fn a_private_certificate_needs_the_right_issuer_name_and_dates() {
    let entry = "dn: cn=ada,o=mail\nobjectClass: person\nsn: x\n";
    let Some(mut server) = DatabaseProcess::slapd(entry) else { return };
    let mut node = Node::prepare();

    let mut wrong = Vec::new();
    for (command, trusted, expected) in [
        ("$SELF_SIGNED -subj /CN=127.0.0.1", "a-1.pem", 250),
        ("$SELF_SIGNED -subj /CN=x -addext subjectAltName=IP:127.0.0.1", "a-1.pem", 250),
        ("$SELF_SIGNED -subj /CN=other", "a-1.pem", 451),
        ("$SELF_SIGNED -subj /CN=127.0.0.1", "ca.pem", 451),
        ("$ISSUED -subj /O=Mail/CN=127.0.0.1", "ca.pem", 250),
        ("$ISSUED -subj /CN=127.0.0.1 -addext subjectAltName=DNS:other.example", "ca.pem", 451),
        ("$REQUEST -subj /CN=127.0.0.1 | $SIGN", "ca.pem", 250),
        ("$REQUEST -subj /CN=127.0.0.1 | $SIGN -days -1", "ca.pem", 451),
        ("$REQUEST -subj /CN=127.0.0.1 > csr; openssl x509 -req -in csr -key a-1.key", "ca.pem", 451),
    ] {
        server.renew_certificate(command);
        let keys = format!(
            "driver = \"ldap\"\nurl = \"ldap://127.0.0.1:{}\"\ntls = true\ntls_ca_cert_file = {:?}\n\
             dn = \"cn=roost,o=mail\"\ndnpass = {DB_PASSWORD:?}\nbase = \"o=mail\"\npass_filter = \"(cn=%n)\"",
            server.port,
            server.path(trusted)
        );
        relaunch(&mut node, &keys);
        if deliver(&node, ADA, "one") != expected {
            wrong.push((command, trusted));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn a_web_service_may_have_a_self_signed_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let address = testkit::reserve_port();
    let script = "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=127.0.0.1 -keyout key -out cert 2> log && \
        printf 'HTTP/1.0 200 OK\\r\\nContent-Length: 2\\r\\n\\r\\nhi' > page && \
        exec openssl s_server -quiet -HTTP -tls1_2 -key key -cert cert -accept $0";
    let _server = ChildGuard(
        Command::new("sh")
            .args(["-c", script, &address.to_string()])
            .current_dir(&directory)
            .spawn()
            .unwrap(),
    );
    eventually("the server listens", || std::net::TcpStream::connect(address).ok());

    let get = |pem| {
        let endpoint =
            http_client::HttpEndpoint::new(&format!("https://{address}/page"), &http_client::tls_config(pem));
        endpoint.unwrap().send(&http_client::HttpRequest::default(), crate::fixtures::node::TIMEOUT)
    };
    let pem = std::fs::read(directory.path().join("cert")).unwrap();
    assert_eq!(get(Some(&pem)).unwrap(), (200, "hi".to_owned()));
    assert!(get(None).unwrap_err().to_string().contains("invalid peer certificate"));
}

#[test]
fn sqlite_in_wal_mode_is_read_in_a_directory_of_another_user() {
    if !has_root() || !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let mut node = Node::prepare();
    sql::sqlite(&node, "PRAGMA journal_mode = WAL; CREATE TABLE people AS SELECT 'ada' AS name");
    relaunch(&mut node, &sql_keys("sqlite:users.db", &format!("{EVERYONE} FROM people WHERE name = '%n'")));
    assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "one")), [250, 550]);

    sql::sqlite(&node, "UPDATE people SET name = 'grace'");
    assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "two")), [550, 250]);
}

/// `delay` takes far longer than the test, and runs only for Grace. Her requests take every connection.
fn serves_others_after_slow_queries(url: &str, delay: &str) -> Node {
    let node = node_with(&sql_keys(
        url,
        &format!("{EVERYONE}, CASE WHEN '%n' = 'grace' THEN {delay} END AS waited"),
    ));
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(deliver(&node, GRACE, "slow"), 451));
        }
    });
    assert_eq!(deliver(&node, ADA, "quick"), 250);
    node
}

#[test]
fn a_slow_postgresql_query_is_cancelled_and_others_are_served() {
    let Some(server) = DatabaseProcess::postgres() else { return };
    let _node =
        serves_others_after_slow_queries(&url("postgres", &server, "postgres"), "pg_sleep(900)::text");
    let running = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually("the queries end", || server.sql(running).is_empty().then_some(()));
}

#[test]
fn a_slow_mariadb_query_is_cancelled_and_others_are_served() {
    let Some(server) = DatabaseProcess::mariadb() else { return };
    let _node =
        serves_others_after_slow_queries(&url("mysql", &server, "mail"), "BENCHMARK(1e10, MD5(RAND()))");
    eventually("the queries end", || {
        (!server.sql("SHOW FULL PROCESSLIST").contains("BENCHMARK")).then_some(())
    });
}

#[test]
fn a_slow_sqlite_query_is_cancelled_and_others_are_served() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    let endless = "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n)";
    serves_others_after_slow_queries(&format!("sqlite:{}", file.path().display()), endless);
}

#[test]
fn the_import_tries_each_database_as_the_mail_user() {
    if !has_root() || !has_tool("/usr/bin/sqlite3") {
        return;
    }
    let Some(server) = DatabaseProcess::postgres() else { return };
    let node = Node::start();
    sql::sqlite(&node, "CREATE TABLE people (name)");
    node.write(
        "dovecot.conf",
        "protocols = imap\nssl = no\nmail_uid = 5000\nmail_gid = 5000\nmail_location = maildir:@DIR@/mail/%d/%n\n\
         passdb {\ndriver = sql\nargs = @DIR@/db.conf.ext\n}\n",
    );
    let import = |driver: &str, connect: &str| {
        node.write(
            "db.conf.ext",
            &format!("driver = {driver}\nconnect = {connect}\npassword_query = {EVERYONE}\n"),
        );
        std::fs::set_permissions(node.path("db.conf.ext"), std::fs::Permissions::from_mode(0o600)).unwrap();
        run(&["config", "import", node.path("dovecot.conf").to_str().unwrap()], b"")
    };

    import("sqlite", "@DIR@/users.db").ok();
    std::fs::set_permissions(node.path("users.db"), std::fs::Permissions::from_mode(0o600)).unwrap();
    let connect = format!("host=127.0.0.1 port={} user=roost password=hunter2", server.port);
    for (refused, cause) in [
        (import("sqlite", "@DIR@/users.db"), "unable to open"),
        (import("pgsql", &connect), "password authentication failed"),
    ] {
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.stderr.contains(cause) && !refused.stderr.contains("hunter2"), "{refused:?}");
        assert!(refused.stdout.contains("[[auth.passdb]]"), "{refused:?}");
    }
}
