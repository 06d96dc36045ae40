//! `mail.owner = "userdb"`: each account's files are used with its user's uid.

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

use super::*;
use crate::backup::fixture::TO_DIRECTORY;
use crate::fixtures::node::{GRACE, TIMEOUT, eventually, has_root, run};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, prepared_pair};
use crate::user_databases::deliver;

const OWNER: &str = "owner = \"userdb\"";
const AS_ADA: &str = "setpriv --reuid 61001 --regid 61001 --clear-groups";

fn line(user: &str, uid: u32, home: &str) -> String {
    format!("{user}:{{PLAIN}}secret:{uid}:{uid}::@DIR@/home/{home}::\n")
}

fn users() -> String {
    line(ADA, 61_001, "ada") + &line(GRACE, 61_002, "grace")
}

fn create_homes(node: &Node) {
    shell(node, "mkdir home && install -d -m 700 -o 61001 home/ada && install -d -m 700 -o 61002 home/grace");
    node.write("users", &users());
}

fn start(keys: &str) -> Option<Node> {
    let mut node = has_root().then(Node::prepare)?;
    create_homes(&node);
    configure(&mut node, &format!("{OWNER}\n{keys}"));
    Some(node)
}

#[track_caller]
fn assert_owned_by_ada(node: &Node) {
    assert_eq!(shell(node, "find home/ada -mindepth 1 ! -uid 61001 -o -mindepth 1 ! -gid 61001"), "");
}

#[test]
fn all_files_belong_to_the_user_through_a_backup_a_deletion_and_a_restore() {
    for format in ["maildir", "mdbox", "sdbox"] {
        let Some(mut node) = start(&format!("format = \"{format}\"")) else { return };
        node.restart_adding(&format!("{TO_DIRECTORY}[quota]\nmaildirsize = true"));
        fill(&imap(&node));
        assert_eq!(deliver(&node, ADA, "delivered"), 250);
        let before = view(&imap(&node));

        node.roost(&["backup", "create", "-A"]).ok();
        for command in [&["verify", ADA][..], &["journal", "show", ADA], &["explain", ADA], &["purge", ADA]] {
            node.roost(command).ok();
        }
        assert_owned_by_ada(&node);

        // The uid of a user who has left the database is still known after a restart.
        node.write("users", &line(GRACE, 61_002, "grace"));
        node.stop();
        node.start_again();
        node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
        assert_eq!(shell(&node, "ls -A home/ada"), "");

        assert!(node.roost(&["restore", ADA]).fails(67).contains("first"));
        node.write("users", &users());
        node.roost(&["restore", ADA]).ok();
        let counts =
            |view: &[(String, usize, _)]| view.iter().map(|(_, count, _)| *count).collect::<Vec<_>>();
        assert_eq!(counts(&view(&imap(&node))), counts(&before));
        assert_owned_by_ada(&node);
    }
}

#[test]
fn encryption_and_a_second_site_work() {
    if !has_root() {
        return;
    }
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    for site in [&mut a, &mut b] {
        let keys = encryption_keys(&site.path("site"), P256);
        create_homes(site);
        site.edit_config("[mail]\n", &format!("[mail]\n{OWNER}\n{keys}\n"));
        site.start_again();
    }

    fill(&imap(&a));
    eventually("site b has it", || (view(&imap(&b)) == view(&imap(&a))).then_some(()));
    for site in [&a, &b] {
        assert_owned_by_ada(site);
        assert_eq!(shell(site, "grep -rli marmalade home || true"), "");
    }

    a.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();

    let files = || shell(&b, "find home/ada -mindepth 1");
    let emptied = testkit::wait::until(TIMEOUT, || files().is_empty().then_some(()));
    assert!(emptied.is_some(), "site b has kept:\n{}", files());

    // Ada's uid cannot remove the home itself, and she is still listed.
    super::deletion::restart_and_scan(&mut b);
    assert_eq!(shell(&b, "find home/ada -mindepth 1"), "");
}

#[test]
#[ignore = "qualify: it starts an S3 server"]
fn objects_work() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let keys = bucket_keys(([127, 0, 0, 1], server.port).into()) + "format = \"objects\"";
    let Some(mut node) = start(&keys) else { return };
    fill(&imap(&node));
    let before = view(&imap(&node));

    node.stop();
    node.start_again();
    assert_eq!(view(&imap(&node)), before);
    assert_owned_by_ada(&node);
}

#[test]
fn an_account_from_before_the_setting_stays_below_the_mail_root() {
    let Some(mut node) = has_root().then(Node::start) else { return };
    assert_eq!(deliver(&node, ADA, "before"), 250);

    node.stop();
    create_homes(&node);
    node.edit_config("[mail]\n", &format!("[mail]\n{OWNER}\n"));
    node.start_again();
    assert_eq!(deliver(&node, ADA, "after"), 250);
    assert_eq!(node.inbox_subjects(ADA), ["before", "after"]);
    assert_eq!(shell(&node, "ls -A home/ada"), "");
}

#[test]
fn a_system_user_is_renamed_with_the_home() {
    let Some(node) = start("") else { return };
    assert_eq!(deliver(&node, ADA, "before"), 250);

    shell(&node, "mv home/ada home/eve");
    node.write("users", &line("eve@example.org", 61_001, "eve"));
    node.roost(&["account", "rename", ADA, "eve@example.org"]).ok();
    assert_eq!(deliver(&node, "eve@example.org", "after"), 250);
    assert_eq!(node.inbox_subjects("eve@example.org"), ["before", "after"]);
}

