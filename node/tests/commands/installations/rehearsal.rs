//! `roost rehearse` beside a running Dovecot. Each other installation rehearses before its switch, and expects no difference.

use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput, GRACE};
use crate::fixtures::old_server::{Session, between};

/// Every file and directory of the stores, with its size and times.
pub(super) fn listing(site: &Installation) -> String {
    CliOutput::from(site.command("find").args(["vmail", "-printf", "%p %s %T@ %C@\n"]).output().unwrap()).ok()
}

#[test]
fn planted_differences_are_named_and_the_stores_stay_as_they_were() {
    let Some(site) = Installation::start(include_str!("doveadm.txt"), None) else { return };
    let mut client = site.session();
    for command in
        ["CREATE Work.Plans", "SUBSCRIBE Work.Plans", "APPEND Work.Plans {6+}\r\na: b\r\n", "LOGOUT"]
    {
        client.request(command);
    }
    // Dovecot has not seen this message, and Grace has no home yet. A query would change both.
    site.node.write("vmail/example.org/ada/Maildir/new/1.unseen", "Subject: new\n\n");
    let home = site.node.path("vmail/example.org/ada");
    std::os::unix::fs::symlink("sieve/main.sieve", home.join(".dovecot.sieve")).unwrap();
    site.command("chown").args(["-Rh", "nobody:", "vmail"]).status().unwrap();

    let imported = site.import("dovecot.conf").ok();
    let rehearsed = site.rehearse(&["-A"]);
    assert_eq!((rehearsed.stderr.as_str(), rehearsed.code), ("", 0), "{rehearsed:?}");
    assert_eq!(rehearsed.stdout, "0 of 2 users would notice a difference\n");
    assert!(!site.node.path("vmail/example.org/grace").exists());
    assert!(!site.node.read("vmail/example.org/ada/Maildir/dovecot-uidlist").contains("unseen"));

    site.node.write("elsewhere/ada/subscriptions", "");
    let before = listing(&site);
    for (old, new, expected) in [
        ("{domain}/{local}", "{user}", "the home is"),
        ("imap_separator = \".\"", "imap_separator = \"/\"", "would not show: \"Work.Plans\""),
        ("~/Maildir", "~/Maildir:CONTROL=@DIR@/elsewhere/%n", "subscriptions that would be lost: "),
        ("storage=1M", "storage=2M", "would be 2048 KiB"),
        ("active=~/.dovecot.sieve", "active=~/.other", "\"main\" would no longer be active"),
        ("run_as = \"nobody\"", "run_as = \"mail\"", "Roost would not start: mail.root"),
    ] {
        assert!(imported.contains(old), "{old}");
        site.node.write("roost.toml", &imported.replace(old, new));
        let rehearsed = site.rehearse(&[ADA]);
        assert!(rehearsed.code == 1 && rehearsed.stdout.contains(expected), "{new}: {rehearsed:?}");
    }
    assert_eq!(listing(&site), before);

    site.node.write("roost.toml", &imported);
    site.rehearse(&[GRACE, "unknown@example.org"]).fails(67);
}

/// Rehearses while mail arrives, then switches. Returns the rehearsal's output, whose verdict must have been right.
pub(super) fn predict(mut site: Installation, users: &[&str]) -> CliOutput {
    assert!(site.deliver(ADA, "first").starts_with("250"));
    let rehearsed = site.rehearse_while_mail_arrives(users);
    let status = |site: &Installation| {
        let mut session = Session::try_login(&Endpoint::Tcp(site.imap), ADA, "secret")?;
        session
            .try_request("STATUS INBOX (MESSAGES UIDVALIDITY)")
            .map(|reply| between(&reply, "(", ")").to_owned())
    };
    let before = status(&site).unwrap();

    site.stop_dovecot();
    site.node.start_again();
    let is_same = status(&site) == Ok(before) && site.deliver(ADA, "last").starts_with("250");
    assert_eq!(rehearsed.code, i32::from(!is_same), "{rehearsed:?}");
    rehearsed
}

/// Imports the configuration, and turns the lines with these keys into comments.
fn import(site: &Installation, left_out: &[&str]) {
    site.import("dovecot.conf").ok();
    for key in left_out {
        site.node.edit_config(&format!("\n{key} ="), &format!("\n# {key} ="));
    }
}

fn with_sql(queries: &str, rows: &str) -> Option<Installation> {
    let files = include_str!("plain.txt")
        .replace("passwd-file\n  args = @DIR@/accounts", "sql\n  args = @DIR@/sql.ext");
    let site = Installation::start(
        &format!(
            "{files}--- sql.ext\ndriver = sqlite\nconnect = @DIR@/run/db\n\
             password_query = SELECT 'secret' AS password FROM users WHERE name = '%u'\ndefault_pass_scheme = PLAIN\n\
             {queries}\n--- schema.sql\nCREATE TABLE users (name text, uid int); INSERT INTO users VALUES {rows};"
        ),
        None,
    )?;
    site.command("chmod").args(["777", "vmail"]).status().unwrap();
    Some(site)
}

