//! Homes on further mounts, which are unmounted, full, hung, unsafe or another site's.

use std::process::Command;

use serde_json::Value;
use testkit::site::Site;
use testkit::socket::Endpoint;

use super::deletion::{deliver, start_with_mail_keys};
use super::{fsync_count, shell};
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, GRACE, Node, ROOST, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::traced::{Traced, is_possible};

const EVE: &str = "eve@example.org";
const DELETE: &str = "missing_home = \"delete\"\n";
const GRACE_ON_ROOT: &str = "grace@example.org:{PLAIN}secret\n";

/// Ada and Eve have their homes on the volume `v`, and only Ada has mail.
fn node_with(mounts: &Mounts, keys: &str) -> Node {
    let node = start_with_mail_keys(keys);
    node.set_users(mounts.user(ADA, "v/8/ada") + &mounts.user(EVE, "v/eve") + GRACE_ON_ROOT);
    deliver(&node, ADA, "old");
    node
}

#[track_caller]
fn assert_deferred(node: &Node, user: &str) {
    let reply = node.deliver_to(user, "refused");
    assert!(reply.starts_with('4'), "{user}: {reply}");
}

pub(super) fn wait_for_verdict(node: &Node, text: &str) {
    eventually(text, || node.roost(&["check"]).stdout.contains(text).then_some(()));
}

pub(super) fn listed(node: &Node, path: &str) -> Value {
    let list = node.roost(&["volume", "list", "--json"]).json();
    list["volumes"]
        .as_array()
        .unwrap()
        .iter()
        .find(|volume| volume["path"] == path)
        .cloned()
        .unwrap_or_default()
}

#[test]
fn a_second_site_is_kept_off_a_volume() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let first = node_with(&mounts, "format = \"mdbox\"");
    let second = Node::start();
    second.set_users(first.read("users"));

    assert_deferred(&second, ADA);
    assert_deferred(&second, EVE);
    deliver(&second, GRACE, "own");
    wait_for_verdict(&second, &format!("{} belongs to another site", mounts.path("v")));
    assert_eq!(first.inbox_subjects(ADA), ["old"]);
}

#[test]
fn nothing_is_created_or_deleted_under_a_bare_mount_point() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = node_with(&mounts, DELETE);
    shell(&node, &format!("ln -s {} mail/link", mounts.path("v")));
    let store = format!("store@example.org:{{PLAIN}}x::::::userdb_mail=maildir:{}\n", mounts.path("v/store"));
    node.set_users(node.read("users") + "link@example.org:{PLAIN}x::::link/home\n" + &store);

    mounts.unmount("v");
    for _ in 0..2 {
        for user in [EVE, ADA, "link@example.org", "store@example.org"] {
            assert_deferred(&node, user);
        }
        assert_ne!(node.roost(&["account", "delete", ADA, "--yes"]).code, 0);
        deliver(&node, GRACE, "served");
        wait_for_verdict(&node, &format!("{} is not mounted", mounts.path("v")));
        node.restart_adding("");
    }
    assert_eq!(shell(&node, &format!("ls -A {}", mounts.path("v"))), "");

    assert_deferred(&node, ADA);
    mounts.mount("v");
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
    wait_for_verdict(&node, "OK: well");

    shell(&node, &format!("rm -r {}", mounts.path("v/8/ada")));
    deliver(&node, ADA, "next");
    assert_eq!(node.inbox_subjects(ADA), ["next"]);
}

#[test]
fn a_site_without_a_list_learns_its_volumes_and_deletes_nothing_before() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = node_with(&mounts, DELETE);
    deliver(&node, EVE, "old");
    node.stop();
    shell(&node, &format!("rm -rf mail/.roost/volumes {}", mounts.path("v/.roost-volume")));

    mounts.unmount("v");
    node.start_again();
    assert_deferred(&node, ADA);
    assert_deferred(&node, EVE);

    mounts.mount("v");
    node.restart_adding("");
    eventually("a marker", || mounts.has("v/.roost-volume/marker").then_some(()));
    assert_eq!(listed(&node, &mounts.path("v"))["accounts"], 2);
    assert_eq!(node.inbox_subjects(EVE), ["old"]);
}

