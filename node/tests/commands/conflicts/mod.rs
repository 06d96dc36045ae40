//! How two sites merge changes made during a partition. Each numbered row of the conflict table is tested
//! with real processes, from the viewpoint of IMAP clients.
//!
//! A row is a script with these lines:
//! - `before`: commands whose effects both sites have before the partition.
//! - `a` and `b`: commands run at each site during the partition, in the order written.
//! - `then`: the final state at both sites.
//! - `conflict`: the row number under which the sites record the conflict, if one site's change was
//!   overridden.
//! - `notice`: changes of identity that clients can see. Otherwise, existing mailboxes keep their MAILBOXID
//!   and UIDVALIDITY, and their remaining messages keep their UIDs.
//!
//! Each row runs twice, with separate users, the second time with the sites swapped. All rows share one pair
//! of sites and one partition (`parted.rs`), which the first test to start sets up. Throughout, caching
//! clients (`client.rs`) switch between the sites.
//!
//! Sibling modules cover the rows that need their own sites, and those about ACLs, metadata and Sieve
//! scripts. `dovecot.rs` maps current and past bugs of Dovecot's dsync to tests.

mod client;
mod dedicated_sites;
mod dovecot;
mod mailboxes;
mod messages;
mod parted;
mod play;
mod settings;

/// Defines one test for each script.
macro_rules! rows {
    ($($name:ident: $script:literal,)*) => {
        pub(super) const ROWS: &[super::play::Row] =
            &[$(super::play::Row { name: stringify!($name), script: $script }),*];

        $(#[test]
        fn $name() {
            super::parted::check(stringify!($name));
        })*
    };
}
use rows;
