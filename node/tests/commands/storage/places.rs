//! A rename takes all places of an account along, and no name reaches a place that another account holds.

use super::deletion::deliver;
use super::layouts::{ADOPTED, ALL, ALTERNATIVE, APART, AROUND, files_with};
use super::shell;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::traced::{Fault, Traced, is_possible};

const NEW_ADA: &str = "ada@example.com";
const NEW_GRACE: &str = "grace@example.com";

/// Reads the bodies, because a cache may have the subjects.
#[track_caller]
fn assert_whole(node: &Node, user: &str, subjects: &[String]) {
    assert_eq!(node.inbox_subjects(user), subjects);
    node.roost(&["verify", user]).ok();
}

fn await_verdict(node: &Node, text: &str) {
    eventually(text, || node.roost(&["check"]).stdout.contains(text).then_some(()));
}

fn rename_domain(node: &Node) {
    node.roost(&["domain", "rename", "example.org", "example.com"]).ok();
}

#[test]
fn after_a_rename_the_old_domain_can_be_deleted_and_its_directories_removed() {
    for layout in ALL {
        let mut node = layout.start("");
        layout.set_users(&node, &[ADA, GRACE]);
        let of_ada = layout.fill(&node, ADA);
        let of_grace = layout.fill(&node, GRACE);

        // Grace has left, so no entry says where her account belongs.
        rename_domain(&node);
        layout.set_users(&node, &[NEW_ADA]);
        node.roost(&["account", "relocate", "-A"]).ok();
        let listed = node.roost(&["account", "list"]).ok();
        assert!(!listed.contains("example.org"), "{listed}");

        node.roost(&["domain", "delete", "example.org", "--yes", "--now"]).ok();
        node.stop();
        shell(&node, "find mail run/old -name example.org -prune -exec rm -r {} +");
        node.start_again();
        assert_whole(&node, NEW_ADA, &of_ada);
        assert_whole(&node, NEW_GRACE, &of_grace);

        for user in [NEW_ADA, NEW_GRACE] {
            node.roost(&["account", "delete", user, "--yes", "--now"]).ok();
        }
        assert_eq!(files_with(&node, "ada-") + &files_with(&node, "grace-"), "");
        assert_eq!(shell(&node, "ls mail/.roost/stores 2>/dev/null || true"), "", "all claims have ended");
    }
}

#[test]
fn an_old_name_neither_destroys_nor_reads_a_store_that_has_not_moved_yet() {
    for layout in [AROUND, APART] {
        let node = layout.start("");
        layout.set_users(&node, &[ADA]);
        let subjects = layout.fill(&node, ADA);
        node.roost(&["hold", "set", ADA, "--reason=case"]).ok();
        rename_domain(&node);

        // The default home of the old name is, or has, the store.
        layout.set_users(&node, &[GRACE]);
        node.roost(&["account", "delete", ADA, "--yes"]).fails(67);
        node.set_users(format!("{ADA}:{{PLAIN}}next\n"));
        let next_users = node.roost(&["fetch", ADA, "hdr.subject", "all"]);
        assert!(!next_users.stdout.contains("ada-"), "{next_users:?}");
        node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();

        assert_whole(&node, NEW_ADA, &subjects);
    }
}

#[test]
fn a_user_whose_entry_leads_into_the_store_of_another_gets_none_of_it() {
    let node = AROUND.start("");
    AROUND.set_users(&node, &[ADA]);
    let subjects = AROUND.fill(&node, ADA);
    let of_ada = node.read("users");
    let store = node.path("mail/example.org/ada");

    node.set_users(format!("{of_ada}{GRACE}:{{PLAIN}}x::::{}::userdb_mail=maildir:~\n", store.display()));
    assert!(node.roost(&["fetch", GRACE, "uid", "all"]).fails(75).contains("belongs to the account of ada@"));
    assert!(node.roost(&["account", "delete", GRACE, "--yes"]).ok().contains("belongs to ada@"));
    assert_whole(&node, ADA, &subjects);

    // A store inside a home has no claim.
    let node = Node::start();
    deliver(&node, ADA, "hers");
    let store = node.path("mail/example.org/ada/Maildir");
    node.set_users(format!(
        "{ADA}:{{PLAIN}}x\n{GRACE}:{{PLAIN}}x::::::userdb_mail=maildir:{}\n",
        store.display()
    ));
    deliver(&node, GRACE, "own");
    assert_eq!(node.inbox_subjects(GRACE), ["own"]);
    node.roost(&["account", "delete", GRACE, "--yes", "--now"]).ok();
    assert_whole(&node, ADA, &["hers".to_owned()]);
}