#[test]
fn a_volume_whose_top_is_roots_is_guarded_by_its_mount() {
    let Some(mounts) = Mounts::of(&[]) else { return };
    mounts.add("v", "size=64m,mode=755");
    assert!(Command::new("mkdir").args(["-m777", &mounts.path("v/8")]).status().unwrap().success());
    let node = node_with(&mounts, DELETE);
    wait_for_verdict(&node, "OK: well");

    mounts.unmount("v");
    assert_deferred(&node, ADA);
    assert_deferred(&node, EVE);
    mounts.mount("v");
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
}

#[test]
fn a_lost_volume_is_replaced_by_the_operator_and_filled_from_the_backup() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = node_with(&mounts, DELETE);
    deliver(&node, EVE, "old");
    node.restart_adding("[backup]\nto = \"backup\"");
    node.roost(&["backup", "create", "-A"]).ok();

    mounts.unmount("v");
    mounts.add("v", "size=64m,mode=777");
    assert_deferred(&node, ADA);
    shell(&node, &format!("install -d -o nobody {}", mounts.path("v/.roost-volume")));
    eventually("the new volume", || {
        (listed(&node, &mounts.path("v"))["nodes"][0]["state"] == "ok").then_some(())
    });

    assert_deferred(&node, EVE);
    node.roost(&["restore", "-A", "--accept-loss"]).ok();
    assert_eq!([node.inbox_subjects(ADA), node.inbox_subjects(EVE)], [["old"], ["old"]]);
}

#[test]
fn a_hung_volume_defers_only_its_users_even_if_nobody_knows_them_yet() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let node = Node::start();
    let users: Vec<_> = (0..80).map(|number| format!("u{number}@example.org")).collect();
    node.set_users(
        users.iter().map(|user| mounts.user(user, &format!("v/{user}"))).collect::<String>() + GRACE_ON_ROOT,
    );

    let hung = mounts.hang("v");
    let mut waiting = Vec::new();
    for user in &users {
        let mut mta = node.connect("lmtp");
        mta.request("LHLO x\r\nMAIL FROM:<>", "250 2.1.0");
        mta.send_line(&format!("RCPT TO:<{user}>"));
        waiting.push(mta);
    }
    deliver(&node, GRACE, "served");
    for mta in &mut waiting {
        mta.read_until("451 ");
    }
    wait_for_verdict(
        &node,
        &format!("WARNING: degraded: on node a1, the volume {} has not answered", mounts.path("v")),
    );

    drop(hung);
    mounts.unmount("v");
    wait_for_verdict(&node, "OK: well");
    deliver(&node, &users[0], "served");
}

#[test]
fn each_volume_keeps_a_reserve_of_bytes_and_inodes() {
    let Some(mounts) = Mounts::of(&[]) else { return };
    mounts.add("v", "size=16m,nr_inodes=1000,mode=777");
    let node = node_with(&mounts, "");
    let path = mounts.path("v");

    for fill in ["fallocate -l 15500k filler", "seq -f filler%g $(($(stat -fc %d .) - 20)) | xargs touch"] {
        shell(&node, &format!("cd {path} && {fill}"));
        wait_for_verdict(&node, &format!("the volume {path} is full"));
        assert!(node.deliver_to(ADA, "refused").starts_with("452"), "{fill}");
        deliver(&node, GRACE, "served");
        node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();

        shell(&node, &format!("rm {path}/filler*"));
        wait_for_verdict(&node, "OK: well");
        deliver(&node, ADA, "new");
    }
}

