//! The NFS requests for one use of a closed account, with its close. Each use begins with empty client caches.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jepsen::site::MAILDIR;

use super::Options;
use super::operations::Operations;
use super::servers::{BOTH, ComparedServer, Servers};
use crate::life_cycle::uses::{FOLDERS, FOREIGN_POLL, MANY_FOLDERS, Use, fill, foreign_maildir};

/// This account takes what only a server's first client costs.
const FIRST: usize = 0;
const USUAL: Range<usize> = 1..5;
const WITH_MANY_FOLDERS: Range<usize> = 5..6;
const FOREIGN: Range<usize> = 6..7;

struct Case {
    name: String,
    used: Use,
    accounts: Range<usize>,
}

pub(super) fn run(options: &Options) -> Result<String> {
    let closed = |used: Use| Case { name: format!("closed: {}", used.name()), used, accounts: USUAL };
    let name = format!("closed: LIST-STATUS of {MANY_FOLDERS} folders");
    let listing = Case { name, used: Use::ListStatus, accounts: WITH_MANY_FOLDERS };
    let mut cases = vec![closed(Use::ImapPoll), closed(Use::Pop3Poll), listing, closed(Use::Delivery)];
    if options.format == MAILDIR {
        cases.push(Case { name: FOREIGN_POLL.to_owned(), used: Use::ImapPoll, accounts: FOREIGN });
    }

    let servers = Servers::start(options, FOREIGN.end)?;
    let [dovecot, roost] =
        BOTH.map(|which| count(&servers, which, &cases).with_context(|| format!("{which:?}")));

    let mut table = "| NFS requests | Dovecot | Roost | Roost's, by name |\n|---|--:|--:|---|\n".to_owned();
    for ((case, dovecot), roost) in cases.iter().zip(dovecot?).zip(roost?) {
        let times = case.accounts.len();
        let [theirs, ours] = [&dovecot, &roost].map(|all| all.total() as f64 / times as f64);
        writeln!(table, "| {} | {theirs:.1} | {ours:.1} | {} |", case.name, roost.per_action(times))?;
    }
    Ok(table)
}

fn count(servers: &Servers, which: ComparedServer, cases: &[Case]) -> Result<Vec<Operations>> {
    prepare(servers, which)?;
    let ports = servers.endpoint(which)?.ports();
    let mut before = servers.close_accounts(which)?;
    let mut whole_run = |used: Use, accounts: Range<usize>| {
        Use::ImapPoll.run(ports, None, FIRST, 0)?;
        for account in accounts {
            used.run(ports, None, account, 0)?;
        }

        let after = servers.close_accounts(which)?;
        let operations = after.since(&before).without("DELEGRETURN");
        before = after;
        anyhow::Ok(operations)
    };

    let empty = whole_run(Use::ImapPoll, 0..0)?;
    cases.iter().map(|case| Ok(whole_run(case.used, case.accounts.clone())?.since(&empty))).collect()
}

/// Leaves the accounts as they are when their last mail was read some hours ago.
fn prepare(servers: &Servers, which: ComparedServer) -> Result<()> {
    let ports = servers.endpoint(which)?.ports();
    for account in USUAL.chain(WITH_MANY_FOLDERS) {
        let folders = if USUAL.contains(&account) { FOLDERS } else { MANY_FOLDERS };
        fill(ports.imap(account)?, account as u64, folders)?;
    }
    let use_all =
        |used: Use| (FIRST..FOREIGN.start).try_for_each(|account| used.run(ports, None, account, 0));
    use_all(Use::ImapPoll)?;
    servers.close_accounts(which)?;

    let (tree, maildir) = match which {
        ComparedServer::Dovecot => ("/srv/export/dovecot/example.org", "maildir"),
        ComparedServer::Roost => ("/srv/export/mail/example.org", "Maildir"),
    };
    servers.on_file_server(&foreign_maildir(&format!("{tree}/user{}", FOREIGN.start), maildir))?;
    servers.on_file_server(&format!("find {tree} -type d -exec touch -d '3 hours ago' {{}} +"))?;
    servers.close_accounts(which)?;

    use_all(Use::ListStatus)?;
    // Roost sweeps an account that it has not swept today, a second after opening it.
    std::thread::sleep(Duration::from_secs(3));
    Ok(())
}
