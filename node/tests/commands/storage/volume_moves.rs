//! Accounts move to other volumes while they are served, by `roost account relocate` or by the operator's copy.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use testkit::client::jmap::Jmap;
use testkit::site::Site;

use super::deletion::{deliver, start_with_mail_keys};
use super::layouts::AROUND;
use super::volumes::{listed, wait_for_verdict};
use super::{fill, imap, shell, view};
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, GRACE, Node, ROOST, TIMEOUT, eventually};
use crate::fixtures::traced::{Fault, Traced, is_possible};

const RELOCATE: [&str; 4] = ["account", "relocate", ADA, "--json"];

/// Ada has a message in `v/ada`.
fn node_on(mounts: &Mounts, keys: &str) -> Node {
    let node = start_with_mail_keys(keys);
    node.set_users(mounts.user(ADA, "v/ada"));
    deliver(&node, ADA, "old");
    node
}

#[track_caller]
fn assert_emptied(node: &Node, mounts: &Mounts, volume: &str) {
    let find = format!(
        "find {} mail/.roost/moves -name .roost-volume -prune -o ! -type d -print",
        mounts.path(volume)
    );
    assert_eq!(shell(node, &find), "");
}

/// Repeats a request without a break until the move has ended. Returns how long each took.
fn repeat_during(request: impl Fn(usize), relocate: impl FnOnce() + Send) -> Vec<Duration> {
    std::thread::scope(|scope| {
        let moving = scope.spawn(relocate);
        let mut times = Vec::new();
        while !moving.is_finished() {
            let began = Instant::now();
            request(times.len());
            times.push(began.elapsed());
        }
        times
    })
}

#[test]
fn a_volume_is_emptied_and_forgotten_without_a_change_for_clients() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let mut node = node_on(&mounts, "");
    fill(&imap(&node));
    node.set_users(mounts.user(ADA, "w/ada"));
    deliver(&node, ADA, "between");
    let before = view(&imap(&node));

    let preview = node.roost(&["account", "relocate", "-A", "--dry-run"]).ok();
    assert!(preview.contains("would move") && !mounts.has("w/ada"), "{preview}");
    assert!(node.roost(&["volume", "forget", &mounts.path("v")]).fails(65).contains(ADA));

    node.roost(&["account", "relocate", "-A"]).ok();
    assert_emptied(&node, &mounts, "v");
    assert_eq!(listed(&node, &mounts.path("w"))["accounts"], 1);
    node.roost(&["volume", "forget", &mounts.path("v")]).ok();
    mounts.unmount("v");

    node.restart_adding("");
    assert_eq!(view(&imap(&node)), before);
    wait_for_verdict(&node, "OK: well");
}

#[test]
fn each_format_and_layout_moves_without_a_refused_delivery_or_an_ended_session() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = Node::start();
    let entries = [
        "@/a::userdb_mail=mdbox:~/mdbox",
        "@/b::userdb_mail=sdbox:~/sdbox",
        "@/c::userdb_mail=maildir:@/c/Maildir",
        "@/d/home::userdb_mail=maildir:@/d",
        "@/e::userdb_mail=maildir:@/stores/e",
        "::userdb_mail=maildir:@/f",
        "::userdb_mail=mdbox:@/g",
        "@/h::userdb_mail=maildir:~",
    ];
    for (number, entry) in entries.iter().enumerate() {
        let user = &format!("u{number}@example.org");
        let name_volume = |volume| {
            node.set_users(format!("{user}:{{PLAIN}}x::::{}\n", entry.replace('@', &mounts.path(volume))))
        };
        name_volume("v");
        deliver(&node, user, "old");
        name_volume("w");
        let mut client = node.connect("imap");
        client.request(&format!("a LOGIN {user} x\r\nb SELECT INBOX"), "b OK");

        let relocate =
            || assert!(node.roost(&["account", "relocate", "-A"]).ok().contains("moved"), "{entry}");
        let count = repeat_during(|number| deliver(&node, user, &format!("m{number}")), relocate).len();
        client.request("c NOOP", "c OK");
        let fetched = client.request("d UID FETCH 1:* BODY[]", "d OK");
        assert_eq!(fetched.matches("Subject: ").count(), count + 1, "{entry}");
        assert_emptied(&node, &mounts, "v");
        node.roost(&["verify", user]).ok();
    }
}