#[test]
fn removed_mail_leaves_a_maildir_whose_home_is_on_another_volume_and_can_return() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = Node::start();
    let store = mounts.path("v/ada");
    node.set_users(format!("{ADA}:{{PLAIN}}x::::::userdb_mail=maildir:{store}\n"));
    deliver(&node, ADA, "expunged");
    node.roost(&["mailbox", "create", ADA, "Box"]).ok();
    node.save(ADA, "Box", "Subject: deleted\r\n\r\n");

    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
    node.connect("imap").request(&format!("a LOGIN {ADA} x\r\nb DELETE Box"), "b OK");
    node.restart_adding("");
    assert_eq!(shell(&node, &format!("grep -rl Subject {store} || true")), "");
    assert!(!mounts.has("v/ada/.Box"));

    node.roost(&["undo", ADA, "--since", "1h", "--include-operator"]).ok();
    assert_eq!([node.count_in("INBOX"), node.count_in("Box")], [1, 1]);
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn a_full_root_refuses_only_its_own_users() {
    let Some(mounts) = Mounts::of(&["root", "v"]) else { return };
    let mut node = Node::prepare();
    shell(&node, &format!("ln -s {} mail", mounts.path("root")));
    node.set_users(mounts.user(ADA, "v/ada") + GRACE_ON_ROOT);
    node.start_again();
    fsync_count::deliver(&node, &[ADA, GRACE], 1);

    eventually("the root has a ballast", || mounts.has("root/.roost/ballast").then_some(()));
    shell(&node, "fallocate -l $(($(df -k --output=avail mail/ | tail -1) - 900))k mail/filler");
    wait_for_verdict(&node, "the mail volume is full");
    assert!(node.deliver_to(GRACE, "refused").starts_with("452"));
    fsync_count::deliver(&node, &[ADA], 4000);
    shell(&node, "cat /dev/zero >> mail/filler || true");
    deliver(&node, ADA, "served");
}

#[test]
fn mail_can_be_deleted_on_a_small_volume_that_is_full_at_the_start() {
    let Some(mounts) = Mounts::of(&[]) else { return };
    mounts.add("v", "size=16m,mode=777");
    let mut node = node_with(&mounts, "");
    eventually("the volume has a ballast", || mounts.has("v/.roost-volume/ballast").then_some(()));

    node.stop();
    shell(&node, &format!("cat /dev/zero > {} || true", mounts.path("v/filler")));
    node.start_again();
    wait_for_verdict(&node, "is full");

    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
    assert_eq!(node.inbox_count(ADA), 0);
}

/// A mount of one home stands in for a quota: no monitor watches it, and it has no ballast. On ext4, directories
/// take blocks too.
#[test]
fn a_user_at_her_filesystem_quota_deletes_mail_and_gets_the_next_message() {
    let tmpfs = "mount -t tmpfs -o size=3m tmpfs";
    let ext4 = "mkfs.ext4 -q -m 0 -b 4096 -O ^has_journal disk 4M && mount -o loop disk";
    let cases = [("maildir", tmpfs, "closed"), ("maildir", ext4, "closed"), ("maildir", ext4, "purged")];
    for (format, mount, state) in
        cases.into_iter().chain([("mdbox", tmpfs, "closed"), ("maildir", ext4, "open")])
    {
        println!("{format}, {state}: {mount}");
        let Some(mounts) = Mounts::of(&[]) else { return };
        let mut node = start_with_mail_keys(&format!("format = \"{format}\""));
        let home = mounts.path("ada");
        shell(&node, &format!("mkdir {home} && {mount} {home} && chmod 777 {home}"));
        node.set_users(mounts.user(ADA, "ada"));

        let letter = format!("Subject: large\r\n\r\n{}", format!("{:998}\r\n", "").repeat(200));
        for _ in 0..3 {
            node.save(ADA, "INBOX", &letter);
        }
        if state == "closed" {
            node.restart_adding("");
        }
        shell(&node, &format!("cat /dev/zero > {home}/filler; sync; cat /dev/zero >> {home}/filler || true"));
        let saves = || node.roost_with(&["save", ADA], letter.as_bytes()).code == 0;
        assert!(!saves());

        let mut imap = Session::login_with(&Endpoint::Unix(node.path("run/imap")), ADA, "secret");
        for command in ["SELECT INBOX", "STORE 1:3 +FLAGS (\\Deleted)", "EXPUNGE"] {
            imap.request(command);
        }
        if state == "purged" {
            let purged = node.roost(&["purge", ADA, "--json"]).json();
            assert!(purged["bytes"].as_u64().unwrap() > 500_000, "{purged}");
        }
        assert!(saves());
        assert_eq!(node.inbox_count(ADA), 1);
        assert_eq!(std::fs::metadata(format!("{home}/.roost/reserve")).unwrap().len(), 64 << 10);

        node.stop();
        shell(&node, &format!("umount {home}"));
    }
}

