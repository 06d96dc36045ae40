//! `roost init --from-backup`, with nothing but the backup and the secrets.

use std::path::Path;
use std::process::Command;

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, encryption_keys};

use super::machine::Machine;
use crate::fixtures::node::{ADA, TIMEOUT};

const TOKEN: &str = "a-token-in-the-file";

fn holds(directory: &Path, text: &str) -> bool {
    Command::new("grep").arg("-rqF").arg(text).arg(directory).status().unwrap().success()
}

fn uids(machine: &Machine) -> String {
    machine.roost(&format!("fetch {ADA} uid,mailbox,hdr.subject all")).ok()
}

#[test]
fn one_command_brings_back_the_settings_the_scripts_and_the_mail() {
    let vault = Machine::blank();
    let backups = vault.path("backups");
    let mut lost = Machine::initialized(None);
    encryption_keys(&lost.path("etc/mail"), P256);
    lost.write("etc/spam.sieve", "require [\"fileinto\", \"mailbox\"]; fileinto :create \"Junk\";");
    lost.configure(&format!(
        "[backup]\nto = {backups:?}\n[metrics]\ntoken = '{TOKEN}'\n[sieve]\nbefore = ['spam.sieve']\n\
         [mail.encryption]\npublic_key = 'mail.pub'\nprivate_keys = ['mail.key']\n\
         [[replication.site]]\nname = 'b'\nslot = 1\nmode = 'semi-prefer'"
    ));
    lost.start();
    let peer = lost.enrol("site b");
    encryption_keys(&peer.path("etc/mail"), P256);
    peer.write("etc/spam.sieve", "keep;");
    let peer = peer.started();
    lost.verdict(0, "site b is");
    lost.deliver("one");
    lost.roost("backup create -A").ok();
    assert!(!holds(&backups, TOKEN) && !holds(&backups, "PRIVATE KEY"));

    let before = uids(&lost);
    let secrets =
        ["etc/mail.pub", "etc/mail.key", "users"].map(|name| (name, std::fs::read(lost.path(name)).unwrap()));
    drop((lost, peer));

    let mut new = Machine::blank();
    let [root, users] = ["mail", "users"].map(|name| new.path(name).display().to_string());
    let init = ["init", "--from-backup", backups.to_str().unwrap(), "--mail-root", &root, "--users", &users];
    let refusal = new.set_up(&init, "node").fails(78);
    for name in ["etc/mail.pub", "etc/mail.key", "users", "etc/secrets/metrics.token"] {
        assert!(refusal.contains(new.path(name).to_str().unwrap()), "{refusal}");
    }
    assert!(new.is_blank());

    for (name, bytes) in secrets {
        new.write(name, bytes);
    }
    new.write("etc/secrets/metrics.token", TOKEN);
    assert!(new.set_up(&init, "node").ok().contains("restored whole"));

    new.start();
    assert_eq!(uids(&new), before);
    let ready = testkit::http::get(new.http, "/readyz?for=traffic", Some(TOKEN), TIMEOUT).unwrap();
    assert!(ready.starts_with("HTTP/1.1 200"), "{ready}");

    new.deliver("two");
    assert_eq!(new.roost(&format!("search {ADA} mailbox Junk")).ok().lines().count(), 2);
    new.roost("site claim --yes").ok();
    new.roost("backup create -A").ok();
    new.roost("backup check").ok();
    assert_eq!(
        new.roost("config export --json").json()["settings"]["replication"]["site"][0]["mode"],
        "semi-prefer"
    );
}

#[test]
fn a_backup_in_a_bucket_has_the_applied_settings() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let endpoint = format!("http://127.0.0.1:{}", server.port);
    let mut lost = Machine::initialized(None);
    lost.write("etc/s3", "roost-secret");
    lost.configure(&format!(
        "[backup]\nto = 's3://mail/a'\nendpoint = '{endpoint}'\naccess_key = 'roost'\nsecret_key = 'file:s3'"
    ));
    lost.start();
    lost.deliver("one");
    lost.apply("quota.messages = 77", "--yes").ok();
    lost.roost("backup create -A").ok();

    let mut new = Machine::blank();
    let users = new.write("users", std::fs::read(lost.path("users")).unwrap());
    drop(lost);
    new.write("etc/s3", "roost-secret");
    let root = new.path("mail").display().to_string();
    let init = [
        "init",
        "--from-backup=s3://mail/a",
        "--endpoint",
        &endpoint,
        "--mail-root",
        &root,
        "--users",
        &users,
    ];
    assert!(new.set_up(&init, "node").fails(78).contains("AWS_ACCESS_KEY_ID"));

    new.environment =
        vec![("AWS_ACCESS_KEY_ID", "roost".into()), ("AWS_SECRET_ACCESS_KEY", "roost-secret".into())];
    new.set_up(&init, "node").ok();
    new.environment.clear();
    new.start();
    assert_eq!(new.subjects(), ["one"]);
    assert_eq!(new.roost(&format!("quota get {ADA} --json")).json()["messages"]["limit"], 77);
}
