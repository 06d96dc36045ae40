//! Authentication: password schemes, SASL mechanisms and user databases.
//!
//! [`Authenticator`] is the entry point for the node. `scheme`, `mechanism` and `penalty` do no I/O. The
//! `passdb` drivers read files through [`nfs_compat::Fs`]. The node supplies the clients for SQL and LDAP.
//!
//! Invariants:
//! - Passwords, hashes and client proofs never appear in logs or errors.
//! - A user name has one canonical form ([`UserName`]). Client input is converted to it or rejected.
//! - Login attempts do not reveal whether an account exists (RFC 5802 §9).

pub mod app_password;
pub mod attempts;
pub mod authenticator;
mod loopback;
pub mod mechanism;
pub mod passdb;
pub mod penalty;
pub mod scheme;
pub mod variables;

pub use authenticator::{
    AppAccess, Authenticator, KerberosOptions, LoginContext, LoginCounters, LoginOutcome, LoginVerdict,
    Options, PassdbOptions, PlaintextPolicy, SaslExchange, SaslProgress, StartError, UserRecord,
    fresh_secret, release_lookup_permit,
};
pub use loopback::is_loopback;
pub use mechanism::{Mechanism, Password};
pub use model::user::UserName;
pub use passdb::{ListedUser, PasswdFileOptions, StaticPassdbOptions, Unavailable, UserRange};
pub use penalty::PenaltyOptions;
pub use scheme::Scheme;
