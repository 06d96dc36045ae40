//! Passwd-files as found in practice: aliases, extra fields, encodings and password hashes.

use crate::fixtures::node::{ADA, GRACE, Node, eventually, run};

fn node() -> Node {
    Node::prepare().with_edit("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n").started()
}

/// True if the user can log in over IMAP.
fn admits(node: &Node, user: &str, password: &str) -> bool {
    let mut client = node.connect("imap");
    client.read_until("\r\n");
    client.send_line(&format!("a LOGIN {{{}+}}\r\n{user} {password}", user.len()));
    client.read_until("a ");
    client.read_until("\r\n").starts_with("OK")
}

/// Writes a Maildir with one message, as a previous server would have left it.
fn maildir(node: &Node, path: &str, subject: &str) {
    let root = node.path("mail").join(path);
    ["cur", "new", "tmp"].iter().for_each(|name| std::fs::create_dir_all(root.join(name)).unwrap());
    std::fs::write(root.join("cur/1600000000.M7P7.old:2,S"), format!("Subject: {subject}\n\nkept\n"))
        .unwrap();
    std::fs::write(root.join("dovecot-uidlist"), "3 V1600000001 N8\n7 :1600000000.M7P7.old\n").unwrap();
    node.take_ownership("mail");
}

#[test]
fn names_that_share_a_home_are_one_account_in_any_order() {
    let mut node = node();
    let line = |name: &str| {
        format!(
            "{name}@example.org:{{PLAIN}}of-{name}::::{}/::\n",
            node.path("mail/example.org/zoe").display()
        )
    };
    let (sales, zoe) = (line("sales"), "zoe@example.org:{PLAIN}of-zoe\n");
    node.set_users(zoe);
    assert!(node.deliver_to("zoe@example.org", "one").starts_with("250 "));
    // The alias is listed first, and only its line names the home.
    node.set_users(format!("{sales}{zoe}"));
    node.roost(&["quota", "get", "-A"]).ok();
    assert!(admits(&node, "sales@example.org", "of-sales") && !admits(&node, "sales@example.org", "of-zoe"));
    assert!(node.deliver_to("sales@example.org", "two").starts_with("250 "));
    node.stop();
    node.start_again();
    for name in ["sales@example.org", "zoe@example.org"] {
        assert_eq!(node.inbox_subjects(name), ["one", "two"], "{name}");
    }
    assert_eq!(node.roost(&["account", "list", "--json"]).json().as_array().unwrap().len(), 1);
    assert!(
        node.roost(&["account", "delete", "sales@example.org", "--yes"])
            .fails(65)
            .contains("zoe@example.org")
    );
    // The store decides, so the alias keeps the account without Zoe's line.
    node.set_users(&sales);
    assert!(node.deliver_to("sales@example.org", "three").starts_with("250 "));
    node.set_users(zoe);
    assert_eq!(node.inbox_subjects("zoe@example.org"), ["one", "two", "three"]);
}

#[test]
fn users_with_one_home_and_different_stores_never_see_each_others_mail() {
    let mut node = node();
    let mail = node.path("mail").display().to_string();
    node.restart_with("[mail]\n", &format!("[mail]\nlocation = \"maildir:{mail}/stores/%n\"\n"));
    node.set_users(format!("{ADA}:{{PLAIN}}a::::{mail}/all::\n{GRACE}:{{PLAIN}}b::::{mail}/all::\n"));
    assert!(node.deliver_to(ADA, "private").starts_with("250 "));
    assert!(
        node.roost(&["fetch", GRACE, "hdr.subject", "all"]).fails(75).contains("home of another account")
    );
    assert_eq!(node.inbox_subjects(ADA), ["private"]);
}

#[test]
fn fields_that_restrict_logins_are_obeyed_or_refuse_the_login() {
    let node = node();
    let refused = [
        "{PLAIN}pw::::::fail",
        "{PLAIN}pw::::::noauthenticate=y",
        "{PLAIN}pw::::::allow_real_nets=198.51.100.0/24",
        "{PLAIN}other::::::nopassword=y",
        "{PLAIN}pw::::::NoLogin=y",
        "{PLAIN}pw::::::allow_net=198.51.100.7",
        "{PLAIN}pw::::::proxy host=198.51.100.7",
        "{PLAIN}pw:::::allow_nets=198.51.100.7",
        "{PLAIN}pw:::::::nologin",
        "{PLAIN}pw::::::allow_nets=127.0.0.1 allow_real_nets=198.51.100.7",
    ];
    let admitted =
        ["{PLAIN}pw::::::allow_real_nets=127.0.0.0/8", "::::::nopassword", "{PLAIN}pw::::::colour=blue"];
    let lines =
        refused.iter().chain(&admitted).enumerate().map(|(at, rest)| format!("u{at}@example.org:{rest}\n"));
    node.set_users(lines.collect::<String>());
    for (at, rest) in refused.iter().chain(&admitted).enumerate() {
        let user = format!("u{at}@example.org");
        assert_eq!(admits(&node, &user, "pw"), at >= refused.len(), "{rest}");
        assert!(node.deliver_to(&user, "x").starts_with("250 "), "{rest}");
    }
    let log = node.log();
    assert!(log.contains("users:6: ") && log.contains("\"colour\" is not known"), "{log}");
    assert!(node.roost(&["auth", "test", "u0@example.org", "pw"]).fails(77).contains("the field fail"));
}

