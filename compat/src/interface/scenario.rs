//! Runs the commands against two live sites, and states their exit codes, their JSON fields and the resulting metrics.
//!
//! A fact starts with the command line that produced it. To pin a new command, add a line to a script and leave the
//! others as they are. Every release is recorded with the scripts of its time.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::client::Wire;
use testkit::site::EXIT_TRY_AGAIN;

use super::{DICTIONARY, http, json};
use crate::deployment::{ADA, Deployment, GRACE, Layout, Node, TIMEOUT, eventually, message};
use crate::facts::Facts;

/// Commands about mail, typed at site `a`. In all scripts, `ADA` and `GRACE` stand for users.
///
/// What `dsync sync` subscribes to depends on whether both INBOXes have the same UIDVALIDITY. So Grace unsubscribes
/// before the mirror, which then always has a subscription to report.
const MAIL: &str = r"
config check a1.toml
config show a1.toml
config reload
pw --password secret
pw --scheme list
auth test ADA secret
cluster pki init other-pki
cluster pki issue other-pki --site c --node 1
doctor data
who
top --once
kick GRACE
mailbox create ADA Projects Old --subscribe
save ADA --mailbox Old
mailbox rename ADA Old Older
mailbox unsubscribe ADA Projects
mailbox subscribe ADA Projects
mailbox delete ADA Older
mailbox list ADA --deleted
mailbox undelete ADA Older
mailbox list ADA
mailbox list -A
mailbox status ADA
save ADA --mailbox Projects
acl set ADA Projects user=GRACE lookup read
acl add ADA Projects user=GRACE write
acl remove ADA Projects user=GRACE write
acl get ADA Projects
acl rights ADA Projects GRACE
acl delete ADA Projects user=GRACE
quota get ADA
quota get -A
quota recalc ADA
sieve put ADA main
sieve activate ADA main
sieve list ADA
sieve get ADA main
sieve activate ADA
sieve delete ADA main
flags add ADA \Seen mailbox INBOX all
flags remove ADA \Seen mailbox INBOX uid 1
flags replace ADA work mailbox INBOX uid 1
search ADA all
fetch ADA user,mailbox,mailbox-guid,seq,uid,guid,flags,modseq,hdr,hdr.subject,body,body.1,text,size.physical,size.virtual,date.received,date.sent,date.saved,date.received.unixtime,imap.envelope,imap.body,imap.bodystructure,pop3.uidl,storageid mailbox INBOX uid 1
move ADA Projects mailbox INBOX uid 2
expunge ADA mailbox INBOX uid 3
fetch ADA uid --expunged all
undelete ADA all
dump ADA
verify ADA
journal show ADA
explain ADA
explain ADA INBOX/1
uid show ADA INBOX
lock show
lock show ADA
index rebuild ADA
purge ADA
altmove ADA --before 1d
account accept-loss ADA --dry-run
release ADA --to mdbox DIRECTORY/released
dsync plan GRACE --with DIRECTORY/released
dsync sync GRACE --with DIRECTORY/released
mailbox unsubscribe GRACE Projects
dsync mirror GRACE --with DIRECTORY/released
adopt DIRECTORY/data/mail-a/example.org/grace/mdbox --user GRACE --dry-run
account list
account relocate -A
account relocate ADA --dry-run
volume list
volume forget DIRECTORY
account delete ADA --dry-run
account rename ADA countess@example.org --dry-run
domain rename example.org example.com --dry-run
domain delete example.org --dry-run
password add ADA phone --services imap --expires 90d
password list ADA
password revoke ADA phone
hold set GRACE --reason audit
hold list
account delete GRACE --yes
export GRACE all --retained --to DIRECTORY/exported
hold release GRACE
index text ADA
convert GRACE --to sdbox
auth lookup ADA
auth lookup *@example.org
auth flush
activity ADA
dict set notes shared/colours/ada green
dict get notes shared/colours/ada
dict list notes shared/colours/
dict unset notes shared/colours/ada
stats
";

const BACKUPS: &str = "
backup create -A
backup create ADA
backup list
backup list ADA
backup check
backup prune
backup extract ADA --to DIRECTORY/extracted
mailbox create ADA Undone
expunge ADA mailbox Projects all
mailbox delete ADA Undone
undo ADA --since 1h --dry-run
undo ADA --since 1h
undo ADA --since 1h --include-operator
restore ADA --dry-run
restore ADA --mailbox Projects --into Restored
restore -A
";

/// Commands that fail, each with a different exit code.
const FAILURES: &str = "
no-such-command
sieve put ADA broken
mailbox list nobody@example.org
mailbox delete ADA NoSuchMailbox
cluster pki init users/pki
auth test ADA wrong
config check users
objects claim --yes
";

const REPLICATION: &str = "
dsync sync ADA --with b
dsync plan ADA --with b
replication home ADA b
replication retry ADA
account restored GRACE
";

