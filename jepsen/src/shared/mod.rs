//! Counts the errors that occur when two uncoordinated Dovecot servers share an mdbox or Maildir store over
//! NFS, and runs the same load on Roost.
//!
//! Clients deliver, flag and expunge in the same accounts through both servers. The test then waits for the
//! NFS caches to expire, reads all mail, and compares it with the acknowledged operations.
//!
//! Invariants:
//! - Only acknowledged operations are checked. Deliveries are never retried, so any duplicate comes from the
//!   server.
//! - A message's token determines whether it is expunged or flagged, so a loss cannot be mistaken for an
//!   expunge.

pub mod dovecot;
mod load;
pub mod switch;
mod tally;

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::lab;
use crate::site::{self, Site};
use dovecot::Dovecots;
pub use tally::Tally;

/// The servers that share the mail store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// Run two Dovecot servers on mdbox with default settings
    Mdbox,
    /// Run two Dovecot servers on Maildir with default settings
    Maildir,
    /// Run two Dovecot servers on mdbox with the recommended NFS settings
    MdboxAdvised,
    /// Run two Dovecot servers on Maildir with the recommended NFS settings
    MaildirAdvised,
    /// Use two nodes of a three-node Roost site
    Roost,
}

impl System {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Mdbox => "two Dovecots, mdbox",
            Self::Maildir => "two Dovecots, Maildir",
            Self::MdboxAdvised => "mdbox, advised options",
            Self::MaildirAdvised => "Maildir, advised options",
            Self::Roost => "Roost, Maildir",
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct Options {
    #[arg(long, value_enum, default_value = "4.2")]
    pub vers: lab::Version,
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Run the clients for this many seconds
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    #[arg(long, default_value_t = 2)]
    pub accounts: usize,
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = System::value_variants().to_vec())]
    pub systems: Vec<System>,
    /// Print the counts of the first system as JSON instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The results of one system.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Column {
    heading: String,
    tally: Tally,
}

/// Returns a table of all systems. The program re-executes itself for each, so that each has fresh
/// namespaces.
pub fn table(options: &Options) -> anyhow::Result<String> {
    let mut columns = Vec::new();
    for system in &options.systems {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["shared", "--json", "--systems", &system.name(), "--vers", options.vers.name()]);
        command.args(["--seed", &options.seed.to_string(), "--seconds", &options.seconds.to_string()]);
        let output = command.args(["--accounts", &options.accounts.to_string()]).output()?;
        let reply = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {reply}", system.name());
        let column: Column = serde_json::from_slice(&output.stdout).with_context(|| reply.into_owned())?;
        columns.push(column);
    }
    let mut reported = "| ".to_owned();
    for column in &columns {
        write!(reported, "| {} ", column.heading)?;
    }
    writeln!(reported, "|\n|{}", "---|".repeat(columns.len() + 1))?;
    for (row, what) in tally::ROWS.iter().enumerate() {
        write!(reported, "| {what} ")?;
        for column in &columns {
            write!(reported, "| {} ", column.tally.rows().get(row).copied().unwrap_or_default())?;
        }
        writeln!(reported, "|")?;
    }
    Ok(reported)
}

/// Measures the first system and returns JSON. Must run inside the private namespaces.
pub fn json(options: &Options) -> anyhow::Result<String> {
    let system = *options.systems.first().context("no system")?;
    let tally = match system {
        System::Mdbox | System::Maildir | System::MdboxAdvised | System::MaildirAdvised => {
            let dovecots = Dovecots::start(options, system)?;
            let tally = measure(options, dovecots.addresses()?)?;
            Tally { errors: dovecots.errors()?, ..tally }
        }
        System::Roost => {
            let site = Site::start(&site::Options {
                nfs: Some(options.vers),
                ..site::Options::without_faults(options.seed, 5, options.accounts)
            })?;
            let addresses = [site.lab()?.client(1)?.address(), site.lab()?.client(2)?.address()];
            let tally = measure(options, addresses)?;
            Tally { errors: site.errors(), ..tally }
        }
    };
    Ok(serde_json::to_string(&Column { heading: system.heading().to_owned(), tally })?)
}

fn measure(options: &Options, servers: [Ipv4Addr; 2]) -> anyhow::Result<Tally> {
    let ledger = load::run(options.seed, servers, options.accounts, Duration::from_secs(options.seconds));
    // An NFS client trusts its caches for at most a minute.
    std::thread::sleep(Duration::from_secs(65));
    let readings = load::read(servers, options.accounts);
    Ok(tally::count(&ledger, &readings))
}