#[test]
fn a_uid_for_each_user_is_found_without_a_list_of_users() {
    let query = "user_query = SELECT uid, uid AS gid, '@DIR@/vmail/%n' AS home FROM users WHERE name = '%u'";
    for is_kept in [true, false] {
        let Some(site) = with_sql(query, "('ada@example.org', 2401), ('grace@example.org', 2402)") else {
            return;
        };
        site.deliver(ADA, "one");
        site.deliver(GRACE, "one");
        import(&site, if is_kept { &[] } else { &["owner", "deliver_socket"] });
        assert_eq!(predict(site, &[ADA]).code, i32::from(!is_kept));
    }
}

#[test]
fn a_passwd_file_that_only_dovecot_may_read_is_used() {
    for is_kept in [true, false] {
        let files = include_str!("plain.txt").replace("@DIR@/accounts", "@DIR@/%d/accounts");
        let Some(site) =
            Installation::start(&files.replace("--- accounts", "--- example.org/accounts"), None)
        else {
            return;
        };
        let restrict = "chown dovecot:dovecot example.org/accounts && chmod 640 example.org/accounts";
        site.command("sh").args(["-c", restrict]).status().unwrap();

        import(&site, if is_kept { &[] } else { &["passwd_user"] });
        assert_eq!(predict(site, &[ADA]).code, i32::from(!is_kept));
    }
}

#[test]
fn a_passdb_that_is_left_out_is_named() {
    let files = include_str!("plain.txt").replacen(
        "passdb {\n  driver = passwd-file\n  args = @DIR@/accounts",
        "passdb {\n  driver = passwd-file\n  args = @DIR@/accounts\n  master = yes\n}\n\
         passdb {\n  driver = checkpassword\n  args = @DIR@/bin/check",
        1,
    );
    let Some(site) = Installation::start(
        &format!(
            "{files}--- bin/check\n#!/bin/sh\ncat <&3 >/dev/null; export userdb_uid=nobody userdb_gid=nogroup EXTRA='userdb_uid userdb_gid'\n\
        INSECURE_SETUID=1 USER=$AUTH_USER exec \"$@\""
        ),
        None,
    ) else {
        return;
    };
    site.import("dovecot.conf").fails(1);
    assert!(predict(site, &[ADA]).stdout.contains("no passdb replaces Dovecot's checkpassword"));
}

#[test]
fn a_query_that_fails_in_dovecot_does_not_stop_the_comparison() {
    let no_home = include_str!("plain.txt").replace("mail_home = @DIR@/vmail/%d/%n\n", "").replace(
        "maildir:~/Maildir",
        "maildir:@DIR@/vmail/%d/%n/Maildir\nprotocol lmtp {\n  mail_plugins =\n}",
    );
    let script_inside = format!(
        "{}--- more.conf\nmail_location = maildir:~\nplugin {{\n  sieve = ~/.dovecot.sieve\n}}\n\
         --- vmail/example.org/ada/.dovecot.sieve\nkeep;",
        include_str!("plain.txt")
    );
    for files in [no_home, script_inside] {
        let Some(site) = Installation::start(&files, None) else { return };
        site.import("dovecot.conf");
        assert_eq!(predict(site, &[ADA]).stdout, "0 of 1 user would notice a difference\n");
    }
}

#[test]
fn a_listed_name_without_a_user_is_named_and_passed_over() {
    let queries = "user_query = SELECT '@DIR@/vmail/%n' AS home FROM users WHERE name = '%u'\n\
        iterate_query = SELECT 'ada' AS user UNION SELECT name FROM users";
    let Some(site) = with_sql(queries, "('ada@example.org', 0)") else { return };
    site.import("dovecot.conf").ok();
    assert!(predict(site, &["-A"]).stderr.contains("ada is listed, but neither server has such a user"));
}

#[test]
fn a_rehearsal_sends_nothing_and_writes_to_no_database() {
    let settings = "mail_plugins = quota quota_clone last_login\nplugin {\n  quota = maildir\n  \
        quota_clone_dict = file:@DIR@/run/used\n  last_login_dict = file:@DIR@/run/logins\n}\n\
        --- vmail/example.org/ada/.dovecot.sieve\nredirect \"far@example.com\"; keep;";
    let Some(site) = Installation::plain(settings) else { return };
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    site.import("dovecot.conf");
    site.node.add_sections(&format!(
        "[relay]\nto = [\"{address}\"]\n[[events.webhook]]\nurl = \"http://{address}/\"\n"
    ));

    site.rehearse(&[ADA]).ok();
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
    assert!(!site.node.path("run/logins").exists() && !site.node.path("state2").exists());
}

#[test]
fn a_lost_protocol_and_lost_virtual_mailboxes_are_named() {
    let settings = "mail_plugins = virtual\nnamespace {\n  prefix = Views.\n  separator = .\n  location = virtual:~/views\n}\n\
        --- vmail/example.org/ada/views/All/dovecot-virtual\n*\n  all";
    let Some(site) = Installation::plain(settings) else { return };
    site.import("dovecot.conf").fails(1);
    for key in ["imap", "imaps"] {
        site.node.edit_config(&format!("\n{key} ="), &format!("\n# {key} ="));
    }

    let rehearsed = site.rehearse(&[ADA]);
    for expected in ["nothing would listen for IMAP", "would not show: \"Views.All\"\n"] {
        assert!(rehearsed.code == 1 && rehearsed.stdout.contains(expected), "{rehearsed:?}");
    }
}