#[test]
fn a_mount_option_that_can_lose_mail_is_refused_on_every_volume() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let node = Node::start();
    let path = mounts.path("v");
    shell(&node, &format!("mkfs.ext4 -q disk 32M && mount -o loop disk {path} && chmod 777 {path}"));
    node.set_users(mounts.user(ADA, "v/ada"));
    deliver(&node, ADA, "old");

    shell(&node, &format!("mount -o remount,nobarrier {path}"));
    assert_deferred(&node, ADA);
    wait_for_verdict(&node, &format!("{path} can lose mail"));
    let doctor = node.roost(&["doctor", "--config", node.path("roost.toml").to_str().unwrap()]);
    assert!(doctor.code == 1 && doctor.stdout.contains(&format!("{path}: ext4")), "{doctor:?}");

    shell(&node, &format!("mount -o remount,barrier {path}"));
    wait_for_verdict(&node, "OK: well");
    deliver(&node, ADA, "new");
}

#[test]
fn the_verdict_and_the_metrics_name_the_alternative_storage() {
    let Some(mounts) = Mounts::of(&["old"]) else { return };
    let path = mounts.path("old");
    let keys = format!("format = \"sdbox\"\nalternative = \"{path}\"");
    let node = Node::prepare().with_mail(&keys).with_listen("admin_http = [\"127.0.0.1:0\"]").started();
    deliver(&node, ADA, "old");
    node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();

    mounts.unmount("old");
    wait_for_verdict(&node, &format!("the alternative storage {path} is not mounted"));
    assert!(node.http_get("/metrics").contains(&format!("roost_volume_up{{volume=\"{path}\"}} 0")));
    deliver(&node, ADA, "new");
}

#[test]
fn a_delivery_takes_no_more_file_calls_on_another_volume_than_on_the_root() {
    let Some(mounts) = Mounts::of(&["root", "v"]).filter(|_| is_possible()) else { return };
    let mut node = Node::prepare();
    shell(&node, &format!("ln -s {} mail", mounts.path("root")));
    node.set_users(mounts.user(ADA, "v/example.org/ada") + GRACE_ON_ROOT);
    node.start_again();

    let calls = |user| {
        fsync_count::deliver(&node, &[user], 1);
        let traced = Traced::attach(&node, None);
        (0..20).for_each(|_| fsync_count::deliver(&node, &[user], 1));
        let trace = traced.finish(false);
        shell(&node, "rm -r trace");
        trace.steps_below("/example.org/").len()
            + trace.steps_below("/spool/").iter().filter(|step| step.call != "linkat").count()
    };
    // A probe of the root writes to the spool, and can add its calls to any one count.
    let [on_volume, on_root] = [ADA, GRACE].map(|user| [user; 4].map(calls).into_iter().min().unwrap());
    assert!((20..=on_root).contains(&on_volume), "{on_volume} against {on_root}");
}

#[test]
fn a_node_that_lacks_a_mount_gives_its_accounts_to_the_others() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let [mut site] = Site::builder(ROOST).users(&[ADA]).start([3]).unwrap();
    let users: Vec<_> = (0..12).map(|number| format!("u{number}@example.org")).collect();
    let lines: String = users.iter().map(|user| mounts.user(user, &format!("v/{user}"))).collect();
    std::fs::write(site.path("users"), lines).unwrap();
    site.nodes[0].deliver(&users[0], b"Subject: first\r\n\r\n").unwrap();

    let mut blind = Command::new("unshare");
    blind.args(["--mount", "sh", "-c", "umount \"$0\" && exec \"$@\"", &mounts.path("v"), ROOST]);
    site.nodes[2].launch_with(|config, log| testkit::roost::serve(&mut blind, config, log)).unwrap();
    eventually("node 3 steps aside", || {
        site.nodes[2].log().contains("hands its accounts to the others").then_some(())
    });

    for user in &users {
        eventually(user, || site.nodes[0].deliver(user, b"Subject: served\r\n\r\n").ok());
        assert!(mounts.has(&format!("v/{user}/.roost")));
    }
    let verdict = site.nodes[0].run("check", "").unwrap().combined_output();
    assert!(
        verdict.contains(&format!("on node a3, the volume {} is not mounted", mounts.path("v"))),
        "{verdict}"
    );
}
