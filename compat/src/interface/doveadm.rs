//! The exit codes and the exact output of `roost doveadm`, which control panels parse.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::DICTIONARY;
use crate::deployment::{ADA, Deployment, GRACE, Layout, message};
use crate::facts::Facts;

/// Each line differs from the others, because it names its facts. `ADA` and `GRACE` stand for users.
const CALLS: &str = "
pw -s PLAIN -p secret
pw -s SHA256 -p secret
pw -t {PLAIN}secret -p secret
pw -t {PLAIN}secret -p wrong
reload
auth test ADA secret
auth test ADA wrong
kick ADA
mailbox create -u ADA -s Projects Years/2024 Old
mailbox create -u ADA Projects
mailbox rename -u ADA Old Older
mailbox delete -u ADA Older
mailbox delete -u ADA Missing
mailbox unsubscribe -u ADA Old
mailbox subscribe -u ADA INBOX
mailbox list -u ADA
mailbox list -u ADA -s
mailbox list -A
mailbox list -u nobody@example.org
save -u ADA
save -u ADA -m Projects
mailbox status -u ADA messages *
-f json mailbox status -u ADA vsize INBOX
quota recalc -u ADA
quota get -u ADA
quota get -A
-f flow quota get -u ADA
-f tab quota get -u ADA
-f pager quota get -u ADA
-f json quota get -u ADA
acl set -u ADA Projects user=GRACE lookup read
acl add -u ADA Projects user=GRACE write insert
acl remove -u ADA Projects user=GRACE write
acl get -u ADA Projects
acl delete -u ADA Projects user=GRACE
-f json acl get -u ADA Projects
sieve put -u ADA -a main
sieve put -u ADA spare
sieve activate -u ADA spare
sieve list -u ADA
sieve get -u ADA main
sieve deactivate -u ADA
sieve delete -u ADA spare
-f json sieve list -u ADA
expunge -u ADA all
expunge -u ADA mailbox Projects all
import -u ADA maildir:BACKUP '' all
-f tab mailbox status -u ADA messages *
purge -u ADA
force-resync -u ADA INBOX
fts rescan -u ADA
fts optimize -u ADA
user *
user -f home ADA
user nobody@example.org
who
auth cache flush
log reopen
mailbox path -u ADA Projects
move -u ADA Projects mailbox INBOX subject restored
fetch -u ADA hdr.subject mailbox Projects all
-f tab fetch -u ADA uid mailbox Projects all
search -u ADA mailbox INBOX subject restored
index -u ADA INBOX
backup -u ADA maildir:BACKUP-of-ada
sync -1R -u GRACE maildir:BACKUP-of-ada
mailbox status -u GRACE messages *
dict set notes shared/colours/ada green
dict get notes shared/colours/ada
dict iter notes shared/colours/
dict unset notes shared/colours/ada
replicator status
replicator status *
service status imap-login
quota get
no-such-command
";

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let layout = Layout { sites: &[1], format: "maildir", standby: false };
    let settings = format!("{DICTIONARY}[quota]\nrules = ['*:storage=1M']");
    let deployment = Deployment::prepare(binary, layout, None, &settings)?;
    let backup = deployment.path("backup");
    for directory in ["cur", "new", "tmp"] {
        fs::create_dir_all(backup.join(directory))?;
    }
    fs::write(backup.join("cur/1.backup:2,S"), message("restored"))?;
    let deployment = deployment.launch()?;

    let mut facts = Facts::default();
    for call in CALLS.trim().lines() {
        let typed =
            call.replace("ADA", ADA).replace("GRACE", GRACE).replace("BACKUP", &backup.to_string_lossy());
        let input = if call.starts_with("sieve put") { "keep;\n".to_owned() } else { message("saved") };
        let ran = deployment.nodes[0].run_plain(&format!("doveadm {typed}"), &input)?;

        let code = ran.status.code().context("a signal ended the command")?;
        let printed =
            String::from_utf8(ran.stdout)?.replace(&*deployment.path("").to_string_lossy(), "DIRECTORY/");
        facts.add(format!("`{call}` exits with {code} and prints {printed:?}"));
    }
    Ok(facts)
}
