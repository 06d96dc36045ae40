//! Users who get mail all the while, through any node, and know nothing of the operator.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use parking_lot::Mutex;
use testkit::client::imap::Imap;
use testkit::client::lmtp::Lmtp;
use testkit::wait;

use super::machine::Machine;
use crate::operator::site::PATIENCE;

pub(super) const USERS: [&str; 6] = [
    "ada@example.org",
    "bob@example.org",
    "eve@example.org",
    "joe@example.org",
    "kim@example.org",
    "lin@example.org",
];
const PAUSE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Deliveries {
    nodes: Vec<SocketAddr>,
    sent: usize,
    /// Subjects.
    acknowledged: BTreeSet<String>,
    bounce: Option<String>,
    is_over: bool,
}

pub(super) struct Bystanders {
    deliveries: Arc<Mutex<Deliveries>>,
    sender: Option<JoinHandle<()>>,
}

impl Bystanders {
    pub(super) fn start() -> Self {
        let deliveries = Arc::<Mutex<Deliveries>>::default();
        let shared = Arc::clone(&deliveries);
        let sender = std::thread::spawn(move || {
            for turn in (0..).take_while(|_| !shared.lock().is_over) {
                let nodes = shared.lock().nodes.clone();
                if let Some(node) = nodes.get(turn % nodes.len().max(1)) {
                    // An MTA would try again.
                    let _ = deliver(&shared, *node, USERS[turn / nodes.len() % USERS.len()]);
                }
                std::thread::sleep(PAUSE);
            }
        });
        Self { deliveries, sender: Some(sender) }
    }

    pub(super) fn use_nodes(&self, lmtp: Vec<SocketAddr>) {
        self.deliveries.lock().nodes = lmtp;
    }

    /// Delivers to a user through a node, and reads the INBOX there.
    pub(super) fn visit(&self, node: &Machine, user: &str) -> Result<()> {
        deliver(&self.deliveries, node.lmtp, user)?;
        Imap::login(node.imap, user, "secret", TIMEOUT)?.select("INBOX")?;
        Ok(())
    }

    /// Returns the subjects of the acknowledged messages.
    pub(super) fn stop(&mut self) -> Result<BTreeSet<String>> {
        self.deliveries.lock().is_over = true;
        self.sender
            .take()
            .map(JoinHandle::join)
            .transpose()
            .map_err(|_| anyhow!("the sender has panicked"))?;

        let deliveries = self.deliveries.lock();
        ensure!(deliveries.bounce.is_none(), "bounced: {:?}", deliveries.bounce);
        Ok(deliveries.acknowledged.clone())
    }
}

impl Drop for Bystanders {
    fn drop(&mut self) {
        self.deliveries.lock().is_over = true;
    }
}

fn deliver(deliveries: &Mutex<Deliveries>, node: SocketAddr, user: &str) -> Result<()> {
    let number = {
        let mut deliveries = deliveries.lock();
        deliveries.sent += 1;
        deliveries.sent
    };
    let subject = format!("{user} {number}");
    let message = format!("Message-ID: <{number}@example.net>\r\nSubject: {subject}\r\n\r\ntext\r\n");

    let mut replies =
        Lmtp::connect(node, TIMEOUT)?.deliver("sender@example.net", &[user], message.as_bytes())?;
    let reply = replies.pop().context("no reply")?;
    let mut deliveries = deliveries.lock();
    match &reply {
        Ok(()) => drop(deliveries.acknowledged.insert(subject)),
        Err(error) if error.to_string().contains(" 5.") => deliveries.bounce = Some(error.to_string()),
        Err(_) => {}
    }
    Ok(reply?)
}

pub(super) fn check_all_arrived(node: &Machine, acknowledged: &BTreeSet<String>) -> Result<()> {
    let missing = || {
        let mut missing = acknowledged.clone();
        for user in USERS {
            let found = node.insist(&format!("fetch {user} hdr.subject all"))?;
            for subject in
                found.as_array().into_iter().flatten().filter_map(|message| message["hdr.subject"].as_str())
            {
                missing.remove(subject.trim());
            }
        }
        anyhow::Ok(missing)
    };

    if wait::until(PATIENCE, || missing().ok().filter(BTreeSet::is_empty)).is_none() {
        let missing = missing()?;
        ensure!(missing.is_empty(), "lost: {} lacks {missing:?}", node.directory.display());
    }
    Ok(())
}
