//! Kills a node at the file operations of a deletion, a merge and a rename. The result is the old state or the new.
//!
//! The gate takes a few of the steps. Qualification takes each one, and so does `ROOST_KILL_STEPS=1000`.

use nix::sys::signal::Signal;

use super::deletion::{deliver, listed};
use super::shell;
use crate::fixtures::node::{Node, eventually};
use crate::fixtures::traced::{Fault, SyscallStep, Trace, Traced, is_possible};

/// Two users with named homes. Only the first has an account, with one message.
struct Users {
    first: String,
    second: String,
    subject: String,
}

fn run(node: &mut Node, round: usize, verb: &str, step: Option<&SyscallStep>) -> (Users, Trace) {
    let [first, second] = ["first", "second"].map(|name| format!("{name}{round}@example.org"));
    let line =
        |user: &str| format!("{user}:{{PLAIN}}x::::{}\n", node.path("mail/homes").join(user).display());
    node.set_users(line(&first) + &line(&second));
    let subject = format!("round-{round}-old");
    deliver(node, &first, &subject);

    let traced = Traced::attach(node, step.map(|step| (Fault::Kill, step)));
    let output = node.roost(&["account", verb, &first, if verb == "delete" { "--yes" } else { &second }]);
    node.signal(Signal::SIGKILL);
    let trace = traced.finish(true);
    println!("{verb}, killed at {step:?}: exit code {}", output.code);

    node.kill();
    shell(node, "rm -r trace");
    node.start_again();
    if output.code == 0 {
        assert_eq!(node.inbox_count(&first), 0, "an acknowledged change stays");
    }
    (Users { first, second, subject }, trace)
}

fn kill_at_each_step(verb: &str, check_new_state: fn(&Node, &Users)) {
    if !is_possible() {
        return;
    }
    let mut node = Node::prepare().with_mail("keep_deleted = '0s'").started();
    let (users, trace) = run(&mut node, 0, verb, None);
    check_new_state(&node, &users);

    let mut steps = trace.steps_below("/mail");
    steps.retain(|step| Fault::Kill.can_hit(step));
    steps.dedup_by_key(|step| (step.call.clone(), step.number));
    let stride = steps.len().div_ceil(testkit::size("ROOST_KILL_STEPS", 4, 1000) as usize);
    for (index, step) in steps.iter().enumerate().skip(testkit::seed(0) as usize % stride).step_by(stride) {
        let (users, _) = run(&mut node, index + 1, verb, Some(step));
        if node.inbox_count(&users.first) == 0 {
            check_new_state(&node, &users);
        } else {
            assert_eq!(node.inbox_subjects(&users.first), [users.subject.as_str()]);
            assert_eq!(node.inbox_count(&users.second), 0);
        }

        for user in [&users.first, &users.second] {
            deliver(&node, user, "new");
            node.roost(&["verify", user]).ok();
        }
        assert_eq!(listed(&node, &users.first.replace("@example.org", "~kept")), None);
    }
}

fn has_moved(node: &Node, users: &Users) {
    eventually("the message arrives", || (node.inbox_count(&users.second) > 0).then_some(()));
    assert_eq!(node.inbox_subjects(&users.second), [users.subject.as_str()]);
}

#[test]
fn a_killed_deletion_leaves_all_mail_or_none() {
    kill_at_each_step("delete", |node, users| {
        assert_eq!(shell(node, &format!("grep -rl {} mail || true", users.subject)), "");
    });
}

#[test]
fn a_killed_merge_leaves_the_mail_in_one_account() {
    kill_at_each_step("merge", has_moved);
}

#[test]
fn a_killed_rename_leaves_the_mail_under_one_name() {
    kill_at_each_step("rename", has_moved);
}
