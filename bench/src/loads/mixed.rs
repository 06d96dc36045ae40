//! Mixed IMAP load: eight sessions in four accounts read, append, flag and expunge.

use jepsen::server::{Ports, user};
use jepsen::workload::session;
use testkit::client::{Result, in_parallel};

use super::{InitialMail, Load, Step};
use crate::mail::message;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult};

const SESSIONS: usize = 8;
const ACCOUNTS: usize = 4;
/// Messages that stay in each mailbox.
const MESSAGES: u64 = 200;
/// Iterations of the command mix per session in one measurement.
const ITERATIONS: u64 = 25;

pub(super) const MAILDIR: Load = Load {
    name: "mixed-maildir",
    about: |_| about("Maildir"),
    stage: |_| stage(Format::Maildir),
    side_by_side: 1,
    steps: &STEPS,
};

pub(super) const MDBOX: Load = Load {
    name: "mixed-mdbox",
    about: |_| about("mdbox"),
    stage: |_| stage(Format::Mdbox),
    side_by_side: 1,
    steps: &STEPS,
};

const STEPS: [Step; 1] = [Step { name: "8 sessions", rounds_max: 9, is_observed: true, act: work }];

fn about(format: &str) -> String {
    format!(
        "{SESSIONS} sessions in {ACCOUNTS} accounts of {MESSAGES} messages ({format}): SELECT, FETCH of all flags, APPEND, FETCH \
         of a message, 3 STOREs, FETCH of flags, EXPUNGE, in a loop; figures are for one command"
    )
}

fn stage(format: Format) -> InitialMail {
    InitialMail { format, users: ACCOUNTS, mailboxes: Vec::new() }
}

fn work(subject: &mut BenchServer) -> anyhow::Result<RoundResult> {
    let ports = subject.ports();
    let times = subject.scale.delivered.min(ITERATIONS);
    subject.once("sessions", |subject| {
        // The mailboxes are already filled when the server restarts for the traced run.
        if subject.login(0)?.select("INBOX")?.exists == 0 {
            in_parallel(ACCOUNTS, |account| fill(ports, account)).into_iter().collect::<Result<()>>()?;
        }
        Ok(())
    })?;
    let commands = session::COMMANDS as u64 * times * SESSIONS as u64;
    subject.measure(commands, |_| {
        let share = |session: usize| -> Result<()> {
            let mut imap = ports.imap(session % ACCOUNTS)?;
            for time in 0..times {
                session::round(&mut imap, &message(time))?;
            }
            imap.logout()
        };
        Ok(in_parallel(SESSIONS, share).into_iter().collect::<Result<()>>()?)
    })
}

fn fill(ports: Ports, account: usize) -> Result<()> {
    let mut lmtp = ports.lmtp()?;
    for number in 0..MESSAGES {
        for verdict in lmtp.deliver("list@example.net", &[&user(account)], &message(number))? {
            verdict?;
        }
    }
    lmtp.quit()
}