#[test]
fn an_account_moves_through_any_node_and_keeps_replicating() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let builder = Site::builder(ROOST).users(&[ADA]).adjust(|node| {
        if node.site == 'a' {
            node.paths.users = mounts.path("users").into();
        }
    });
    let name_home = |home| {
        std::fs::write(mounts.path("new"), mounts.user(ADA, home)).unwrap();
        std::fs::rename(mounts.path("new"), mounts.path("users")).unwrap();
    };
    name_home("v/ada");
    let [a, b] = builder.start([3, 1]).unwrap();
    let deliver = |number: usize| {
        a.nodes[number % 3]
            .deliver(ADA, format!("Subject: {}\r\n\r\n", rand::random::<u64>()).as_bytes())
            .unwrap();
    };
    deliver(0);

    let mut count = 1;
    for (node, home) in a.nodes.iter().zip(["w/ada", "v/ada", "v/other"]) {
        name_home(home);
        let relocate = || {
            node.insist(&format!("account relocate {ADA}")).unwrap();
            for asked in &a.nodes {
                let listed = asked.insist(&format!("account list {ADA}")).unwrap();
                assert_eq!(listed[0]["places"][0]["path"], mounts.path(home), "at {}", asked.name());
            }
        };
        count += repeat_during(deliver, relocate).len();
        assert!(mounts.has(&format!("{home}/.roost")));
    }
    for site in [&a, &b] {
        let found = || site.nodes[0].json(&format!("fetch {ADA} uid mailbox INBOX")).ok();
        eventually("all mail", || (found()?.as_array()?.len() == count).then_some(()));
    }
}

#[test]
fn uploads_and_sieve_work_during_a_move() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let [site] = Site::builder(ROOST).users(&[ADA]).start([1]).unwrap();
    let node = &site.nodes[0];
    std::fs::write(site.path("users"), mounts.user(ADA, "v/ada")).unwrap();
    let script = "require \"body\"; if body :contains \"never\" { discard; }";
    assert!(node.persist(&format!("sieve put {ADA} rules"), script).unwrap().status.success());
    node.insist(&format!("sieve activate {ADA} rules")).unwrap();

    let jmap = RefCell::new(Jmap::login(node.jmap, ADA, "secret", TIMEOUT).unwrap());
    let upload = |number: usize| {
        let blob = jmap.borrow_mut().upload(&number.to_be_bytes()).unwrap();
        assert_eq!(jmap.borrow_mut().download(&blob).unwrap(), number.to_be_bytes());
    };
    let deliver = |_| node.deliver(ADA, b"Subject: filtered\r\n\r\ntext\r\n").unwrap();
    for [from, to] in [["v/ada", "w/ada1"], ["w/ada1", "v/ada22"], ["v/ada22", "w/ada333"]] {
        std::fs::write(site.path("users"), mounts.user(ADA, to)).unwrap();
        let relocate = || drop(node.json(&format!("account relocate {ADA}")).unwrap());
        repeat_during(upload, || drop(repeat_during(deliver, relocate)));
        assert!(!mounts.has(from) && mounts.has(to));
    }
}

#[test]
fn a_renamed_or_undeleted_account_moves_too() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = node_on(&mounts, "keep_deleted = \"1d\"");
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    node.roost(&["account", "undelete", ADA]).ok();
    node.set_users(mounts.user(ADA, "w/ada"));
    deliver(&node, ADA, "between");
    node.roost(&RELOCATE).ok();

    node.roost(&["account", "rename", ADA, GRACE]).ok();
    node.set_users(mounts.user(GRACE, "v/grace"));
    assert_eq!(node.inbox_count(GRACE), 2);
    node.roost(&["account", "relocate", "-A"]).ok();
    assert_emptied(&node, &mounts, "w");
    assert_eq!(node.inbox_subjects(GRACE), ["old", "between"]);
}

#[test]
fn a_deleted_accounts_files_stay_when_the_next_account_of_its_home_moves() {
    for (keys, other) in [(AROUND.keys, "w/ada/home"), (AROUND.keys, "v/other/home"), ("", "v/other/home")] {
        let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
        let node = start_with_mail_keys(&format!("{keys}\nkeep_deleted = \"1d\""));
        node.set_users(mounts.user(ADA, "v/ada/home"));
        deliver(&node, ADA, "deleted");
        node.roost(&["account", "delete", ADA, "--yes"]).ok();
        let kept = || shell(&node, &format!("find {} -path '*/roost-deleted-*' | sort", mounts.path("v")));
        let before = kept();
        assert!(before.contains("home/roost-deleted-"), "{before}");
        deliver(&node, ADA, "next");

        for home in [other, "v/ada/home"] {
            node.set_users(mounts.user(ADA, home));
            node.roost(&RELOCATE).ok();
            assert!(mounts.has(&format!("{home}/.roost")));
            assert_eq!(node.inbox_subjects(ADA), ["next"]);
            assert_eq!(kept(), before);
        }
        wait_for_verdict(&node, "OK: well");
    }
}

