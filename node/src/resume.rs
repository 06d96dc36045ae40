//! Resumes a session that was exported by the account's previous owner (L-CN3).

use std::sync::Arc;

use session::blob::{Blob, Protocol};
use session::{Connection, LoggedIn, Session};

use crate::asking::{Asking, Services};
use crate::protocols::Admit;
use crate::registry::Account;
use crate::registry::maildrop::Taker;

/// The context needed to resume a connection's session.
#[derive(Clone)]
pub struct Resuming {
    pub services: Arc<Services>,
    pub admit: Arc<Admit>,
    pub connection: Connection,
    /// The session id on the node that holds the client's connection.
    pub id: String,
}

/// A session and its backend.
pub struct Resumed {
    pub session: Box<dyn Session>,
    pub asking: Asking,
}

/// The protocol's name in metrics and logs.
pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Imap => "imap",
        Protocol::Pop3 => "pop3",
        Protocol::ManageSieve => "managesieve",
    }
}

impl Resuming {
    /// Resumes a session in an account that is open on this node. The error is meant for the log.
    pub fn go_on(&self, account: Arc<Account>, user: String, blob: &Blob) -> Result<Resumed, String> {
        let told = |error: session::blob::BlobRefused| error.to_string();
        let protocol = blob.protocol().map_err(told)?;
        let Connection { remote, tls, .. } = self.connection;
        let snapshot = account.snapshot().ok_or("the account was closed")?;
        let logged_in = LoggedIn { user: user.clone(), snapshot, final_data: None };
        let services = Arc::clone(&self.services);
        let name = protocol_name(protocol);
        let mut asking = Asking::admitted(services, name, remote, tls, account, user, self.id.clone());
        if protocol == Protocol::Pop3
            && self.admit.locks_maildrop()
            && !asking.take_maildrop(Taker::Following)
        {
            return Err("another POP3 session locked this maildrop during the move".into());
        }
        let session = self.admit.resume(self.connection.clone(), logged_in, blob).map_err(told)?;
        Ok(Resumed { session, asking })
    }
}
