//! A site that has lost its majority for good, and the majority that comes back all the same.

use std::os::unix::fs::PermissionsExt;

use nfs_compat::sim::NfsOptions;
use nix::sys::signal::Signal;

use super::machine::Machine;
use crate::fixtures::node::{ADA, eventually, run};
use crate::fixtures::nodes::{Nodes, user};

#[test]
fn a_survivor_becomes_the_site_and_the_former_majority_cannot_write() {
    let mut first = Machine::first();
    let mut others = [first.invite("node"), first.invite("node")];
    first.roost(&format!("cluster move {ADA} 3")).ok();
    others[1].deliver("before");
    first.kill();
    assert!(first.roost("cluster recover --yes").fails(70).contains("is running"));
    first.start();

    others.iter_mut().for_each(Machine::kill);
    std::thread::scope(|scope| {
        for command in [
            "cluster remove 2 --force",
            "cluster declare-dead 2 --yes-it-is-dead",
            "cluster drain 2",
            "invite node",
        ] {
            let first = &first;
            scope.spawn(move || {
                let error = first.roost(command).fails(75);
                assert!(error.contains("roost cluster recover"), "{command}: {error}");
            });
        }
    });
    first.roost("cluster recover --yes").fails(70);
    first.kill();
    first.roost("cluster recover").fails(64);
    first.roost("cluster recover --yes").ok();

    // They return first, and are a majority of the old site.
    others.iter_mut().for_each(Machine::launch);
    for other in &mut others {
        assert_eq!(other.exit_code(), Some(78), "{}", other.log());
    }
    first.start();
    first.deliver("after");
    first.verdict(0, "1 of 1 nodes ready");

    let new = first.invite("node");
    new.waits_for(&["before", "after"]);
}

#[test]
fn a_site_that_was_set_up_by_hand_recovers_without_an_edit() {
    let mut nodes = Nodes::start(1);
    let user = user(0);
    nodes.save(2, &user, "Subject: before\r\n\r\nhello\r\n");
    (1..=3).for_each(|id| nodes.kill(id));
    run(&["cluster", "recover", "--yes", "--config", nodes.path("a1/roost.toml").to_str().unwrap()], b"")
        .ok();

    (1..=3).for_each(|id| nodes.launch(id));
    nodes.wait_ready(1);
    nodes.save(1, &user, "Subject: after\r\n\r\nhello\r\n");
    eventually("a former member is refused", || {
        (2..=3).any(|id| nodes.log(id).contains("it is an old copy")).then_some(())
    });
    for id in 2..=3 {
        assert_ne!(nodes.roost_with(id, &["save", &user], b"Subject: stale\r\n\r\nhello\r\n").code, 0);
    }

    let subjects = nodes.roost(1, &["fetch", &user, "hdr.subject", "mailbox", "INBOX"]).ok();
    assert!(
        subjects.contains("before") && subjects.contains("after") && !subjects.contains("stale"),
        "{subjects}"
    );
}

#[test]
#[ignore = "qualify: a recovery on NFS waits 90 seconds"]
fn a_majority_that_was_only_paused_acknowledges_nothing_after_a_recovery_on_nfs() {
    if !nfs_mount::is_available() {
        return;
    }
    let server = nfs_mount::Server::new(3);
    let places = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let _mounts = places
        .each_ref()
        .map(|place| server.mount(NfsOptions::parse("vers=4.2").unwrap(), place.path()).unwrap());
    let roots = places.each_ref().map(|place| place.path().join("mail"));
    std::fs::create_dir(&roots[0]).unwrap();
    std::fs::set_permissions(&roots[0], std::fs::Permissions::from_mode(0o777)).unwrap();

    let mut first = Machine::initialized(Some(&roots[0])).started();
    let mut others = [&roots[1], &roots[2]].map(|root| {
        let machine = Machine::blank();
        machine.set_up(&["join", &first.token("node"), "--mail-root", root.to_str().unwrap()], "node").ok();
        machine.started()
    });
    first.roost(&format!("cluster move {ADA} 2")).ok();
    others[0].deliver("before");

    others.iter().for_each(|other| other.signal(Signal::SIGSTOP));
    first.kill();
    first.roost("cluster recover --yes").ok();
    first.start();

    others.iter().for_each(|other| other.signal(Signal::SIGCONT));
    for other in &mut others {
        assert!(!other.accepts(ADA, "stale"));
        assert_eq!(other.exit_code(), Some(78));
    }
    first.deliver("after");
    first.waits_for(&["before", "after"]);
}
