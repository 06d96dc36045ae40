//! A standalone node becomes a member of a multi-node site that shares its volume.

use std::os::unix::fs::PermissionsExt as _;

use crate::fixtures::nodes::{Nodes, user};

fn save(nodes: &Nodes, number: usize) {
    nodes.roost_with(1, &["save", &user(number)], b"Subject: acknowledged\r\n\r\n").ok();
}

#[test]
fn acknowledged_mail_survives_joining_a_site_after_a_power_cut_lost_the_local_witness() {
    let mut nodes = Nodes::prepare(1, 2, 2);
    let elsewhere = nodes.path("elsewhere/home");
    std::fs::create_dir(nodes.path("elsewhere")).unwrap();
    std::fs::set_permissions(nodes.path("elsewhere"), std::fs::Permissions::from_mode(0o777)).unwrap();
    let line = |number, home: &str| format!("{}:{{PLAIN}}secret::::{home}::\n", user(number));
    std::fs::write(nodes.path("users"), line(0, "") + &line(1, elsewhere.to_str().unwrap())).unwrap();
    nodes.launch(1);
    nodes.wait_ready(1);
    save(&nodes, 0);
    nodes.stop(1);
    nodes.launch(1);
    nodes.wait_ready(1);
    // The first account has an outdated witness. The second, outside the mail tree, has none.
    (0..2).for_each(|number| save(&nodes, number));
    // Compare whole dumps: a rescan would find the Maildir files again, but as different messages.
    let dumps = |nodes: &Nodes| [0, 1].map(|number| nodes.roost(1, &["dump", &user(number)]).json());
    let before = dumps(&nodes);
    assert_eq!(before.each_ref().map(|dump| &dump["mailboxes"][0]["messages"]), [2, 1]);
    nodes.kill(1);
    let noted = nodes.path("a1/state/raft/raft/noted");
    std::fs::OpenOptions::new().write(true).open(&noted).unwrap().set_len(0).unwrap();

    nodes.configure(1, 2, "");
    nodes.launch(1);
    nodes.wait_ready(1);
    assert!(!noted.exists() && elsewhere.join(".roost").exists());
    assert_eq!(dumps(&nodes), before);
}
