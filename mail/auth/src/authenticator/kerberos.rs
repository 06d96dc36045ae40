//! Logins with a Kerberos ticket: the SASL mechanism GSSAPI (RFC 4752), without a security layer.
//!
//! Invariants:
//! - A principal's realm is checked before any rule rewrites its name.
//! - A principal logs in only as itself.
//! - A user needs no password, but every other restriction in the databases applies.

use std::io;
use std::sync::Arc;

use pam::kerberos::{ContextStep, Principals, Protection, SecurityContext};

use super::login::LoginNames;
use super::{Authenticator, LoginContext, LoginOutcome, admits};
use crate::attempts::LoginDetails;
use crate::mechanism::Mechanism;
use crate::passdb::{NO_PASSWORD, PassdbEntry, Secret, Unavailable};

/// The bit for "no security layer" (RFC 4752 §3.3).
const NO_LAYER: u8 = 1;

#[derive(Clone)]
pub struct KerberosOptions {
    /// Called for each login, so that new keys apply at once.
    pub read_keytab: Arc<dyn Fn() -> io::Result<Vec<u8>> + Send + Sync>,
    /// If empty, only the realm of the service is accepted.
    pub realms: Vec<String>,
}

/// An exchange whose ticket was valid.
pub(super) struct KerberosExchange {
    context: SecurityContext,
    has_offered_layers: bool,
}

pub(super) struct KerberosProof {
    pub(super) principals: Principals,
    /// The user as whom the client asks to act. It may be empty.
    requested: String,
}

pub(super) enum KerberosProgress {
    Challenge(KerberosExchange, Vec<u8>),
    Proved(KerberosProof),
    Refused(String),
}

impl Authenticator {
    pub(super) async fn kerberos_step(
        &self,
        exchange: Option<KerberosExchange>,
        token: Vec<u8>,
    ) -> Result<KerberosProgress, Unavailable> {
        let options = self.kerberos.clone().ok_or_else(|| Unavailable("there is no keytab".to_owned()))?;
        let step = move || match exchange {
            Some(exchange) if exchange.has_offered_layers => exchange.finish(&token),
            Some(exchange) => exchange.offer_layers(),
            None => KerberosExchange::accept(&(options.read_keytab)()?, &token),
        };

        match self.run_hash(step).await? {
            Ok(progress) => Ok(progress),
            Err(error) => Err(Unavailable(format!("cannot check a Kerberos ticket: {error}"))),
        }
    }

    pub(super) async fn admit_principal(
        &self,
        proof: &KerberosProof,
        facts: &LoginContext,
        details: &mut LoginDetails,
    ) -> Result<LoginOutcome, Unavailable> {
        let realms = self.kerberos.as_ref().map_or(&[][..], |options| &options.realms);
        let user = match proof.login_name(realms) {
            Ok(user) => user,
            Err(reason) => {
                tracing::info!(principal = ?proof.principals.client, reason, "the principal may not log in");
                return Ok(LoginOutcome::BadCredentials);
            }
        };
        let Some(mut lookup) = self.login_lookup(LoginNames { user, acting_as: None }, None, facts) else {
            return Ok(LoginOutcome::BadCredentials);
        };
        lookup.mechanism = Mechanism::Gssapi;

        // As in Dovecot, a user whom only a userdb has may log in.
        let found = self.credentials(&lookup).await?;
        if found.is_none() && self.lookup(lookup.user.as_str()).await?.is_none() {
            return Ok(LoginOutcome::BadCredentials);
        }
        let mut entry = found.unwrap_or_else(|| PassdbEntry::new(lookup.user.clone(), Secret::Never));
        entry.refusal.take_if(|refusal| refusal == NO_PASSWORD);
        if !admits(&entry, facts, details) {
            return Ok(LoginOutcome::BadCredentials);
        }
        self.authorize(&lookup, entry, Some(facts)).await
    }
}

impl KerberosExchange {
    fn accept(keytab: &[u8], ticket: &[u8]) -> io::Result<KerberosProgress> {
        let mut context = SecurityContext::acceptor(keytab)?;
        let step = context.step(ticket)?;

        let exchange = Self { context, has_offered_layers: false };
        match step {
            ContextStep::Established(token) if token.is_empty() => exchange.offer_layers(),
            ContextStep::Established(token) => Ok(KerberosProgress::Challenge(exchange, token)),
            ContextStep::Continue(_) => Ok(KerberosProgress::Refused("it is incomplete".to_owned())),
            ContextStep::Refused(why) => Ok(KerberosProgress::Refused(why)),
        }
    }

    fn offer_layers(mut self) -> io::Result<KerberosProgress> {
        let offer = self.context.wrap(Protection::Integrity, &[NO_LAYER, 0, 0, 0])?;
        Ok(KerberosProgress::Challenge(Self { has_offered_layers: true, ..self }, offer))
    }

    fn finish(mut self, token: &[u8]) -> io::Result<KerberosProgress> {
        let choice = self.context.open_wrapped(token)?.unwrap_or_default();
        let Some(([NO_LAYER, ..], requested)) = choice.split_first_chunk::<4>() else {
            return Ok(KerberosProgress::Refused("the client did not accept the offer".to_owned()));
        };

        let requested = String::from_utf8_lossy(requested).trim_end_matches('\0').to_owned();
        Ok(KerberosProgress::Proved(KerberosProof { principals: self.context.principals()?, requested }))
    }
}

impl KerberosProof {
    /// Fails with the reason why the principal may not log in.
    fn login_name(&self, realms: &[String]) -> Result<&str, &'static str> {
        let Principals { client, service } = &self.principals;
        let (local, realm) = client.split_once('@').ok_or("it has no realm")?;
        if client.contains(['/', '\\']) {
            return Err("it has an instance, or is not a plain name");
        }

        let is_home = service.rsplit_once('@').is_some_and(|(_, own)| own == realm);
        let is_listed = realms.iter().any(|listed| listed == realm);
        if !(is_listed || (realms.is_empty() && is_home)) {
            return Err("its realm is not in auth.gssapi.realms");
        }

        if self.requested.is_empty() || self.requested.eq_ignore_ascii_case(client) {
            Ok(client)
        } else if self.requested.eq_ignore_ascii_case(local) && is_home {
            Ok(local)
        } else {
            Err("it asks to act as another user")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_logs_in_only_as_itself_and_from_an_accepted_realm() {
        for (client, requested, realms, expected) in [
            ("ada@A.ORG", "", "", Some("ada@A.ORG")),
            ("ada@A.ORG", "ada@a.org", "", Some("ada@A.ORG")),
            ("ada@A.ORG", "ada", "", Some("ada")),
            ("ada@A.ORG", "bob", "", None),
            ("ada@A.ORG", "ada@b.org", "A.ORG B.ORG", None),
            ("ada/admin@A.ORG", "", "", None),
            ("ada\\@b.org@A.ORG", "", "", None),
            ("ada@B.ORG", "", "", None),
            ("ada@A.ORG", "", "B.ORG", None),
            ("ada@B.ORG", "", "A.ORG B.ORG", Some("ada@B.ORG")),
            ("ada@B.ORG", "ada", "A.ORG B.ORG", None),
        ] {
            let principals = Principals { client: client.to_owned(), service: "imap/mail@A.ORG".to_owned() };
            let proof = KerberosProof { principals, requested: requested.to_owned() };
            let realms: Vec<_> = realms.split_whitespace().map(str::to_owned).collect();
            assert_eq!(proof.login_name(&realms).ok(), expected, "{client} as {requested:?}");
        }
    }
}