#[test]
fn a_deletion_leaves_a_store_that_only_a_name_leads_to() {
    let node = Node::start();
    shell(&node, "mkdir -p mail/example.org/alan/Maildir/new mail/example.org/alan/Maildir/tmp");
    node.write("mail/example.org/alan/Maildir/cur/1.old:2,", "Subject: whose\n\n");
    node.take_ownership("mail");

    let refusal = node.roost(&["account", "delete", "alan@example.org", "--yes"]).fails(65);
    assert!(refusal.contains("example.org/alan stays"), "{refusal}");
    assert!(node.path("mail/example.org/alan/Maildir/cur/1.old:2,").exists());

    node.set_users("alan@example.org:{PLAIN}x\n");
    node.roost(&["account", "delete", "alan@example.org", "--yes", "--now"]).ok();
    assert!(!node.path("mail/example.org/alan").exists());
}

#[test]
fn a_place_that_cannot_move_stays_in_use_and_is_named() {
    for (layout, taken, old) in [
        (APART, "mail/example.com/ada/Maildir", "mail/example.org/ada/Maildir"),
        (ALTERNATIVE, "run/old/example.com/ada/mdbox", "run/old/example.org/ada/mdbox"),
        (ADOPTED, "run/old/example.com/ada", "run/old/example.org/ada"),
    ] {
        let mut node = layout.start("");
        layout.set_users(&node, &[ADA]);
        let subjects = layout.fill(&node, ADA);
        node.write(&format!("{taken}/notes"), "in the way");
        node.take_ownership("mail");
        node.take_ownership("run/old");
        rename_domain(&node);
        layout.set_users(&node, &[NEW_ADA]);

        assert!(node.roost(&["account", "relocate", "-A"]).fails(73).contains(taken));
        node.stop();
        node.start_again();
        await_verdict(&node, old);
        assert!(node.roost(&["account", "list"]).ok().contains(old));
        assert_whole(&node, NEW_ADA, &subjects);

        shell(&node, &format!("rm {taken}/notes"));
        assert!(node.roost(&["account", "relocate", "-A"]).ok().contains(old));
        assert_whole(&node, NEW_ADA, &subjects);
        eventually("all is well", || (node.roost(&["check"]).code == 0).then_some(()));
    }
}

#[test]
fn a_deletion_frees_the_store_of_its_name_for_a_rename() {
    let node = APART.start("");
    APART.set_users(&node, &[ADA, GRACE]);
    APART.fill(&node, ADA);
    let subjects = APART.fill(&node, GRACE);
    for name in ["maildirfolder", "dovecot-uidvalidity.5f3a"] {
        node.write(&format!("mail/example.org/ada/Maildir/{name}"), "");
    }

    node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    APART.set_users(&node, &[ADA]);
    node.roost(&["account", "rename", GRACE, ADA]).ok();
    node.roost(&["account", "relocate", ADA]).ok();
    assert_whole(&node, ADA, &subjects);
    assert!(!node.path("mail/example.org/grace/Maildir").exists());
}

#[test]
fn a_domain_that_was_moved_by_hand_takes_the_stores_around_its_homes_along() {
    let mut node = AROUND.start("");
    AROUND.set_users(&node, &[ADA]);
    let subjects = AROUND.fill(&node, ADA);
    rename_domain(&node);

    node.stop();
    shell(&node, "mv mail/example.org mail/example.com");
    AROUND.set_users(&node, &[NEW_ADA]);
    node.start_again();
    assert_whole(&node, NEW_ADA, &subjects);
}

