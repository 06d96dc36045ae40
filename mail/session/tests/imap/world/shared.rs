//! Fake accounts of other users, each a separate `World`, and the shared-mailbox sessions in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::access::Sharing;
use bytes::Bytes;
use model::MailboxName;
use model::rights::AclPrincipal;
use session::imap::Imap;
use session::{
    BackendReply, GuestLogin, Input, LoggedIn, Session, SharedRole, SharedSession, SharedSessionError, Ticket,
};

use super::{NOW_UNIX_S, World, connection};

#[derive(Default)]
pub(crate) struct OtherAccounts {
    pub(crate) worlds: BTreeMap<String, World>,
    pub(crate) unreachable: BTreeSet<String>,
    /// If true, the other accounts never respond.
    pub(crate) silent: bool,
    /// Announcements so far: the mailbox, the user, and whether the mailbox is visible to that user.
    pub(crate) announced: Vec<(String, String, bool)>,
    /// Maps a local client, a role and a target user to the client index in the target's world.
    open: BTreeMap<(usize, SharedRole, String), usize>,
    /// The client that is waiting for output from a shared-mailbox session.
    listening: Option<(usize, Ticket, SharedRole, String)>,
}

pub(super) fn sharing() -> Option<Arc<Sharing>> {
    Some(Arc::new(Sharing { prefix: MailboxName::new("shared").ok(), ..Sharing::default() }))
}

impl World {
    /// A world with sharing enabled and a second account, Bob's.
    pub(crate) fn with_bob() -> Self {
        let mut world = Self::new();
        world.shares = true;
        let mut bob = Self::new();
        bob.shares = true;
        world.others.worlds.insert("bob@example.org".to_owned(), bob);
        world
    }

    pub(crate) fn bob(&mut self) -> &mut Self {
        self.others.worlds.get_mut("bob@example.org").unwrap()
    }

    /// Sets an identifier's rights on a mailbox of this account.
    pub(crate) fn share(&mut self, mailbox: &str, identifier: &str, rights: &str) {
        let rights = model::rights::Rights::parse(rights).unwrap();
        let id = self.mailbox(mailbox).id;
        self.access.entry(id).or_default().insert(identifier.to_owned(), rights);
        self.tick();
        self.publish();
    }

    /// Opens a guest session for `user`, treating this account as Bob's.
    pub(crate) fn open_guest(&mut self, user: &str) -> usize {
        let who = AclPrincipal { user: user.to_owned(), groups: vec!["staff".to_owned()] };
        let root = Some(MailboxName::new("shared/bob@example.org").unwrap());
        self.add_guest(GuestLogin {
            modes: Default::default(),
            who,
            root,
            condstore: false,
            qresync: false,
            subscribed: BTreeSet::new(),
        })
    }

    fn add_guest(&mut self, visitor: GuestLogin) -> usize {
        let snapshot = self.snapshot();
        let logged_in = LoggedIn { user: "bob@example.org".to_owned(), snapshot, final_data: None };
        let session = Imap::for_guest(connection(), self.options(), self.now, NOW_UNIX_S, logged_in, visitor);
        self.add_client(session)
    }

    pub(super) fn shared_request(
        &mut self,
        client: usize,
        ticket: Ticket,
        role: SharedRole,
        visit: SharedSession,
    ) -> Option<BackendReply> {
        match visit {
            SharedSession::Begin { user, root, condstore, qresync, modes, subscribed } => {
                let who = AclPrincipal { user: "ada@example.org".to_owned(), groups: Vec::new() };
                let visitor = GuestLogin { who, root, condstore, qresync, modes, subscribed };
                let host = self.others.worlds.get_mut(&*user);
                if let Some(host) = host.filter(|_| !self.others.unreachable.contains(&*user)) {
                    let there = host.add_guest(visitor);
                    let before = self.others.open.insert((client, role, user.to_string()), there);
                    assert_eq!(before, None, "one visit at a time to {user}");
                }
                None
            }
            SharedSession::Send { user, octets } => {
                let there = self.others.open.get(&(client, role, user.to_string())).copied();
                if let (Some(there), Some(host)) = (there, self.others.worlds.get_mut(&*user)) {
                    host.input(there, Input::Received(&octets));
                }
                None
            }
            SharedSession::Listen { user } => {
                self.others.listening = Some((client, ticket, role, user.to_string()));
                None
            }
            SharedSession::End { user } => {
                if let Some(there) = self.others.open.remove(&(client, role, user.to_string()))
                    && let Some(host) = self.others.worlds.get_mut(&*user)
                {
                    host.input(there, Input::Received(&[]));
                    host.clients[there].received.clear();
                }
                None
            }
        }
    }

    /// Passes a shared-mailbox session's output to the waiting client. Returns `false` if there is none.
    pub(crate) fn relay(&mut self, client: usize) -> bool {
        if self.others.silent {
            return false;
        }
        let Some((_, ticket, role, user)) = self.others.listening.take_if(|(who, ..)| *who == client) else {
            return false;
        };
        let unreachable = self.others.unreachable.contains(&user);
        let open = self.others.open.get(&(client, role, user.clone())).copied();
        let heard = match (self.others.worlds.get_mut(&user), open) {
            (None, _) => Err(SharedSessionError::NoSuchUser),
            (Some(_), None) => Err(SharedSessionError::NotStarted("cut off".into())),
            (Some(_), Some(_)) if unreachable => Err(SharedSessionError::Broken("cut off".into())),
            (Some(host), Some(there)) => {
                let received = std::mem::take(&mut host.clients[there].received);
                if received.is_empty() && host.clients[there].closed.is_none() {
                    self.others.listening = Some((client, ticket, role, user));
                    return false;
                }
                if received.is_empty() {
                    Err(SharedSessionError::Broken("closed".into()))
                } else {
                    Ok(Bytes::from(received))
                }
            }
        };
        self.clients[client]
            .session
            .handle(self.now, Input::Answered(ticket, BackendReply::SharedOutput(heard)));
        true
    }

    /// The last word of each message.
    pub(crate) fn texts(&mut self, mailbox: &str) -> Vec<String> {
        let entries: Vec<_> = self.mailbox(mailbox).messages.iter().map(|message| message.entry).collect();
        let text = |entry| {
            String::from_utf8_lossy(&self.bodies[entry]).split_whitespace().last().unwrap().to_owned()
        };
        entries.iter().map(text).collect()
    }

    /// Runs a client so that it receives pending output from other accounts.
    pub(crate) fn poke(&mut self, client: usize) {
        self.run(client);
    }
}
