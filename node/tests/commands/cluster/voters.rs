//! `cluster.voters`: a site in which only some members vote.

use std::ops::RangeInclusive;

use crate::fixtures::node::{eventually, run};
use crate::fixtures::nodes::{Nodes, user};

const LIMIT: &str = "[cluster]\nvoters = 3\n";

fn limit_voters(nodes: &Nodes, ids: RangeInclusive<usize>) {
    ids.for_each(|id| nodes.edit(id, "[cluster]\n", LIMIT));
}

/// Waits until node `at` sees three voters, none of which is `gone`. Returns them.
fn voters(nodes: &Nodes, at: usize, gone: &[usize]) -> Vec<usize> {
    eventually("three voters", || {
        let status = nodes.status(at);
        let voters = status["nodes"].as_array()?.iter().filter(|node| node["role"] != "learner");
        let voters: Vec<usize> = voters.map(|node| node["id"].as_u64().unwrap() as usize).collect();
        (voters.len() == 3 && !voters.iter().any(|voter| gone.contains(voter))).then_some(voters)
    })
}

fn subjects(nodes: &Nodes, at: usize) -> String {
    nodes.roost(at, &["fetch", &user(0), "hdr.subject", "mailbox", "INBOX"]).ok()
}

fn offline(nodes: &Nodes, id: usize, words: &[&str]) -> crate::fixtures::node::CliOutput {
    let config = nodes.path(&format!("a{id}/roost.toml"));
    run(&[words, &["--config", config.to_str().unwrap()]].concat(), b"")
}

#[test]
fn a_running_site_takes_a_limit_and_replaces_a_voter_that_stays_away() {
    let mut nodes = Nodes::prepare(4, 4, 1);
    nodes.start_all();
    limit_voters(&nodes, 1..=4);
    for id in 1..=4 {
        assert!(nodes.roost(id, &["config", "reload"]).ok().contains("cluster.voters"));
    }

    let first = voters(&nodes, 1, &[]);
    let learner = (1..=4).find(|id| !first.contains(id)).unwrap();
    nodes.move_account(&user(0), learner);
    nodes.save(first[0], &user(0), "Subject: before\r\n\r\nhello\r\n");
    let refusal = nodes.roost_once(learner, &["cluster", "transfer-leader", &learner.to_string()]).fails(65);
    assert!(refusal.contains("does not vote"), "{refusal}");

    nodes.kill(first[0]);
    assert!(voters(&nodes, learner, &first[..1]).contains(&learner));

    // Two of four members are left, and they are a majority of the voters.
    nodes.kill(first[1]);
    nodes.save(learner, &user(0), "Subject: after\r\n\r\nhello\r\n");
    assert_eq!(subjects(&nodes, first[2]).matches("hdr.subject").count(), 2);
    eventually("the verdict counts the voters", || {
        (nodes.roost_once(learner, &["check"]).code == 1).then_some(())
    });
}

#[test]
fn after_a_power_cut_a_node_names_the_voters_that_are_missing() {
    let mut nodes = Nodes::prepare(4, 4, 1);
    limit_voters(&nodes, 1..=4);
    nodes.start_all();
    let voters = voters(&nodes, 1, &[]);
    let learner = (1..=4).find(|id| !voters.contains(id)).unwrap();
    nodes.ids().for_each(|id| nodes.kill(id));

    let missing = format!("waiting for nodes {} and {}:", voters[1], voters[2]);
    [voters[0], learner].into_iter().for_each(|id| nodes.launch(id));
    for id in [voters[0], learner] {
        eventually(&missing, || {
            nodes.roost_once(id, &["cluster", "status"]).stderr.contains(&missing).then_some(())
        });
    }

    nodes.launch(voters[1]);
    nodes.wait_ready(learner);
}

#[test]
#[ignore = "qualify: founds and recovers a site of five"]
fn a_learner_recovers_a_site_whose_voters_are_gone() {
    let mut nodes = Nodes::prepare(5, 5, 1);
    limit_voters(&nodes, 1..=5);
    nodes.start_all();
    let voters = voters(&nodes, 1, &[]);
    let learners: Vec<usize> = (1..=5).filter(|id| !voters.contains(id)).collect();
    nodes.save(voters[0], &user(0), "Subject: before\r\n\r\nhello\r\n");

    // Three of five members are left, but only one of them votes.
    voters[..2].iter().for_each(|id| nodes.kill(*id));
    eventually("the verdict counts the voters", || {
        nodes.roost_once(learners[0], &["check"]).stdout.contains("only 1 of 3 voters").then_some(())
    });
    nodes.kill(learners[0]);
    let refusal = offline(&nodes, learners[0], &["cluster", "recover", "--yes"]).fails(70);
    assert!(refusal.contains("a learner does not count"), "{refusal}");

    [voters[2], learners[1]].into_iter().for_each(|id| nodes.kill(id));
    offline(&nodes, learners[0], &["cluster", "recover", "--yes"]).ok();
    nodes.launch(learners[0]);
    nodes.wait_ready(learners[0]);
    assert!(subjects(&nodes, learners[0]).contains("before"));
}

#[test]
#[ignore = "qualify: founds and rebuilds a site of five"]
fn a_rebuilt_site_has_no_more_voters_than_before() {
    let mut nodes = Nodes::prepare(5, 5, 1);
    limit_voters(&nodes, 1..=5);
    nodes.start_all();
    nodes.save(1, &user(0), "Subject: before\r\n\r\nhello\r\n");

    for id in 1..=5 {
        nodes.kill(id);
        std::fs::remove_dir_all(nodes.path(&format!("a{id}/state"))).unwrap();
    }
    offline(&nodes, 5, &["cluster", "rebuild"]).ok();
    nodes.start_all();

    voters(&nodes, 5, &[]);
    (1..=5).for_each(|id| assert!(subjects(&nodes, id).contains("before")));
}