#[test]
fn an_account_moves_only_together_with_its_alias() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let mut node = node_on(&mounts, "");
    node.set_users(mounts.user(GRACE, "v/ada") + &mounts.user(ADA, "w/ada"));
    assert!(node.roost(&RELOCATE[..3]).fails(73).contains(GRACE));
    assert!(node.connect("imap").command(&format!("a LOGIN {ADA} secret"), "a ").contains("a NO"));

    node.set_users(mounts.user(GRACE, "w/ada") + &mounts.user(ADA, "w/ada"));
    node.restart_adding("");
    deliver(&node, GRACE, "alias");
    node.roost(&RELOCATE).ok();
    assert_eq!(node.inbox_subjects(GRACE), ["old", "alias"]);
    assert_emptied(&node, &mounts, "v");
}

#[test]
fn an_encrypted_account_with_alternative_storage_moves_and_is_backed_up_again() {
    let Some(mounts) = Mounts::of(&["v", "w", "old"]) else { return };
    let node = Node::prepare();
    shell(
        &node,
        "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem && openssl pkey -in key.pem -pubout -out key.pub",
    );
    let keys = format!(
        "format = \"mdbox\"\nalternative = \"{}\"\n[mail.encryption]\npublic_key = \"key.pub\"\nprivate_keys = [\"key.pem\"]",
        mounts.path("old")
    );
    let node = node.with_mail(&keys).with_sections("[backup]\nto = \"backup\"").started();
    node.set_users(mounts.user(ADA, "v/ada"));
    fill(&imap(&node));
    node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();
    deliver(&node, ADA, "marmalade");
    node.roost(&["backup", "create", "-A"]).ok();
    let before = view(&imap(&node));

    node.set_users(mounts.user(ADA, "w/ada"));
    node.roost(&RELOCATE).ok();
    assert_emptied(&node, &mounts, "v");
    node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();
    node.roost(&["backup", "create", "-A"]).ok();
    assert_eq!(view(&imap(&node)), before);
    assert_eq!(shell(&node, &format!("grep -rl marmalade {} || true", mounts.path(""))), "");
}

#[test]
fn a_home_with_its_users_uid_moves_into_a_directory_that_root_has_made() {
    let Some(mounts) = Mounts::of(&[]) else { return };
    let node = start_with_mail_keys("owner = \"userdb\"");
    for volume in ["v", "w"] {
        mounts.add(volume, "size=64m,mode=755");
        let home = mounts.path(&format!("{volume}/ada"));
        shell(&node, &format!("install -d -m 700 -o 5001 -g 5001 {home}"));
        node.set_users(format!("{ADA}:{{PLAIN}}secret:5001:5001::{home}\n"));
        deliver(&node, ADA, volume);
    }

    node.roost(&RELOCATE).ok();
    assert_emptied(&node, &mounts, "v");
    assert_eq!(shell(&node, &format!("find {} ! -uid 5001", mounts.path("w/ada"))), "");
    assert_eq!(node.inbox_subjects(ADA), ["v", "w"]);
}

#[test]
fn a_target_that_is_too_small_occupied_or_unmounted_is_refused() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    mounts.add("small", "size=2m,mode=777");
    let node = node_on(&mounts, "");
    shell(
        &node,
        &format!(
            "cd {} && fallocate -l 1500k v/ada/large && mkdir w/ada && echo 1 > w/ada/file",
            mounts.path("")
        ),
    );

    for (home, why) in [("small/ada", "has no room"), ("w/ada", "exists already"), ("w/other", "/w")] {
        if home == "w/other" {
            mounts.unmount("w");
        }
        node.set_users(mounts.user(ADA, home));
        for more in [&["--dry-run"][..], &[]] {
            let error = node.roost(&[&RELOCATE[..3], more].concat()).fails(73);
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(node.inbox_subjects(ADA), ["old"]);
    }
    assert!(!mounts.has("small/ada") && !mounts.has("w/other"));
}

