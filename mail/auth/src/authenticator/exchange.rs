//! Runs a SASL exchange against the user databases.

use std::time::Instant;

use futures::future::BoxFuture;

use super::kerberos::{KerberosExchange, KerberosProgress};
use super::login::LoginNames;
use super::{Authenticator, LoginContext, LoginOutcome, LoginVerdict, admits};
use crate::attempts::LoginDetails;
use crate::mechanism::{Mechanism, SaslMachine, SaslStep};
use crate::passdb::{Lookup, PassdbEntry, Secret, Unavailable};
use crate::scheme::{Scheme, ScramDigest, ScramKeys, StoredPassword};

/// One client's SASL exchange. Drop it to cancel the exchange.
pub struct SaslExchange {
    machine: SaslMachine,
    mechanism: Mechanism,
    /// The refusal of a token, until the client has acknowledged the error challenge.
    refusal: Option<LoginVerdict>,
    facts: LoginContext,
    /// The user name as the client sent it for SCRAM. Empty until then.
    user: String,
    /// The login and its entry. Set only if the entry has SCRAM keys and may log in from this address.
    entry: Option<(Lookup, PassdbEntry)>,
    kerberos: Option<KerberosExchange>,
    details: LoginDetails,
}

impl SaslExchange {
    pub fn facts(&self) -> &LoginContext {
        &self.facts
    }
}

/// The next step of a [`SaslExchange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslProgress {
    /// Send this challenge and pass the client's response to [`Authenticator::step`].
    Challenge(Vec<u8>),
    Finished(LoginVerdict),
}