const CLUSTER: &str = "
cluster status
check --ready
cluster transfer-leader 1
cluster move ADA 1
cluster drain 3
cluster undrain 3
cluster restart
";

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let layout = Layout { sites: &[3, 1], format: "mdbox", standby: true };
    let deployment = Deployment::prepare(binary, layout, None, DICTIONARY)?;
    deployment.nodes.iter().try_for_each(Node::enable_backups)?;
    let mut deployment = deployment.launch()?;
    let mut scenario = Scenario::new(&deployment);
    let (a, b) = (&deployment.nodes[0], &deployment.nodes[3]);
    for (user, subject) in [(ADA, "one"), (ADA, "two"), (ADA, "three"), (GRACE, "one")] {
        a.deliver(user, subject)?;
    }
    // At least one of these sessions is proxied to the account's owner.
    let mut sessions = [a.login(ADA)?, deployment.nodes[1].login(ADA)?];
    sessions.iter_mut().try_for_each(|session| session.select("INBOX").map(drop))?;
    scenario.play(a, MAIL)?;
    drop(sessions);
    exceed_connection_limit(a)?;
    scenario.play(a, FAILURES)?;
    scenario.play(b, "replication promote b --dry-run\nreplication promote b")?;
    scenario.diverge(a, b)?;
    scenario.play(a, REPLICATION)?;
    scenario.play(a, BACKUPS)?;
    scenario.play(b, "replication demote b --dry-run\nreplication demote b")?;
    http::routes(a.http, &mut scenario.facts)?;
    for node in &deployment.nodes {
        http::metrics(node.http, &mut scenario.facts)?;
    }
    scenario.play(a, CLUSTER)?;
    deployment.nodes[2].kill();
    let code = deployment.nodes[2].run("who", "")?.status.code().context("a signal ended the command")?;
    scenario.facts.add(format!("`who` at a node that is down exits with {code}"));
    let a = &deployment.nodes[0];
    scenario.play(a, "cluster declare-dead 3 --yes-it-is-dead\ncluster remove 3 --force")?;
    Ok(scenario.facts)
}

/// Opens connections until the node refuses one, because a labelled metric appears only after its first event.
fn exceed_connection_limit(node: &Node) -> Result<()> {
    let mut accepted = Vec::new();
    loop {
        let mut wire = Wire::connect(node.imap, TIMEOUT)?;
        if !wire.line().is_ok_and(|greeting| greeting.starts_with(b"* OK")) {
            return Ok(());
        }
        accepted.push(wire);
        ensure!(accepted.len() < 500, "the node does not apply limits.connections_unauthenticated");
    }
}

pub(super) struct Scenario {
    directory: String,
    pub(super) facts: Facts,
}

impl Scenario {
    pub(super) fn new(deployment: &Deployment) -> Self {
        Self { directory: deployment.path("").display().to_string(), facts: Facts::default() }
    }

    /// Makes site `b` fall behind, and has both sites change one message in conflicting ways.
    fn diverge(&mut self, a: &Node, b: &Node) -> Result<()> {
        a.wait_until_same(ADA, "b")?;
        self.play(b, "replication pause a")?;
        a.json(&format!("expunge {ADA} mailbox INBOX uid 1"))?;
        b.json(&format!("flags add {ADA} late mailbox INBOX uid 1"))?;
        eventually("site b reports its change as unsent", || {
            let status = b.json("replication status")?;
            ensure!(status[0]["sites"][0]["behind"][0].is_object(), "{status}");
            Ok(())
        })?;
        self.play(b, "replication status\nreplication resume a")?;
        a.wait_until_same(ADA, "b")?;
        eventually("site b reports the conflict", || {
            let conflicts = b.json(&format!("replication conflicts {ADA}"))?;
            ensure!(conflicts["conflicts"][0].is_object(), "{conflicts}");
            Ok(())
        })?;
        self.play(b, "replication conflicts ADA")
    }

    pub(super) fn play(&mut self, node: &Node, script: &str) -> Result<()> {
        for line in script.lines().filter(|line| !line.is_empty()) {
            let typed =
                line.replace("ADA", ADA).replace("GRACE", GRACE).replace("DIRECTORY/", &self.directory);
            let input = if line == "sieve put ADA main" { "keep;\r\n".to_owned() } else { message("saved") };
            let (code, ran) = eventually(&format!("`roost {typed}` has a final result"), || {
                let ran = node.run(&typed, &input)?;
                let code = ran.status.code().context("a signal ended the command")?;
                ensure!(code != EXIT_TRY_AGAIN, "{}", ran.combined_output());
                Ok((code, ran))
            })?;
            // The list of fields makes one line very long.
            let command = format!("`{}`", line.split(',').next().unwrap_or(line));
            // The doctor's verdict depends on the machine.
            if !line.starts_with("doctor") {
                self.facts.add(format!("{command} exits with {code}"));
            }
            if let Ok(value) = serde_json::from_slice::<Value>(&ran.stdout) {
                json::add_shape(&mut self.facts, &command, "", &value);
            }
            if code != 0 {
                println!(
                    "{command} exits with {code}: {}",
                    ran.combined_output().lines().next().unwrap_or_default()
                );
            }
        }
        Ok(())
    }
}