#[test]
fn a_low_uid_or_the_root_group_is_refused() {
    let Some(node) = start("first_valid_uid = 61002") else { return };
    assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "one")), [451, 250]);
    assert!(node.roost(&["quota", "get", ADA]).fails(75).contains("below mail.first_valid_uid"));

    for ids in ["0:0", "61002:0", "61002:"] {
        node.write("users", &users().replace("61002:61002", ids));
        assert_eq!(deliver(&node, GRACE, "two"), 451, "{ids}");
    }
    assert_eq!(shell(&node, "ls -A home/ada"), "");

    let status =
        shell(&node, &format!("grep -h '^Seccomp:\\|^CapPrm:' /proc/{}/task/*/status | sort -u", node.pid()));
    assert_eq!(status, "CapPrm:\t00000000000000c0\nSeccomp:\t2\n");
}

/// Each of these leads to Grace's mail or to the site's files. Root makes those that need a copy of hers.
const FORGERIES: [&str; 8] = [
    "$ADA ln -s ../grace/Maildir home/ada/Maildir",
    "$ADA ln -s ../grace/.roost home/ada/.roost",
    "$ADA mkdir -p home/ada/Maildir/cur; $ADA ln -s ../../grace/Maildir home/ada/Maildir/.Theirs",
    "$ADA mkdir -p home/ada/Maildir/cur; $ADA ln -s $PWD/home/grace/Maildir/*/1* home/ada/Maildir/cur/1.x:2,",
    "$ADA mkdir -p home/ada/Maildir/cur; $ADA ln -s $PWD/mail/.roost/secret home/ada/Maildir/cur/1.x:2,",
    "$ADA mkdir home/ada/.roost; printf 'maildir\\nmaildir++\\n%s\\n' $PWD/home/grace/Maildir > home/ada/.roost/location",
    "cp -a home/grace/.roost home/ada; chown -R 61001 home/ada",
    "$ADA mkdir home/ada/.roost; $ADA mkfifo home/ada/.roost/location",
];

#[test]
fn a_link_or_a_forged_state_directory_reaches_no_other_account() {
    let Some(mut node) = start("") else { return };
    assert_eq!(deliver(&node, GRACE, "confidential"), 250);
    node.stop();
    node.write("mail/.roost/secret", "Subject: confidential\n\n");
    node.take_ownership("mail");
    shell(&node, "cp -a mail mail.saved && cp -a state state.saved");

    for forgery in FORGERIES {
        println!("{forgery}");
        shell(&node, "rm -r mail state && cp -a mail.saved mail && cp -a state.saved state");
        shell(&node, &format!("set -e; ADA='{AS_ADA}'; find home/ada -mindepth 1 -delete; {forgery}"));
        node.start_again();

        deliver(&node, ADA, "for Ada");
        let read = node.roost(&["fetch", ADA, "text", "all"]);
        assert!(!read.stdout.contains("confidential"), "{read:?}");
        node.roost(&["expunge", ADA, "mailbox", "*", "all"]);
        node.roost(&["account", "delete", ADA, "--yes"]);

        assert_eq!(node.inbox_subjects(GRACE), ["confidential"]);
        node.stop();
        assert!(node.path("mail/.roost/secret").exists());
    }
}

#[test]
#[ignore = "qualify: founds and rebuilds a site, which takes a minute"]
fn a_cluster_fails_over_and_is_rebuilt() {
    if !has_root() {
        return;
    }
    let mut nodes = Nodes::prepare(3, 3, 1);
    let home = nodes.path("home");
    let user = user(0);
    std::fs::create_dir(&home).unwrap();
    std::os::unix::fs::chown(&home, Some(61_001), None).unwrap();
    std::fs::set_permissions(&home, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    std::fs::write(nodes.path("users"), format!("{user}:{{PLAIN}}x:61001:61001::{}::\n", home.display()))
        .unwrap();
    (1..=3).for_each(|id| nodes.edit(id, "[mail]\n", &format!("[mail]\n{OWNER}\n")));

    let start_all = |nodes: &mut Nodes| {
        (1..=3).for_each(|id| nodes.launch(id));
        (1..=3).for_each(|id| nodes.wait_ready(id));
    };
    start_all(&mut nodes);
    (1..=3).for_each(|id| nodes.save(id, &user, &format!("Subject: {id}\n\n{}", "line\n".repeat(40_000))));
    let read = |nodes: &Nodes, id| nodes.roost(id, &["fetch", &user, "uid text", "all"]).ok();
    let before = read(&nodes, 1);

    let owner = nodes.owner(1, &user);
    nodes.stop(owner);
    assert!(read(&nodes, owner % 3 + 1) == before);

    for id in 1..=3 {
        if id != owner {
            nodes.kill(id);
        }
        std::fs::remove_dir_all(nodes.path(&format!("a{id}/state"))).unwrap();
    }
    let config = nodes.path("a1/roost.toml");
    let rebuilt = run(&["cluster", "rebuild", "--json", "--config", config.to_str().unwrap()], b"").json();
    assert_eq!(rebuilt["accounts"], 1);
    start_all(&mut nodes);
    assert!(read(&nodes, 2) == before);
}

#[test]
fn a_deleted_account_returns_with_its_uid() {
    let Some(node) = start(undelete::KEEP) else { return };
    deletion::deliver(&node, ADA, "former");
    undelete::delete(&node, ADA);
    assert_eq!(node.inbox_count(ADA), 0);

    undelete::undelete(&node, ADA);
    assert_eq!(node.inbox_subjects(ADA), ["former"]);
    assert_eq!(shell(&node, "grep -rl 'Subject: former' home mail").lines().count(), 1);
    assert_owned_by_ada(&node);
}