#[test]
fn the_operators_copy_becomes_the_home_only_if_it_lacks_nothing() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = node_on(&mounts, "");
    let on_mounts = |script| shell(&node, &format!("cd {} && {script}", mounts.path("")));

    on_mounts("cp -a v/ada w/ && rm -r w/ada/.roost");
    node.set_users(mounts.user(ADA, "w/ada"));
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
    wait_for_verdict(&node, "is still in its old home");

    on_mounts("rm w/ada/Maildir/new/* && cp -a v/ada/.roost w/ada/");
    deliver(&node, ADA, "partial");
    deliver(&node, ADA, "outdated");
    wait_for_verdict(&node, "is still in its old home");

    on_mounts("rm -r w/ada && cp -a v/ada w/");
    deliver(&node, ADA, "exact");
    on_mounts("rm -r v/ada");
    assert_eq!(node.inbox_subjects(ADA), ["old", "partial", "outdated", "exact"]);
    wait_for_verdict(&node, "OK: well");
}

/// The gate takes a few of the steps. Qualification takes each one, and so does `ROOST_KILL_STEPS=1000`.
#[test]
fn a_kill_at_any_step_leaves_a_whole_home_and_a_repeat_finishes_the_move() {
    let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
    let mut node = Node::start();
    let mut round = 0;
    let mut run = |fault| {
        round += 1;
        let user = &format!("u{round}@example.org");
        node.set_users(mounts.user(user, &format!("v/{user}")));
        deliver(&node, user, "old");
        node.set_users(mounts.user(user, &format!("w/{user}")));
        listed(&node, "");

        let traced = Traced::attach(&node, fault);
        let output = node.roost(&["account", "relocate", user]);
        node.signal(Signal::SIGKILL);
        let trace = traced.finish(true);
        println!("killed at {fault:?}: exit code {}", output.code);
        node.kill();
        shell(&node, "rm -r trace");

        node.start_again();
        deliver(&node, user, "new");
        node.roost(&["account", "relocate", "-A"]).ok();
        assert_eq!(node.inbox_subjects(user), ["old", "new"]);
        assert!(!mounts.has(&format!("v/{user}")));
        assert_eq!(shell(&node, &format!("find {} -name '..roost-move*'", mounts.path("w"))), "");
        trace
    };

    let mut steps = run(None).steps_below("@example.org");
    steps.retain(|step| Fault::Kill.can_hit(step));
    steps.dedup_by_key(|step| (step.call.clone(), step.number));
    let stride = steps.len().div_ceil(testkit::size("ROOST_KILL_STEPS", 6, 1000) as usize);
    for step in steps.iter().skip(testkit::seed(0) as usize % stride).step_by(stride) {
        run(Some((Fault::Kill, step)));
    }
}

/// Kills the node when the account has its new home, but the old one is still whole.
fn kill_after_the_switch(node: &mut Node, mounts: &Mounts) {
    node.set_users(mounts.user(ADA, "w/ada"));
    let traced = Traced::kill_at_sync(node, &node.path("mail/.roost/catalog"), 1);
    assert_ne!(node.roost(&RELOCATE).code, 0);
    traced.finish(true);
    node.kill();
    assert!(mounts.has("v/ada/.roost") && mounts.has("w/ada/.roost"));
}

#[test]
fn an_old_home_that_has_got_mail_since_the_move_is_not_removed() {
    let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
    let mut node = node_on(&mounts, "");
    kill_after_the_switch(&mut node, &mounts);
    node.start_again();
    node.write(&mounts.path("v/ada/Maildir/new/1.late"), "Subject: late\n\n");

    assert!(node.roost(&RELOCATE[..3]).fails(73).contains("has changed since"));
    assert!(mounts.has("v/ada/Maildir/new/1.late"));
    wait_for_verdict(&node, &mounts.path("v/ada/Maildir/new"));

    shell(&node, &format!("rm -r {}", mounts.path("v/ada")));
    wait_for_verdict(&node, "OK: well");
    node.roost(&RELOCATE).ok();
}

