//! Resumes a session that was exported by the account's previous owner (L-CN3).

use std::sync::Arc;

use catalog::Generation;
use model::AccountId;
use rpc::relay::RelayOpen;
use session::export::{Protocol, SessionExport};
use session::{Connection, LoggedIn, LoginFailed, Session};

use crate::accounts::Account;
use crate::accounts::maildrop::MaildropClaimant;
use crate::frontend::backend::{Backend, OpenedAtOwner};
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

impl Services {
    pub(super) fn generation_of(&self, account: AccountId) -> Generation {
        self.directory.catalog.read().get(account).map_or(0, |entry| entry.record.generation())
    }

    /// Opens a session at the next owner of its account. The session travels under its user's name, which a rename
    /// or deletion may have given to another person.
    pub(super) async fn reopen_at_owner(
        &self,
        open: RelayOpen,
        account: AccountId,
        generation: Generation,
    ) -> Result<OpenedAtOwner, LoginFailed> {
        let found = self.auth.lookup(&open.user).await;
        let found = found.map_err(|error| LoginFailed::Unavailable(error.to_string()))?;
        if found.is_none_or(|user| model::user::account_id(&user.account) != account)
            || self.generation_of(account) != generation
        {
            return Err(LoginFailed::Unavailable("the account was renamed or deleted".into()));
        }
        self.open_at_owner(open).await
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
        let logged_in = LoggedIn { user, snapshot: backend.for_session(snapshot), final_data: None };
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
