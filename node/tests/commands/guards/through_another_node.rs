//! Every way in against every way to lock, rename or delete a user, at a node that does not own the account.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;
use testkit::client::jmap::Jmap;

use super::{Admitted, Doors, WAYS, listeners};
use crate::fixtures::node::{ADA, TIMEOUT, eventually};
use crate::fixtures::nodes::Nodes;
use crate::fixtures::pair::addresses;
use crate::mta::Mta;
use crate::sending::Smtp;

const OWNER: usize = 1;
const OTHER: usize = 2;
const ACCEPT: &str = "#!/bin/sh\nexec \"$@\"\n";

struct Cluster {
    nodes: Nodes,
    doors: Doors,
    mta: Mta,
}

impl Cluster {
    fn start() -> Self {
        let mta = Mta::start();
        let mut nodes = Nodes::prepare(2, 2, 0);
        let [jmap, submission] = addresses();
        let sockets = nodes.directory(OTHER).join("run");
        let [denied, hooks, program] = ["denied", "hooks.lua", "after-login"].map(|name| nodes.path(name));

        let sections = format!(
            "[relay]\nto = ['{}']\n[lua]\nscript = {hooks:?}\n[[auth.post_login]]\ncommand = [{program:?}]\n\
             services = ['imap', 'pop3', 'sieve', 'jmap', 'submission']\n",
            mta.address
        );
        let deny = format!(
            "[auth]\nfailure_delay = '0s'\n[[auth.passdb]]\ndriver = 'passwd-file'\npath = {denied:?}\ndeny = true\n"
        );
        for id in nodes.ids() {
            nodes.configure(id, 2, &sections);
            nodes.edit(id, "[auth]\n", &deny);
        }
        let unix =
            ["pop3", "managesieve", "sasl"].map(|name| format!("{name} = 'unix:run/{name}'\n")).concat();
        nodes.edit(
            OTHER,
            "[listen]\n",
            &format!("[listen]\njmap = '{jmap}'\nsubmission = '{submission}'\n{unix}"),
        );

        unlock(&nodes);
        nodes.start_all();
        nodes.save(OWNER, ADA, "Subject: one\r\n\r\n");
        nodes.move_account(ADA, OWNER);
        Self { nodes, doors: Doors { sockets, jmap, submission }, mta }
    }

    fn admitting(&self) -> Vec<&'static str> {
        listeners(|way| (way.log_in)(&self.doors, "secret").is_some())
    }

    fn hold_all_sessions(&self) -> Vec<Admitted> {
        eventually("all ways are open", || {
            let held: Vec<_> = WAYS.iter().map(|way| (way.log_in)(&self.doors, "secret")).collect();
            held.iter().all(Option::is_some).then_some(held)
        })
    }

    /// JMAP has no session: each request logs in.
    fn has_sessions(&self) -> bool {
        self.nodes
            .roost(OWNER, &["who"])
            .ok()
            .lines()
            .any(|line| line.contains(ADA) && !line.contains("jmap"))
    }
}

fn write(nodes: &Nodes, name: &str, text: &str) {
    let new = nodes.path("new");
    std::fs::write(&new, text).unwrap();
    std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::rename(new, nodes.path(name)).unwrap();
}

fn entry(fields: &str) -> String {
    format!("{ADA}:{{PLAIN}}secret::::::{fields}\n")
}

fn unlock(nodes: &Nodes) {
    write(nodes, "users", &entry(""));
    write(nodes, "denied", "nobody@example.org:\n");
    write(nodes, "hooks.lua", "function on_login() end");
    write(nodes, "after-login", ACCEPT);
}

#[test]
fn every_lock_and_a_kick_end_every_session_and_close_every_way_in() {
    let cluster = Cluster::start();
    let locks = [
        ("users", entry("nologin")),
        ("users", entry("allow_nets=192.0.2.0/24")),
        ("users", entry("").replace("secret", "changed")),
        ("users", entry("").replace(ADA, "nobody@example.org")),
        ("denied", format!("{ADA}:\n")),
        ("hooks.lua", "function on_login() return false end".to_owned()),
        ("after-login", "#!/bin/sh\nexit 1\n".to_owned()),
    ];

    for (file, text) in locks {
        let _held = cluster.hold_all_sessions();
        write(&cluster.nodes, file, &text);
        eventually(&text, || {
            cluster.nodes.roost(OWNER, &["kick", ADA]);
            (cluster.admitting().is_empty() && !cluster.has_sessions()).then_some(())
        });
        unlock(&cluster.nodes);
    }
}

#[test]
fn a_rename_and_a_deletion_end_every_session() {
    let cluster = Cluster::start();
    let commands: [&[&str]; 2] =
        [&["account", "delete", ADA, "--yes"], &["account", "rename", ADA, "lovelace@example.org"]];

    for command in commands {
        cluster.nodes.save(OWNER, ADA, "Subject: two\r\n\r\n");
        let _held = cluster.hold_all_sessions();
        let mut jmap = Jmap::login(cluster.doors.jmap, ADA, "secret", TIMEOUT).unwrap();
        let mut smtp = Smtp::connect(cluster.doors.submission);
        assert_eq!(smtp.authenticate(ADA, "secret"), 235);
        assert_eq!(["MAIL FROM:<>", "RCPT TO:<a@x>", "DATA"].map(|line| smtp.code(line)), [250, 250, 354]);

        cluster.nodes.roost(OWNER, command).ok();
        assert_eq!(smtp.code("Subject: late\r\n."), 421);
        eventually("the sessions end", || (!cluster.has_sessions()).then_some(()));
        assert!(!jmap.call("Email/query", json!({})).is_ok_and(|found| found["ids"] != json!([])));
    }
    assert_eq!(cluster.mta.sent(), []);
}
