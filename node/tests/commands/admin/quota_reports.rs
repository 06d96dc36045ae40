//! What other programs learn about quotas and logins: the policy service, warnings and dictionaries.

use testkit::databases::DatabaseProcess;

use crate::fixtures::node::{ADA, Node, SocketClient, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{prepared_pair, start_sites};
use crate::user_databases::{deliver, login};

pub(crate) fn policy(client: &mut SocketClient, state: &str, recipient: &str, size: u32) -> String {
    client.send(
        format!(
            "request=smtpd_access_policy\nprotocol_state={state}\nrecipient={recipient}\nsize={size}\n\n"
        )
        .as_bytes(),
    );
    client.read_until("\n\n").trim().strip_prefix("action=").unwrap().to_owned()
}

#[test]
fn the_policy_service_accepts_mail_if_the_quota_does_not_limit_deliveries() {
    let quota = "[quota]\nstorage = \"1K\"\nlimits_deliveries = false";
    let node = Node::prepare()
        .with_edit("[listen]\n", &format!("{quota}\n[listen]\nquota_policy = \"unix:run/policy\"\n"))
        .started();

    let mut client = node.connect("policy");
    assert_eq!(policy(&mut client, "RCPT", ADA, 2000), "DUNNO");
}

#[test]
fn every_node_answers_the_policy_service_and_can_deliver_past_the_quota() {
    let (mut nodes, user) = (Nodes::prepare(3, 3, 1), user(0));
    for id in 1..=3 {
        nodes.edit(id, "[listen]\n", "[quota]\nstorage = \"1K\"\npolicy_toolarge = \"552 big\"\n[listen]\nquota_policy = \"unix:run/policy\"\n");
    }
    nodes.start_all();
    nodes.save(1, &user, &"x".repeat(900));
    let mut clients = [1, 2, 3].map(|id| nodes.connect(id, "policy").unwrap());
    for client in &mut clients {
        let mut ask = |size| {
            eventually("an answer", || {
                Some(policy(client, "RCPT", "user0+a@example.org", size))
                    .filter(|action| !action.starts_with("DEFER"))
            })
        };
        assert_eq!(
            [0, 200, 300, 2000].map(&mut ask),
            ["DUNNO", "DUNNO", "552 5.2.2 Mailbox is full", "552 big"]
        );
        assert_eq!(
            [policy(client, "DATA", &user, 2000), policy(client, "RCPT", "x@example.org", 2000)],
            ["DUNNO"; 2]
        );
    }
    for id in 1..=3 {
        nodes.roost_with(id, &["deliver", "-d", &user], &[b'x'; 500]).fails(77);
        nodes
            .roost_with(
                id,
                &["deliver", "-d", &user, "-o", "plugin/quota=maildir:User quota:noenforcing"],
                &[b'x'; 500],
            )
            .ok();
    }
    std::fs::write(nodes.path("users"), "").unwrap();
    assert!(policy(&mut clients[0], "RCPT", &user, 0).starts_with("DEFER_IF_PERMIT"));
}

#[test]
fn a_warning_runs_once_and_only_at_the_site_of_the_change() {
    let mut sites = prepared_pair([("", ""); 2]);
    for node in [&sites.a, &sites.b] {
        node.write("warn", "#!/bin/sh\necho \"$@\" >> @DIR@/run/warned\n");
        let entry = |(name, keys)| {
            format!(
                "[[quota.warning]]\nresource = \"messages\"\n{keys}\ncommand = [{:?}, \"{name}\", \"%n\"]\n",
                node.path("warn")
            )
        };
        let warnings = [("high", "percent = 50"), ("low", "percent = 50\nbelow = true")].map(entry).concat();
        node.add_sections(&format!("[quota]\nmessages = 4\n{warnings}"));
    }
    start_sites([&mut sites.a, &mut sites.b]);
    assert_eq!(["one", "two", "three"].map(|id| deliver(&sites.a, ADA, id)), [250; 3]);
    eventually("the mail is replicated", || (sites.b.inbox_count(ADA) == 3).then_some(()));
    sites.b.roost(&["expunge", ADA, "all"]).ok();
    eventually("the removal is replicated", || (sites.a.inbox_count(ADA) == 0).then_some(()));
    for (node, expected) in [(&sites.a, "high ada\n"), (&sites.b, "low ada\n")] {
        eventually("the warning runs", || (node.read("run/warned") == expected).then_some(()));
        assert_eq!(node.log().matches("quota warning").count(), 1);
    }
}

#[test]
fn usage_is_written_after_an_outage_that_delays_no_mail() {
    let Some(mut redis) = DatabaseProcess::redis() else { return };
    let node = Node::prepare();
    node.edit_config("[auth]\n", "[auth]\nlast_login_to = \"logins\"\nlast_login_key = \"%s/%n\"\n");
    let sections = format!(
        "[quota]\nreport_to = \"usage\"\n[[dict]]\nname = \"usage\"\ndriver = \"redis\"\nurl = \"redis://127.0.0.1:{}\"\n\
         [[dict]]\nname = \"logins\"\ndriver = \"file\"\npath = \"run/logins\"",
        redis.port
    );
    let node = node.with_sections(&sections).started();
    redis.stop();
    assert_eq!(["one", "two"].map(|id| deliver(&node, ADA, id)), [250; 2]);
    eventually("the write fails", || node.log().contains("cannot write to a dictionary").then_some(()));
    redis.start();
    eventually("the usage arrives", || {
        (redis.sql(&format!("GET {ADA}/quota/messages")) == "2").then_some(())
    });

    redis.sql(&format!("DEL {ADA}/quota/messages"));
    node.roost(&["doveadm", "quota", "recalc", "-u", ADA]).ok();
    eventually("a lost value is written again", || {
        (redis.sql(&format!("GET {ADA}/quota/messages")) == "2").then_some(())
    });

    assert_eq!(login(&node, ADA, "secret"), "OK");
    let time: i64 = eventually("the login is recorded", || {
        node.read("run/logins").strip_prefix("shared/imap/ada\n")?.trim().parse().ok()
    });
    assert!((chrono::Utc::now().timestamp() - time).abs() < 600);
}