#[test]
fn a_killed_move_is_finished_by_the_next_use() {
    if !is_possible() {
        return;
    }
    for layout in [AROUND, APART, ALTERNATIVE] {
        let mut node = layout.start("");
        let mut steps = Vec::new();
        for round in 0.. {
            let [old, new] = ["old", "new"].map(|name| format!("{name}{round}@example.org"));
            layout.set_users(&node, &[&old]);
            let subjects = layout.fill(&node, &old);
            layout.set_users(&node, &[&new]);

            let step = steps.pop();
            let traced = Traced::attach(&node, step.as_ref().map(|step| (Fault::Kill, step)));
            node.roost(&["account", "rename", &old, &new]);
            node.signal(nix::sys::signal::Signal::SIGKILL);
            let trace = traced.finish(true);
            node.kill();
            shell(&node, "rm -r trace");
            node.start_again();

            // The rename itself may not have been recorded.
            node.roost(&["account", "rename", &old, &new]);
            assert_whole(&node, &new, &subjects);
            assert_eq!(
                files_with(&node, &subjects[0]).matches(&format!("/new{round}/")).count(),
                1,
                "{step:?}"
            );

            if round == 0 {
                steps = trace.steps_below("/mail");
                steps.retain(|step| Fault::Kill.can_hit(step));
                steps.dedup_by_key(|step| (step.call.clone(), step.number));
                let stride = steps.len().div_ceil(testkit::size("ROOST_KILL_STEPS", 2, 1000) as usize);
                steps = steps.into_iter().skip(testkit::seed(0) as usize % stride).step_by(stride).collect();
            }
            if steps.is_empty() {
                break;
            }
        }
    }
}

#[test]
fn what_an_adoption_has_set_aside_moves_with_the_home_and_goes_with_the_account() {
    let node = APART.start("");
    APART.set_users(&node, &[ADA]);
    APART.fill(&node, ADA);
    for name in [".roost/j/1.seg", "mdbox/storage/m.1"] {
        node.write(&format!("mail/homes/example.org/ada/..roost-former/1/{name}"), "Subject: former\n");
    }
    node.take_ownership("mail");

    rename_domain(&node);
    APART.set_users(&node, &[NEW_ADA]);
    node.roost(&["account", "relocate", "-A"]).ok();
    assert!(files_with(&node, "former").contains("homes/example.com/ada"));
    node.roost(&["account", "delete", NEW_ADA, "--yes", "--now"]).ok();
    assert_eq!(files_with(&node, "former"), "");
}

#[test]
fn a_store_follows_a_home_that_has_left_it_however_the_root_is_spelled() {
    let mut node = AROUND.start("");
    node.stop();
    node.start_again_from_within();
    AROUND.set_users(&node, &[ADA, GRACE]);
    let subjects = [ADA, GRACE].map(|user| AROUND.fill(&node, user));
    rename_domain(&node);

    // Release 0.4.0 moved only the home.
    node.stop();
    shell(&node, "mkdir -p mail/example.com/ada && mv mail/example.org/ada/home mail/example.com/ada");
    node.take_ownership("mail");
    AROUND.set_users(&node, &[NEW_ADA, NEW_GRACE]);
    node.start_again_from_within();

    node.roost(&["account", "relocate", "-A"]).ok();
    assert_eq!(shell(&node, "ls mail/example.org"), "");
    assert_whole(&node, NEW_ADA, &subjects[0]);
    assert_whole(&node, NEW_GRACE, &subjects[1]);
}

#[test]
fn an_account_that_changes_its_home_before_its_first_commit_frees_the_former_one() {
    for keys in ["", "format = \"mdbox\"", "location = \"maildir:~/store\"\ncreate_at_location = true"] {
        let node = Node::prepare().with_mail(keys).started();
        let entry = |user, home| format!("{user}:{{PLAIN}}x::::{}\n", node.path(home).display());
        node.set_users(entry(ADA, "mail/first"));
        shell(&node, "mkdir -p mail/first/.roost/j && chmod 555 mail/first/.roost/j");
        node.take_ownership("mail");
        node.roost(&["fetch", ADA, "uid", "all"]).fails(75);
        assert!(node.path("mail/first/.roost/account").exists());

        node.set_users(entry(ADA, "mail/second"));
        deliver(&node, ADA, "ada-1");
        assert_eq!(shell(&node, "chmod 755 mail/first/.roost/j && find mail/first -type f"), "");

        node.set_users(entry(ADA, "mail/second") + &entry(GRACE, "mail/first"));
        deliver(&node, GRACE, "grace-1");
        assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [["ada-1"], ["grace-1"]]);
    }
}
