//! Installations as on NFS: hashed homes, and indexes and lists apart from the mail.

use super::fixture::Installation;
use crate::fixtures::node::{ADA, GRACE};
use crate::user_databases::deliver;

const HASHED: &str = include_str!("hashed_homes.txt");

#[test]
fn a_maildir_keeps_its_uids_and_subscriptions_and_a_new_domain_works_at_once() {
    let Some(site) = Installation::switched(include_str!("domain_files.txt"), None, &[]) else { return };
    assert_eq!(deliver(&site.node, "ada@example.com", "early"), 550);

    site.node
        .write("domains/example.com/passwd", "ada:{PLAIN}other::::::\ngrace@example.org:{PLAIN}x::::::\n");
    assert_eq!(deliver(&site.node, "ada@example.com", "apart"), 250);
    assert_eq!(site.node.inbox_subjects("ada@example.com"), ["apart"]);
    assert_eq!(site.node.roost(&["auth", "lookup", "*"]).ok(), "ada@example.com\nada@example.org\n");
    site.node.roost(&["auth", "test", ADA, "other"]).fails(77);
    site.node.roost(&["auth", "test", GRACE, "x"]).fails(77);

    // The lists outlive the account, and its successor must not get them.
    site.node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert!(site.node.path("vmail/control/ada@example.org/subscriptions").exists());
    assert!(!site.node.roost(&["mailbox", "list", "-s", ADA]).ok().contains("Lists"));
}

#[test]
#[ignore = "qualify: the gate runs two installations"]
fn dbox_stores_keep_their_flags() {
    for files in [
        HASHED.to_owned(),
        HASHED.replace("mdbox", "sdbox"),
        HASHED.replace("~/mdbox", "~/mdbox:LAYOUT=index"),
    ] {
        let files = files.replace("mail_uid", "namespace inbox {\n  separator = /\n}\nmail_uid");
        let Some(site) = Installation::switched(&files, None, &[]) else { return };
        assert!(site.node.path("vmail/home/45/ada@example.org/.roost").exists());
    }
}

#[test]
fn a_store_waits_for_its_indexes_and_for_the_operator() {
    let Some(mut site) = Installation::start(HASHED, None) else { return };
    let attachment = "QUJD".repeat(19) + "\r\n";
    let message = format!(
        "Subject: large\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Type: application/pdf\r\n\
         Content-Transfer-Encoding: base64\r\n\r\n{}--b--\r\n",
        attachment.repeat(100)
    );
    site.session().request(&format!("APPEND INBOX (\\Flagged) {{{}+}}\r\n{message}", message.len()));
    site.switch(&[]);
    site.node.restart_with("[mail]", "[mail]\nadopt = \"manual\"");

    let home = site.node.path("vmail/home/45/ada@example.org");
    assert_eq!([ADA, GRACE].map(|user| deliver(&site.node, user, "early")), [451, 250]);
    assert!(site.node.roost(&["quota", "get", ADA]).fails(75).contains("roost adopt"));

    let store = home.join("mdbox");
    let adopt = ["adopt", store.to_str().unwrap(), "--user", ADA];
    assert_eq!(
        site.node.roost(&[&adopt[..], &["--dry-run", "--json"]].concat()).json()["damage"],
        serde_json::json!([])
    );

    std::fs::rename(site.node.path("vmail/index"), site.node.path("vmail/unmounted")).unwrap();
    assert!(site.node.roost(&adopt).fails(75).contains("mount its volume"));
    assert!(!home.join(".roost").exists());

    std::fs::rename(site.node.path("vmail/unmounted"), site.node.path("vmail/index")).unwrap();
    site.node.roost(&adopt).ok();
    site.node.stop();
    site.node.start_again();
    assert_eq!(deliver(&site.node, ADA, "late"), 250);

    let mut client = site.session();
    client.request("EXAMINE INBOX");
    let fetched = client.request("FETCH 1 (FLAGS BODY[])");
    assert!(fetched.contains("\\Flagged") && fetched.contains(&message), "{fetched}");
    assert!(home.join("attachments").read_dir().unwrap().next().is_some());
}
