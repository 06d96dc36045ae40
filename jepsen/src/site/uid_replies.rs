//! Requires APPENDUID and COPYUID from every node of all sites while the link is up (R-U2, RFC 4315 §3).
//!
//! A site may omit them only after it has waited a second for the mailbox's home. A busy machine can cause that, so
//! such an attempt is repeated. Every node must succeed in the end, and each UID must name the message.

use std::ops::Range;
use std::time::{Duration, Instant};

use testkit::client::imap::{Imap, UidPlusId};
use testkit::client::{Failure, Result};
use testkit::wait;

use super::clients::NodeEndpoints;
use super::{Options, Site, new_accounts};

const UID_WAIT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The account that only this check uses. A run with one site has none.
pub(super) fn accounts(options: &Options) -> Range<usize> {
    let first = new_accounts::numbers(options).end;
    first..first + usize::from(options.sites > 1)
}

/// Creates a mailbox at each site, and writes to it through every node. Returns the violations.
pub(super) fn check(site: &Site, options: &Options, phase: &str) -> Vec<String> {
    let Some(account) = accounts(options).next() else { return Vec::new() };
    let nodes = &site.arena.endpoints;

    let mut violations = Vec::new();
    for home in nodes.chunk_by(|one, next| one.site == next.site).filter_map(<[_]>::first) {
        let mailbox = format!("{phase}-faults-{}", home.site);
        let checked = repeat(|| create(home, account, &mailbox))
            .and_then(|()| nodes.iter().try_for_each(|node| repeat(|| write(node, account, &mailbox))));
        if let Err(failure) = checked {
            violations.push(format!("uidplus: mailbox {mailbox}: {failure}"));
        }
    }
    violations
}

/// Repeats an attempt until it succeeds or gets a wrong reply.
fn repeat(attempt: impl Fn() -> Result<()>) -> Result<()> {
    let settled = wait::until(TIMEOUT, || match attempt() {
        Err(Failure::Refused(_) | Failure::Lost(_)) => None,
        outcome @ (Ok(()) | Err(Failure::Broken(_))) => Some(outcome),
    });
    settled.unwrap_or_else(attempt)
}

fn create(node: &NodeEndpoints, account: usize, mailbox: &str) -> Result<()> {
    let mut imap = node.imap(account, TIMEOUT)?;
    if imap.select(mailbox).is_err() {
        imap.command(&format!("CREATE {mailbox}"))?;
    }
    imap.logout()
}

fn write(node: &NodeEndpoints, account: usize, mailbox: &str) -> Result<()> {
    let mut imap = node.imap(account, TIMEOUT)?;
    let selected = imap.select(mailbox)?;
    let message = format!("Subject: through {}\r\n\r\n", node.imap).into_bytes();

    let mut new_uid = |name: &str, command: &dyn Fn(&mut Imap) -> Result<Option<UidPlusId>>| {
        let started = Instant::now();
        let Some((uidvalidity, uid)) = command(&mut imap)? else {
            let what = format!("{name} at {} reports no UID", node.imap);
            return Err(if started.elapsed() < UID_WAIT {
                Failure::Broken(what)
            } else {
                Failure::Refused(what)
            });
        };

        let fetched = imap.uid_fetch(&uid.to_string(), "(UID BODY.PEEK[])")?;
        if uidvalidity != selected.uidvalidity || !fetched.iter().any(|one| one.body() == Some(&message[..]))
        {
            return Err(Failure::Broken(format!("{name} at {} reports the wrong UID {uid}", node.imap)));
        }
        Ok(uid)
    };
    let appended = new_uid("APPEND", &|imap| imap.append(mailbox, "", &message))?;
    let copied = new_uid("COPY", &|imap| imap.uid_copy(appended, mailbox))?;
    new_uid("MOVE", &|imap| imap.uid_move(copied, mailbox))?;
    imap.logout()
}
