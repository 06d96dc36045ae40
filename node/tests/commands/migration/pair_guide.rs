//! Follows the guides for a replicator pair and for backends on NFS, with Debian's Dovecot and while mail arrives.

use std::time::Duration;

use crate::fixtures::guide::{MACHINES, Step, follow_within, part, steps_on_machines};
use crate::fixtures::node::has_root;
use crate::fixtures::old_server::has_tool;

const PAIR: &str = include_str!("../../../../docs/migrate/pair.md");
const SEVERAL: &str = include_str!("../../../../docs/migrate/several-servers.md");
const SERVERS: &str = include_str!("dovecot_servers.sh");
const LIMIT: Duration = Duration::from_secs(180);

/// At b1, Grace has expunged a message, and Alan's client has come before the replicator.
const DIFFERING_PAIR: &str = r#"
machine a1 10.0.0.1 a
machine b1 10.1.0.1 b
dovecot_on b1 FORMAT 10.0.0.1
dovecot_on a1 FORMAT 10.1.0.1
for user in alan grace; do
    on a1 "doveadm mailbox update -u $user@example.org --uid-validity 1700000000 INBOX"
    for subject in m1 m2 m3; do deliver 10.0.0.1 $user $subject; done
    until [ "$(on b1 "doveadm search -u $user@example.org all | wc -l")" = 3 ]; do on a1 "doveadm replicator replicate '*'"; sleep 0.3; done
done
for machine in a1 b1; do
    until on $machine 'doveadm replicator status' | awk '/^Queued/ && $NF > 0 { exit 1 }'; do sleep 0.2; done
    until [ "$(on $machine 'doveadm replicator dsync-status' | grep -c example.org)" = 0 ]; do sleep 0.2; done
done
on b1 '
    doveadm -o mail_plugins= expunge -u grace@example.org mailbox INBOX uid 2
    rm -r /srv/mail/example.org/alan/store
    doveadm -o mail_plugins= mailbox status -u alan@example.org all INBOX
'
keep_delivering
"#;

const SAME_GUIDS: &str = r#"
for user in alan grace; do
    for machine in a1 b1; do on $machine "doveadm fetch -u $user@example.org 'uid guid' all" > /run/clients/$machine; done
    diff /run/clients/a1 /run/clients/b1
done"#;

const BACKENDS: &str = "
machine a1 10.0.0.1 a
machine a2 10.0.0.2 a
machine arbiter 10.0.0.9 none
dovecot_on a1 maildir
dovecot_on a2 maildir
keep_delivering
";

fn follow(machines: &str, steps: &[Step]) {
    let tools = ["/usr/lib/dovecot/replicator", "/usr/lib/dovecot/pop3", "/usr/bin/mbsync", "/usr/bin/curl"];
    if has_root() && tools.into_iter().all(has_tool) {
        follow_within(LIMIT, &[MACHINES, SERVERS, machines].concat(), steps);
    }
}

fn step(script: &str, shown: &[&'static str]) -> Step {
    Step { script: script.to_owned(), shown: shown.to_vec() }
}

fn switch_back_and_forth(format: &str) {
    let check = || step("check 10.0.0.1 10.1.0.1", &[]);
    let merged = || {
        let script = "for server in 10.0.0.1 10.1.0.1; do for user in alan grace; do
            eventually \"has_count $server $user 3\"; done
            curl --silent --user alan@example.org:secret imap://$server --request 'STATUS INBOX (UIDVALIDITY)'; done";
        step(script, &["UIDVALIDITY 1700000000", "UIDVALIDITY 1700000000"])
    };
    let well = || step(r#"for site in a1 b1; do eventually "on $site 'roost check'"; done"#, &[]);

    let mut steps = vec![check()];
    for mut typed in steps_on_machines(part(PAIR, "1. Join", "Going back")) {
        if typed.script.contains("roost rehearse") {
            typed.script += " || [ $? = 1 ]";
        }
        steps.push(typed);
    }
    // The second step has two commands.
    assert_eq!(steps.len() - 1, 9);

    let conflicts =
        r#"eventually "on a1 'roost replication conflicts -A' | tr '\n' ' ' | grep 'row 43.*row 43'""#;
    steps.extend([
        check(),
        merged(),
        well(),
        step(conflicts, &["alan", "had 3 messages", "grace", "had 1 message"]),
    ]);

    steps.extend(steps_on_machines(part(PAIR, "Going back", "Switching again")));
    steps.extend([check(), merged(), step(SAME_GUIDS, &[])]);

    steps.extend(steps_on_machines(part(PAIR, "4. Switch", "Going back")));
    steps.extend(steps_on_machines(PAIR.split_once("## Switching again").unwrap().1));
    steps.extend([check(), merged(), well()]);
    follow(&DIFFERING_PAIR.replace("FORMAT", format), &steps);
}

#[test]
fn a_pair_with_maildirs_switches_goes_back_and_switches_again() {
    switch_back_and_forth("maildir");
}

#[test]
#[ignore = "qualify: it repeats the Maildir test above"]
fn a_pair_with_mdbox_switches_goes_back_and_switches_again() {
    switch_back_and_forth("mdbox");
}

#[test]
fn backends_join_while_dovecot_serves() {
    let mut steps = vec![step("check 10.0.0.1 10.0.0.1", &[])];
    steps.extend(steps_on_machines(part(SEVERAL, "Several backends", "A few users")));
    steps.push(step("check 10.0.0.1 10.0.0.2", &[]));
    follow(BACKENDS, &steps);
}
