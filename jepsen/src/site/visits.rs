//! The users with whom a watch tests a site. A workload's client may be refused for its own reasons, or time out.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use testkit::client;
use testkit::client::lmtp::Lmtp;
use testkit::wait;

use super::Site;
use super::clients::NodeEndpoints;
use crate::server::user;
use crate::workload::kill::message::compose;

/// A node holds a delivery for at most 20 seconds.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Time allowed for a site to notice that a fault has begun or ended, however loaded the machine is.
pub(super) const NOTICE_TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const PACE: Duration = Duration::from_millis(250);

impl Site {
    /// Logs in, delivers a message and finds it.
    pub(super) fn visit(&self, node: &NodeEndpoints, account: usize) -> Result<()> {
        self.deliver_and_find(node, account)
            .with_context(|| format!("{} is not served at {}", user(account), node.lmtp.ip()))
    }

    /// Prepares [`Self::delete_mail`].
    pub(crate) fn give_mail_to_delete(&self) -> Result<()> {
        eventually(|| self.visit(&self.arena.endpoints[0], self.watched.start))
    }

    /// A user empties her INBOX.
    pub(crate) fn delete_mail(&self) -> Result<()> {
        let deleted = eventually(|| {
            let mut imap = self.arena.endpoints[0].imap(self.watched.start, REQUEST_TIMEOUT)?;
            imap.select("INBOX")?;
            imap.command("UID STORE 1:* +FLAGS.SILENT (\\Deleted)")?;
            imap.command("EXPUNGE")?;
            ensure!(imap.select("INBOX")?.exists == 0, "INBOX still has mail");
            Ok(imap.logout()?)
        });
        deleted.context("a user cannot delete mail")
    }

    fn deliver_and_find(&self, node: &NodeEndpoints, account: usize) -> Result<()> {
        let mut imap = node.imap(account, REQUEST_TIMEOUT)?;
        let before = imap.select("INBOX")?.exists;
        self.deliver_unrecorded(node, account, REQUEST_TIMEOUT)?;

        // A message is shown once it has a UID, which a peer site may have to assign (R-U2).
        let timeout = if self.site_count() > 1 { REQUEST_TIMEOUT } else { Duration::ZERO };
        let grown = wait::until(timeout, || match imap.select("INBOX") {
            Ok(inbox) if inbox.exists <= before => None,
            outcome => Some(outcome),
        });
        grown.context("INBOX does not show a delivered message")??;
        Ok(imap.logout()?)
    }

    /// For an account whose history is not checked.
    pub(super) fn deliver_unrecorded(
        &self,
        node: &NodeEndpoints,
        account: usize,
        timeout: Duration,
    ) -> client::Result<()> {
        let message = compose(&format!("watch-{}", self.arena.recorder.now_us()));
        let mut lmtp = Lmtp::connect(node.lmtp, timeout)?;
        lmtp.deliver("s@example.net", &[&user(account)], &message)?.into_iter().collect()
    }
}

/// Repeats a check until it passes. After the timeout, returns its error.
pub(super) fn eventually<T>(check: impl Fn() -> Result<T>) -> Result<T> {
    wait::until_every(PACE, NOTICE_TIMEOUT, || check().ok()).map_or_else(check, Ok)
}
