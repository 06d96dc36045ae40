//! What two sites make of what was done at both while they could not see each other: the conflict table (`replication.md` §7), row
//! by row, between processes and as IMAP clients see it.
//!
//! A row is a script: what both sites know `before` they part, what is then done at `a` and at `b`, in this order, and what both
//! show in the end. `conflict` is the row as which the two sites together count it, where somebody's change is not what is left.
//! Mailboxes that were there `before` keep their MAILBOXID and UIDVALIDITY, and messages that are still in them their UIDs, but for
//! what `notice` says.
//!
//! Every row is played twice, the second time with the sites exchanged, by users of its own. All rows share one pair of sites and
//! one parting ([`parted`]), which the test that comes first waits for. Meanwhile clients with caches go from site to site
//! ([`client`]).
//!
//! Rows that need sites of their own are in [`apart`], those about rights, metadata and scripts in [`notes`]. [`dovecot`] says which test
//! stands for each case that Dovecot's dsync gets wrong, or once did.

mod apart;
mod client;
mod dovecot;
mod mailboxes;
mod messages;
mod notes;
mod parted;
mod play;

/// One test for each script.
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
