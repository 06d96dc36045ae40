//! Roost takes over installations that are shaped like common ones. Each `.txt` file here has the files of one.

mod debian;
mod doveadm;
mod fixture;
mod folder_keys;
mod going_back;
mod imported_stores;
mod imported_users;
mod locations;
mod moving_users;
mod office;
mod post_login;
mod preparation;
mod rehearsal;
mod rehearsal_verdicts;
mod separate_directories;
mod settings;
mod stacks;

use testkit::databases::DatabaseProcess;
use testkit::socket::Endpoint;

use crate::admin::quota_reports::policy;
use crate::fixtures::node::{ADA, GRACE, eventually};
use crate::fixtures::old_server::Session;
use fixture::Installation;

#[test]
fn mail_in_a_box() {
    let Some(site) = Installation::switched(include_str!("mail_in_a_box.txt"), None, &[]) else { return };
    site.learns_spam();
    eventually("maildirsize", || {
        site.node
            .read("vmail/boxes/example.org/ada/maildirsize")
            .ends_with(&format!(" {}\n", site.node.count_in("*")))
            .then_some(())
    });
    assert_eq!(
        policy(&mut site.node.connect("quota-status"), "RCPT", ADA, 2_000_000),
        "522 5.2.2 Mailbox is full"
    );
    site.deliver(GRACE, "new");
    assert!(site.node.path("vmail/boxes/example.org/grace/new").exists());
}

#[test]
fn docker_mailserver() {
    let Some(site) = Installation::switched(include_str!("docker_mailserver.txt"), None, &[]) else { return };
    site.deliver("sales@example.com", "alias");
    assert!(site.node.inbox_subjects(ADA).contains(&"alias".to_owned()));
    site.learns_spam();
    site.node.save(ADA, "INBOX", &"x\r\n".repeat(20_000));
    eventually("the warning", || (site.node.read("run/warned") == format!("50 {ADA}\n")).then_some(()));
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn iredmail() {
    let Some(database) = DatabaseProcess::mariadb() else { return };
    let Some(site) = Installation::switched(include_str!("iredmail.txt"), Some(&database), &["master user"])
    else {
        return;
    };
    database.sql("DELETE FROM last_login");
    let mut master = Session::login_with(&Endpoint::Tcp(site.imap), &format!("\"{ADA}*admin\""), "key");
    site.node.roost_with(&["deliver", "-d", ADA, "-m", "New"], b"Subject: piped\n\nhello\n").ok();
    assert!(master.request("LSUB \"\" *").contains("New"));
    site.reports_usage(&database);
    eventually("the last logins", || {
        (database.sql("SELECT domain FROM last_login WHERE imap > 0 AND lda > 0") == "example.org")
            .then_some(())
    });
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn ispconfig() {
    let Some(database) = DatabaseProcess::mariadb() else { return };
    let Some(site) = Installation::switched(include_str!("ispconfig.txt"), Some(&database), &[]) else {
        return;
    };
    assert!(Session::login_as(&Endpoint::Tcp(site.imap), "web1").request("LIST \"\" *").contains("Lists"));
    site.node.write("vmail/example.org/ada/.panel.sieve", "require \"fileinto\"; fileinto \"Lists\";");
    site.deliver(ADA, "rewritten");
    assert_eq!(site.node.count_in("Lists"), 3);
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn modoboa() {
    let Some(database) = DatabaseProcess::postgres() else { return };
    let Some(site) = Installation::switched(include_str!("modoboa.txt"), Some(&database), &[]) else {
        return;
    };
    site.reports_usage(&database);
    assert!(site.deliver(GRACE, "disabled").starts_with("250"));
    site.node.roost(&["auth", "test", GRACE, "secret"]).fails(77);
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn postfixadmin() {
    let Some(database) = DatabaseProcess::postgres() else { return };
    let Some(site) = Installation::switched(include_str!("postfixadmin.txt"), Some(&database), &[]) else {
        return;
    };
    site.reports_usage(&database);
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn ispmail() {
    let Some(database) = DatabaseProcess::mariadb() else { return };
    let Some(site) = Installation::switched(include_str!("ispmail.txt"), Some(&database), &[]) else {
        return;
    };
    site.learns_spam();
}

#[test]
#[ignore = "qualify: it starts a database and Dovecot"]
fn yunohost() {
    let entry = "dn: uid=ada,o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nuserPassword: secret\nroomNumber: 5M\n";
    let Some(database) = DatabaseProcess::slapd(entry) else { return };
    for files in [include_str!("yunohost.txt"), include_str!("yunohost_2_4.txt")] {
        let Some(site) = Installation::switched(files, Some(&database), &[]) else { return };
        assert_eq!(site.node.inbox_subjects("ada"), site.node.inbox_subjects("ada@other.example"));
        assert_eq!(site.node.roost(&["quota", "get", "ada", "--json"]).json()["storage"]["limit"], 5 << 20);
    }
}

#[test]
#[ignore = "qualify: the gate runs two installations"]
fn nixos() {
    let Some(site) = Installation::switched(include_str!("nixos.txt"), None, &[]) else { return };
    site.deliver(GRACE, "own");
    assert_eq!(site.node.inbox_subjects(GRACE), ["own"]);
}

#[test]
#[ignore = "qualify: the gate runs two installations"]
fn mailu() {
    let Some(mut site) = Installation::switched(include_str!("mailu.txt"), None, &[]) else { return };
    assert!(site.node.roost(&["quota", "get", "-A"]).ok().contains(GRACE));
    let count = site.node.count_in("*").to_string();
    eventually("the usage", || {
        (site.sqlite("SELECT messages FROM used WHERE name LIKE 'ada@%'") == count).then_some(())
    });
    site.dict_server = None;
    eventually("mail is deferred", || site.deliver(ADA, "down").starts_with("451").then_some(()));
}

#[test]
#[ignore = "qualify: the gate runs two installations"]
fn other_kinds_of_storage() {
    for (files, key) in [
        (include_str!("mbox.txt"), "mbox:"),
        (include_str!("encrypted.txt"), "public_key"),
        (include_str!("encrypted_2_4.txt"), "public_key"),
    ] {
        let Some(site) = Installation::switched(files, None, &[]) else { return };
        assert!(site.node.read("roost.toml").contains(key));
    }
}
