//! Delivery load: LMTP over 1, 10 and 50 connections, each delivering to its own account.

use jepsen::server::user;
use testkit::client::{Result, in_parallel};

use super::{InitialMail, Load, Scale, Step};
use crate::mail::message;
use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult};

const CONNECTIONS_MAX: usize = 50;
const ROUNDS_MAX: usize = 9;

pub(super) const MAILDIR: Load = Load {
    name: "delivery-maildir",
    about: |scale| about(scale, "Maildir"),
    stage: |_| stage(Format::Maildir),
    side_by_side: 1,
    steps: &STEPS,
};

pub(super) const MDBOX: Load = Load {
    name: "delivery-mdbox",
    about: |scale| about(scale, "mdbox"),
    stage: |_| stage(Format::Mdbox),
    side_by_side: 1,
    steps: &STEPS,
};

const STEPS: [Step; 3] = [
    Step {
        name: "1 connection",
        rounds_max: ROUNDS_MAX,
        is_observed: true,
        act: |subject| deliver(subject, 1),
    },
    Step {
        name: "10 connections",
        rounds_max: ROUNDS_MAX,
        is_observed: true,
        act: |subject| deliver(subject, 10),
    },
    Step {
        name: "50 connections",
        rounds_max: ROUNDS_MAX,
        is_observed: true,
        act: |subject| deliver(subject, CONNECTIONS_MAX),
    },
];

fn about(scale: Scale, format: &str) -> String {
    let delivered = scale.delivered;
    format!(
        "{delivered} messages by LMTP into {format}, each connection to an account of its own; figures are for one message"
    )
}

fn stage(format: Format) -> InitialMail {
    InitialMail { format, users: CONNECTIONS_MAX, mailboxes: Vec::new() }
}

fn deliver(subject: &mut BenchServer, connections: usize) -> anyhow::Result<RoundResult> {
    // Warm up, so that opening accounts and starting processes is not measured.
    subject.once("deliveries", |subject| {
        let deliveries = prepare_deliveries(subject, CONNECTIONS_MAX, 2)?;
        deliveries()
    })?;
    let each = subject.scale.delivered.div_ceil(connections as u64);
    let deliveries = prepare_deliveries(subject, connections, each)?;
    subject.measure(each * connections as u64, |_| deliveries())
}

/// Generates the messages and returns a closure that delivers them in parallel.
fn prepare_deliveries(
    subject: &mut BenchServer,
    connections: usize,
    each: u64,
) -> anyhow::Result<impl FnOnce() -> anyhow::Result<()> + use<>> {
    let ports = subject.ports();
    let shares: Vec<Vec<Vec<u8>>> = (0..connections)
        .map(|_| {
            let first = subject.reserve_numbers(each);
            (first..first + each).map(message).collect()
        })
        .collect();
    Ok(move || {
        let share = |connection: usize| -> Result<()> {
            let mut lmtp = ports.lmtp()?;
            for text in &shares[connection] {
                for verdict in lmtp.deliver("list@example.net", &[&user(connection)], text)? {
                    verdict?;
                }
            }
            lmtp.quit()
        };
        Ok(in_parallel(connections, share).into_iter().collect::<Result<()>>()?)
    })
}
