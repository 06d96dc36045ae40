//! One question to a user database, with the values that its queries can use.

use std::net::{IpAddr, Ipv4Addr};

use model::user::UserName;

use crate::{LoginContext, Mechanism, Password};

#[derive(Clone, Debug)]
pub struct Lookup {
    pub user: UserName,
    pub purpose: LookupPurpose,
    /// The service under Dovecot's name, because existing schemas use it in column names.
    pub service: &'static str,
    /// `TLS`, `secured` or empty, as in Dovecot's `%c`.
    pub secured: &'static str,
    pub remote: Option<IpAddr>,
    /// The other end of the socket, which may be a load balancer.
    pub peer: Option<IpAddr>,
    /// If `user` is a master user, the user whose account it requests.
    pub login_user: Option<UserName>,
    /// The mechanism of a login. IMAP LOGIN and POP3 PASS count as PLAIN.
    pub mechanism: Mechanism,
    password: Option<Password>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LookupPurpose {
    /// The credentials and login restrictions.
    Password,
    /// The home, mail location and quota.
    User,
}

impl Lookup {
    pub(crate) const INTERNAL_SERVICE: &str = "doveadm";

    /// `password` is `None` if the mechanism does not reveal it.
    pub fn login(user: UserName, context: &LoginContext, password: Option<Password>) -> Self {
        let service = match context.service {
            "managesieve" => "sieve",
            "auth-test" => "imap",
            other => other,
        };
        let secured = match context.tls {
            // An MTA reports only whether the connection is secure, and not why.
            true if service == "smtp" => "secured",
            true => "TLS",
            false if context.sender().to_canonical().is_loopback() => "secured",
            false => "",
        };
        let purpose = LookupPurpose::Password;
        let remote = Some(context.remote);
        Self {
            user,
            purpose,
            service,
            peer: Some(context.peer),
            secured,
            remote,
            login_user: None,
            mechanism: Mechanism::Plain,
            password,
        }
    }

    /// A lookup by a command, by replication or for another node.
    pub fn internal(user: UserName) -> Self {
        Self::by_service(user, Self::INTERNAL_SERVICE)
    }

    pub fn by_service(user: UserName, service: &'static str) -> Self {
        let purpose = LookupPurpose::User;
        Self {
            user,
            purpose,
            service,
            secured: "",
            remote: None,
            peer: None,
            login_user: None,
            mechanism: Mechanism::Plain,
            password: None,
        }
    }

    /// The lookup of `user`'s settings on the same connection.
    pub(crate) fn settings_of(&self, user: UserName) -> Self {
        Self {
            secured: self.secured,
            remote: self.remote,
            peer: self.peer,
            ..Self::by_service(user, self.service)
        }
    }

    /// The lookup of the user's login restrictions, which checks no password.
    pub(crate) fn without_password(&self) -> Self {
        Self { purpose: LookupPurpose::Password, password: None, ..self.clone() }
    }

    /// The same question about another name.
    #[must_use]
    pub fn about(&self, user: &UserName) -> Self {
        Self { user: user.clone(), ..self.clone() }
    }

    /// Asks for the entry of an IMAP login, which every password query expects.
    pub(crate) fn imap_probe(user: &UserName) -> Self {
        Self::login(user.clone(), &LoginContext::direct("imap", Ipv4Addr::LOCALHOST.into(), true), None)
    }

    /// The client's password, or an empty string.
    pub fn password(&self) -> &str {
        self.password.as_ref().map_or("", |password| &password.0)
    }
}