#[test]
fn byte_order_marks_whitespace_and_line_endings_are_tolerated() {
    let node = node();
    let hash = "{SHA256-CRYPT}$5$saltstring$C3o4O1TC6aRHF4FI.QSZMXtHbaj2gSXr4sUc/3NcUi.";
    let files: [Vec<u8>; 6] = [
        format!("\u{feff}{ADA}:{hash}\r\n").into(),
        format!(" \t{ADA}:{hash}\n").into(),
        format!("{ADA}:{hash} \t\n").into(),
        format!("{ADA} : {hash} ::\n").into(),
        format!("# users\r{ADA}:{hash}\r").into(),
        [format!("{ADA}:{hash}:1:1:").as_bytes(), b"Ren\xe9e \xc5berg:::\n"].concat(),
    ];
    for file in files {
        node.set_users(&file);
        let shown = String::from_utf8_lossy(&file);
        assert!(admits(&node, ADA, "secret") && node.deliver_to(ADA, "x").starts_with("250 "), "{shown:?}");
    }
}

#[test]
fn a_broken_line_or_an_emptied_file_defers_mail_instead_of_bouncing_it() {
    let node = node();
    node.set_users(format!("{ADA}:{{PLAIN}}a::::relative/home\n{GRACE}:{{PLAIN}}b\n"));
    assert!(node.deliver_to(ADA, "x").starts_with("451 "));
    assert!(node.deliver_to("nobody@example.org", "x").starts_with("550 "));
    for file in [&b""[..], b"# generated\n", b"\xff\xfea\0:\0"] {
        node.set_users(file);
        assert!(node.deliver_to(GRACE, "x").starts_with("451 "), "{file:?}");
    }
    assert!(node.log().contains("has no users"));
}

#[test]
fn hashes_that_dovecot_takes_are_verified_and_config_check_counts_the_rest() {
    let node = node();
    // Generated by libxcrypt and by `doveadm pw`.
    let hashes = [
        "{MD5-CRYPT}$1$Kx9/a.Qz$Kp2a6HKTuG6B4EkdfGgLu1",
        "{MD5}$1$Kx9/a.Qz$Kp2a6HKTuG6B4EkdfGgLu1",
        "$1$Kx9/a.Qz$Kp2a6HKTuG6B4EkdfGgLu1",
        "$y$j9T$0123456789abcdef$tGsUlHgh5BYudrXbWeVGTxnk3afWO9NWVwjNlb63A71",
        "ZqQmPXtcqcfvc",
        "$6$x+y=z_w-v$obVJCreVSB7IGFD1qpJaLPl5i24Jr3/txzFscyRkN3BgfvTyRB0cblGkiYYdHSlt0NXRbTk7T3Bl/MM1nO2X00",
        "$5$rounds=1200$q_r+s$kEHoWyg2CWdBQzUIU9FE2l7ev0GQkyfO65jar3RIif4",
        "{SHA256-CRYPT}$2b$05$0123456789abcdefghijkeNPN9EnPbes6CECy8MUdHmVnE4aJkFHW",
        "{CRAM-MD5}006b80976bbef41854dbdcf7da3ccabffe7ef9e6a8be035a2801670f629f7958",
        "{PLAIN-MD4}747cf5e73ca08a3d5b70a80b80499eb9",
    ];
    let lines: String =
        hashes.iter().enumerate().map(|(at, hash)| format!("u{at}@example.org:{hash}\n")).collect();
    node.set_users(lines + "digest@example.org:{DIGEST-MD5}cf407af227d144f3510c85394491c932\ncut@example.org:$6$salt$abc\n");
    for (at, hash) in hashes.iter().enumerate() {
        let user = format!("u{at}@example.org");
        assert!(admits(&node, &user, "tr0ub4dor") && !admits(&node, &user, "Tr0ub4dor"), "{hash}");
    }
    assert!(
        node.roost(&["auth", "test", "digest@example.org", "tr0ub4dor"]).fails(77).contains("DIGEST-MD5")
    );
    let checked = run(&["config", "check", "--json", node.path("roost.toml").to_str().unwrap()], b"").json();
    assert_eq!([&checked["users"], &checked["locked_out"], &checked["weak_hashes"]], [12, 2, 6], "{checked}");
}