impl Authenticator {
    /// Starts a SASL exchange. `initial` is the decoded initial response. Returns `None` if the mechanism is
    /// not configured.
    pub fn begin<'a>(
        &'a self,
        mechanism: &'a str,
        initial: Option<&'a [u8]>,
        facts: LoginContext,
        now: Instant,
    ) -> BoxFuture<'a, Option<(SaslExchange, SaslProgress)>> {
        Box::pin(async move {
            let mechanism =
                Mechanism::from_name(mechanism).filter(|mechanism| self.mechanisms.contains(mechanism))?;
            let forbidden = mechanism.is_plaintext() && self.forbids_plaintext(&facts);

            let (machine, step) = SaslMachine::start(mechanism, initial);
            let mut exchange = SaslExchange {
                machine,
                mechanism,
                refusal: None,
                facts,
                user: String::new(),
                entry: None,
                kerberos: None,
                details: LoginDetails::default(),
            };
            if forbidden {
                let checked = self.conclude(LoginOutcome::PlaintextForbidden, "", &facts, now);
                return Some((exchange, SaslProgress::Finished(checked)));
            }

            let progress = self.advance(&mut exchange, step, now).await;
            Some((exchange, progress))
        })
    }

    /// Continues the exchange with the client's decoded response to the last challenge.
    pub fn step<'a>(
        &'a self,
        exchange: &'a mut SaslExchange,
        response: &'a [u8],
        now: Instant,
    ) -> BoxFuture<'a, SaslProgress> {
        Box::pin(async move {
            if let Some(verdict) = exchange.refusal.take() {
                return SaslProgress::Finished(verdict);
            }
            let step = exchange.machine.respond(response);
            self.advance(exchange, step, now).await
        })
    }

    async fn advance(&self, exchange: &mut SaslExchange, step: SaslStep, now: Instant) -> SaslProgress {
        let step = match step {
            SaslStep::NeedKeys { user, digest } => match self.scram_keys(exchange, user, digest).await {
                Ok(keys) => exchange.machine.keys(keys),
                Err(Unavailable(reason)) => {
                    return self.finish(exchange, LoginOutcome::TemporaryFailure(reason), now);
                }
            },
            step @ (SaslStep::Challenge(_)
            | SaslStep::Token(_)
            | SaslStep::Verify { .. }
            | SaslStep::VerifyMaster { .. }
            | SaslStep::Done { .. }
            | SaslStep::Failed(_)) => step,
        };

        match step {
            SaslStep::Challenge(challenge) => SaslProgress::Challenge(challenge),
            SaslStep::Verify { user, password } => {
                let verdict = self
                    .login_with(self.split_names(&user), exchange.mechanism, &password, &exchange.facts, now)
                    .await;
                if !exchange.mechanism.is_bearer() || verdict.outcome != LoginOutcome::BadCredentials {
                    return SaslProgress::Finished(verdict);
                }

                // RFC 7628 §3.2.2: this challenge tells the client to get a new token.
                exchange.refusal = Some(verdict);
                let status = if exchange.mechanism == Mechanism::Xoauth2 { "401" } else { "invalid_token" };
                SaslProgress::Challenge(format!(r#"{{"status":"{status}","schemes":"bearer"}}"#).into_bytes())
            }
            SaslStep::VerifyMaster { master, user, password } => {
                let names = LoginNames { user: &master, acting_as: Some(&user) };
                SaslProgress::Finished(
                    self.login_with(names, exchange.mechanism, &password, &exchange.facts, now).await,
                )
            }
            SaslStep::Done { .. } => {
                let outcome = match exchange.entry.take() {
                    Some((lookup, entry)) => {
                        let lookup = lookup.about(&entry.user);
                        self.authorize(&lookup, entry, Some(&exchange.facts))
                            .await
                            .unwrap_or_else(|Unavailable(why)| LoginOutcome::TemporaryFailure(why))
                    }
                    None => LoginOutcome::BadCredentials,
                };
                let outcome = self.apply_hook(outcome, &exchange.facts).await;
                self.split_names(&exchange.user).audit(&outcome, &exchange.facts);
                self.finish(exchange, outcome, now)
            }
            SaslStep::Token(token) => self.advance_kerberos(exchange, token, now).await,
            SaslStep::Failed(failure) => {
                tracing::debug!(%failure, service = exchange.facts.service, "SASL conversation");
                self.finish(exchange, LoginOutcome::BadCredentials, now)
            }
            // A mechanism requests keys only once, and that request was handled above.
            SaslStep::NeedKeys { .. } => self.finish(exchange, LoginOutcome::BadCredentials, now),
        }
    }

    async fn advance_kerberos(
        &self,
        exchange: &mut SaslExchange,
        token: Vec<u8>,
        now: Instant,
    ) -> SaslProgress {
        let outcome = match self.kerberos_step(exchange.kerberos.take(), token).await {
            Ok(KerberosProgress::Challenge(state, challenge)) => {
                exchange.kerberos = Some(state);
                return SaslProgress::Challenge(challenge);
            }
            Ok(KerberosProgress::Proved(proof)) => {
                exchange.user.clone_from(&proof.principals.client);
                self.admit_principal(&proof, &exchange.facts, &mut exchange.details).await
            }
            Ok(KerberosProgress::Refused(why)) => {
                tracing::info!(?why, remote = %exchange.facts.remote, "a Kerberos ticket was refused");
                Ok(LoginOutcome::BadCredentials)
            }
            Err(unavailable) => Err(unavailable),
        };

        let outcome = outcome.unwrap_or_else(|Unavailable(why)| LoginOutcome::TemporaryFailure(why));
        let outcome = self.apply_hook(outcome, &exchange.facts).await;
        self.finish(exchange, outcome, now)
    }

    fn finish(&self, exchange: &SaslExchange, outcome: LoginOutcome, now: Instant) -> SaslProgress {
        SaslProgress::Finished(self.conclude_with(
            outcome,
            &exchange.details,
            self.split_names(&exchange.user).user,
            &exchange.facts,
            now,
        ))
    }

    /// Returns the user's SCRAM keys, or decoy keys. Sets `exchange.entry` only if the keys are real.
    async fn scram_keys(
        &self,
        exchange: &mut SaslExchange,
        user: String,
        digest: ScramDigest,
    ) -> Result<ScramKeys, Unavailable> {
        let mut lookup = self.login_lookup(self.split_names(&user), None, &exchange.facts);
        if let Some(lookup) = &mut lookup {
            lookup.mechanism = exchange.mechanism;
        }
        let named = lookup.as_ref().map_or(user.as_str(), |lookup| lookup.user.as_str()).to_owned();
        // (RFC 5802 §9) The salt of a name is always the same, whether or not there is such a user.
        let mut salt = digest.hmac(&self.decoy_secret, named.as_bytes());
        salt.truncate(16);
        exchange.user = user;

        let entry = match &lookup {
            Some(lookup) => {
                // The salt is sent before the proof, so a mismatch cannot be tried again with a newer entry.
                if let Err(error) = self.refresh(lookup).await {
                    tracing::debug!(%error, "cannot ask the passdb; SCRAM uses the cached entry");
                }
                self.credentials(lookup).await?
            }
            None => None,
        };
        let entry = entry.filter(|found| admits(found, &exchange.facts, &mut exchange.details));

        let stored = match entry.as_ref().map(|found| &found.password) {
            Some(Secret::Stored(stored)) => Some(stored.clone()),
            Some(Secret::Any | Secret::Never) | None => None,
        };
        let (keys, own) = self.run_hash(move || keys_of(stored, digest, &salt)).await?;
        exchange.entry = if own { lookup.zip(entry) } else { None };
        Ok(keys)
    }
}

/// Returns SCRAM keys, and whether they are real. Every case runs one key derivation, so timing does not
/// reveal what is stored.
fn keys_of(stored: Option<StoredPassword>, digest: ScramDigest, salt: &[u8]) -> (ScramKeys, bool) {
    let derives = stored.as_ref().is_some_and(|stored| stored.scheme() == Scheme::Plain);
    let decoy = (!derives).then(|| ScramKeys::decoy(digest, salt));
    match stored.map(|stored| stored.scram_keys(digest, salt)) {
        Some(Ok(Some(keys))) => return (keys, true),
        Some(Err(error)) => {
            tracing::warn!(%error, "a stored password cannot be used for SCRAM; the login will fail")
        }
        Some(Ok(None)) | None => {}
    }
    (decoy.unwrap_or_else(|| ScramKeys::decoy(digest, salt)), false)
}
