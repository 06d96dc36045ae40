//! Resumes a session that was exported by the account's previous owner (L-CN3).

use std::sync::Arc;

use session::export::{Protocol, SessionExport};
use session::{Connection, LoggedIn, Session};

use crate::accounts::Account;
use crate::accounts::maildrop::MaildropClaimant;
use crate::frontend::backend::Backend;
use crate::frontend::protocols::SessionAdmitter;
use crate::services::Services;

/// Why a moved session cannot continue on this node.
#[derive(Debug, thiserror::Error)]
pub enum NotResumed {
    #[error("the account was closed")]
    AccountClosed,
    #[error("another POP3 session locked this maildrop during the move")]
    MaildropLocked,
    #[error(transparent)]
    Export(#[from] session::export::ResumeError),
}

/// The context needed to resume a connection's session.
#[derive(Clone)]
pub struct ResumeContext {
    pub services: Arc<Services>,
    pub admit: Arc<SessionAdmitter>,
    pub connection: Connection,
    /// The session id on the node that holds the client's connection.
    pub id: String,
}

/// A session and its backend.
pub struct ResumedSession {
    pub session: Box<dyn Session>,
    pub backend: Backend,
}

/// The protocol's name in metrics and logs.
pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Imap => "imap",
        Protocol::Pop3 => "pop3",
        Protocol::ManageSieve => "managesieve",
    }
}

impl ResumeContext {
    /// Resumes a session in an account that is open on this node. The error is meant for the log.
    pub fn resume(
        &self,
        account: Arc<Account>,
        user: String,
        export: &SessionExport,
    ) -> Result<ResumedSession, NotResumed> {
        let protocol = export.protocol()?;
        let Connection { remote, tls, .. } = self.connection;
        let snapshot = account.snapshot().ok_or(NotResumed::AccountClosed)?;

        let services = Arc::clone(&self.services);
        let name = protocol_name(protocol);
        let mut backend =
            Backend::admitted(services, name, remote, tls, account, user.clone(), self.id.clone());
        backend.virtual_use.is_following = export.needs_virtual_mailboxes();
        let logged_in = LoggedIn { user, snapshot: backend.with_virtual(snapshot), final_data: None };
        if protocol == Protocol::Pop3
            && self.admit.locks_maildrop()
            && !backend.take_maildrop(MaildropClaimant::Following)
        {
            return Err(NotResumed::MaildropLocked);
        }
        let session = self.admit.resume(self.connection.clone(), logged_in, export)?;
        Ok(ResumedSession { session, backend })
    }
}