#[test]
fn international_names_are_found_in_every_spelling() {
    let node = node();
    node.set_users("eva@xn--bcher-kva.example:{PLAIN}pw\njörg@bücher.example:{PLAIN}pw\n");
    let eva = [
        "eva@bücher.example",
        "EVA@BÜCHER.example",
        "eva@bu\u{308}cher.example",
        "eva@XN--BCHER-KVA.example",
    ];
    for name in eva.into_iter().chain(["JÖRG@xn--bcher-kva.example"]) {
        assert!(admits(&node, name, "pw"), "{name}");
        node.save(name, "INBOX", "Subject: x\r\n\r\n");
    }
    assert_eq!(
        [node.inbox_count("eva@xn--bcher-kva.example"), node.inbox_count("jörg@bücher.example")],
        [4, 1]
    );
}

#[test]
fn the_fields_user_home_and_mail_are_followed() {
    let node = node();
    maildir(&node, "example.org/ada/Letters", "in ada's own place");
    maildir(&node, "moved/grace/Maildir", "in grace's other home");
    node.set_users(format!(
        "a:{{PLAIN}}short::::::user={ADA}\n{ADA}:{{PLAIN}}long::::::userdb_mail=maildir:~/Letters\n\
         {GRACE}:{{PLAIN}}x::::::userdb_home={}/%n\nnew@example.org:{{PLAIN}}x::::::userdb_mail=maildir:~/Post\n\
         old@example.org:{{PLAIN}}x::::::userdb_mail=imapc:~/mail\n",
        node.path("mail/moved").display()
    ));
    assert!(admits(&node, "a", "short") && !admits(&node, "a", "long"));
    assert_eq!(node.inbox_subjects("a"), ["in ada's own place"]);
    assert_eq!(node.inbox_subjects(GRACE), ["in grace's other home"]);
    assert!(node.deliver_to("new@example.org", "x").starts_with("250 "));
    assert_eq!(std::fs::read_dir(node.path("mail/example.org/new/Post/new")).unwrap().count(), 1);
    assert!(node.roost(&["fetch", "old@example.org", "uid", "all"]).fails(75).contains("userdb_mail"));
}

#[test]
fn an_empty_account_created_beside_a_store_logs_a_warning_and_can_still_adopt_it() {
    let mut node = node();
    maildir(&node, "example.org/ada", "old mail");
    let mail = node.path("mail").display().to_string();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::{mail}/example.org/ada/home::\n"));
    assert!(admits(&node, ADA, "secret"));
    eventually("the warning", || node.log().contains("there is a mail store beside it").then_some(()));
    node.restart_with("[mail]\n", &format!("[mail]\nlocation = \"maildir:{mail}/%d/%n\"\n"));
    assert_eq!(node.inbox_subjects(ADA), ["old mail"]);
    assert_eq!(node.save(ADA, "INBOX", "Subject: new\r\n\r\n"), 8, "the old server's UIDs go on");
    node.stop();
    node.start_again();
    assert_eq!(node.inbox_count(ADA), 2);
}

#[test]
fn a_removed_user_can_be_kicked() {
    let node = Node::start();
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK");
    client.request("b NOOP", "b OK");
    node.set_users(format!("{GRACE}:{{PLAIN}}hopper\n"));
    assert_eq!(node.roost(&["kick", "Ada@Example.org", "--json"]).json()["kicked"], 1);
    client.read_until("* BYE");
    node.roost(&["kick", "nobody@example.org"]).fails(67);
}

#[test]
fn a_dry_run_of_adopt_needs_no_server() {
    let mut node = Node::start();
    node.stop();
    maildir(&node, "example.org/ada/Maildir", "old mail");
    let path = node.path("mail/example.org/ada/Maildir");
    let found = node.roost(&["adopt", path.to_str().unwrap(), "--user", ADA, "--dry-run", "--json"]).json();
    assert_eq!(
        [&found["mailboxes"][0]["messages"], &found["mailboxes"][0]["uidvalidity"]],
        [1, 1_600_000_001]
    );
    assert!(!node.path("mail/example.org/ada/.roost").exists());
}
