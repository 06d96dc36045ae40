//! Adoption load: a new server opens a Maildir that has Dovecot's UID list but no index.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use jepsen::server::{Kind, roost_binary, user};

use super::{InitialMail, Load, Step};
use crate::servers::Format;
use crate::stores;
use crate::subject::{BenchServer, RoundResult};

const UIDLIST: &str = "dovecot-uidlist";
const UIDVALIDITY: u32 = 1_700_000_000;

pub(super) const LOAD: Load = Load {
    name: "adoption",
    about: |scale| {
        format!(
            "A Maildir of {} messages with `{UIDLIST}`: login and SELECT, before any index is there",
            scale.adopted
        )
    },
    stage: |scale| InitialMail { format: Format::Maildir, users: 1, mailboxes: vec![(0, scale.adopted)] },
    side_by_side: 1,
    steps: &[
        Step { name: "adoption", rounds_max: 5, is_observed: true, act: adopt },
        Step { name: "after `adopt --prepare`", rounds_max: 5, is_observed: true, act: adopt_prepared },
    ],
};

fn adopt(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    subject.start_fresh(write_uidlist)?;
    subject.measure(1, |subject| subject.session(0).map(drop))
}

fn adopt_prepared(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    subject.start_fresh(write_uidlist)?;
    if subject.server.kind() == Kind::Roost {
        let mut command = Command::new(roost_binary()?);
        command.args(["adopt", "--prepare", "--rate", "100000", "--user", &user(0), "--config"]);
        let output = command.arg(subject.server.config_path()).output()?;
        anyhow::ensure!(output.status.success(), "the preparation failed: {output:?}");
    }
    subject.measure(1, |subject| subject.session(0).map(drop))
}

/// Writes a version 3 `dovecot-uidlist` that assigns UIDs in file name order. See
/// `https://doc.dovecot.org/2.3/admin_manual/mailbox_formats/maildir/`.
fn write_uidlist(maildir: &Path) -> anyhow::Result<()> {
    let mut names = Vec::new();
    for entry in fs::read_dir(maildir.join("cur"))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    let mut list = format!("3 V{UIDVALIDITY} N{} G{:032x}\n", names.len() + 1, 7);
    for (at, name) in names.iter().enumerate() {
        writeln!(list, "{} :{}", at + 1, name.split(':').next().unwrap_or_default())?;
    }
    stores::write(&maildir.join(UIDLIST), &list)
}