#[test]
fn an_old_home_stays_if_the_new_one_lacks_a_message_and_goes_if_its_user_has_removed_that() {
    for format in ["maildir", "mdbox", "sdbox"] {
        let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
        let mut node = node_on(&mounts, &format!("format = \"{format}\""));
        kill_after_the_switch(&mut node, &mounts);
        let find = format!("grep -rl 'Subject: old' {}", mounts.path("w"));
        let file = shell(&node, &find).trim().to_owned();
        shell(&node, &format!("mv {file} lost"));
        node.start_again();

        assert!(node.roost(&RELOCATE[..3]).fails(73).contains("the account lacks it"), "{format}");
        wait_for_verdict(&node, "may have the only copy");
        shell(&node, &format!("mv lost {file}"));
        node.roost(&RELOCATE).ok();
        assert_emptied(&node, &mounts, "v");
    }

    let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
    let mut node = node_on(&mounts, "hold = \"0s\"");
    kill_after_the_switch(&mut node, &mounts);
    node.start_again();
    node.roost(&["expunge", ADA, "all"]).ok();
    node.stop();
    shell(&node, &format!("grep -rl 'Subject: old' {} | xargs rm", mounts.path("w")));
    node.start_again();
    node.roost(&RELOCATE).ok();
    assert_emptied(&node, &mounts, "v");
}

#[test]
fn a_deletion_removes_both_homes_of_an_interrupted_move() {
    let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
    let mut node = node_on(&mounts, "");
    kill_after_the_switch(&mut node, &mounts);
    node.start_again();

    node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert_emptied(&node, &mounts, "v");
    assert_emptied(&node, &mounts, "w");
}

/// An owner was paused just before it wrote to the catalog, and does so after its successor has taken mail.
#[test]
fn a_stale_owners_switch_is_undone() {
    let Some(mounts) = Mounts::of(&["v", "w"]).filter(|_| is_possible()) else { return };
    let mut node = node_on(&mounts, "");
    shell(&node, "cp -a mail/.roost/catalog before");
    kill_after_the_switch(&mut node, &mounts);
    shell(&node, "mv mail/.roost/catalog late && mv before mail/.roost/catalog");
    node.start_again();
    deliver(&node, ADA, "successor");
    node.stop();

    shell(&node, "cp -a late/. mail/.roost/catalog");
    node.start_again();
    assert_eq!(node.inbox_subjects(ADA), ["old", "successor"]);
    node.roost(&RELOCATE).ok();
    assert_emptied(&node, &mounts, "v");
    assert_eq!(node.inbox_subjects(ADA), ["old", "successor"]);
}

#[test]
#[ignore = "qualify: adopts and copies 100,000 messages"]
fn the_pause_for_a_large_account_is_short() {
    const MESSAGES: usize = 100_000;
    let Some(mounts) = Mounts::of(&[]) else { return };
    mounts.add("v", "size=1g,mode=777");
    let node = Node::start();
    shell(
        &node,
        &format!("cd {} && mkdir -p ada/Maildir/cur ada/Maildir/new ada/Maildir/tmp", mounts.path("v")),
    );
    for number in 0..MESSAGES {
        let file = mounts.path(&format!("v/ada/Maildir/cur/{number}.old:2,S"));
        std::fs::write(file, format!("Subject: {number}\n\n")).unwrap();
    }
    node.take_ownership(&mounts.path("v/ada"));
    node.set_users(mounts.user(ADA, "v/ada"));
    node.roost(&["verify", ADA]).ok();

    node.set_users(format!("{ADA}:{{PLAIN}}secret\n"));
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret\r\nb SELECT INBOX"), "b OK");
    let client = RefCell::new(client);
    let deliver_and_flag = |number: usize| {
        deliver(&node, ADA, &format!("m{number}"));
        client.borrow_mut().request(&format!("c STORE {} +FLAGS (\\Flagged)", number + 1), "c OK");
        std::thread::sleep(Duration::from_millis(50));
    };
    let times = repeat_during(deliver_and_flag, || println!("{}", node.roost(&RELOCATE).ok()));

    assert_eq!(node.inbox_count(ADA), MESSAGES + times.len());
    let longest = times.into_iter().max().unwrap();
    println!("the longest wait was {longest:?}");
    testkit::time_limit("a delivery and a STORE during a move", longest, Duration::from_secs(2));
}

#[test]
fn a_renamed_account_is_copied_where_its_filesystem_refuses_the_rename() {
    let Some(mounts) = Mounts::of(&[]).filter(|mounts| mounts.add_xfs("v", &["one", "two"])) else { return };
    let node = Node::start();
    node.set_users(mounts.user(ADA, "v/one/ada"));
    deliver(&node, ADA, "old");

    node.set_users(mounts.user(GRACE, "v/two/grace"));
    node.roost(&["account", "rename", ADA, GRACE]);
    node.roost(&["account", "relocate", "-A"]).ok();

    assert!(mounts.has("v/two/grace/.roost") && !mounts.has("v/one/ada"));
    assert_eq!(node.inbox_subjects(GRACE), ["old"]);
    wait_for_verdict(&node, "OK: well");
}
