//! `[metrics]`: access to `/metrics` and the dashboard.

use crate::file::Reader;
use crate::key::Copied;
use crate::key::OnRole::Used;
use crate::section::section;
use crate::value::ShownSecret;

section! {
    /// `[metrics]`
    Metrics requires [] {
        /// Token that clients of admin_http must send as `Authorization: Bearer ...`. Required unless
        /// admin_http listens only on loopback, or there are api.tokens. A browser asks for it as a password.
        /// "file:PATH" and "env:NAME" read it from there.
        #[key(copied = Copied::WithinSite, edge = Used, arbiter = Used)]
        token: Option<ShownSecret> = None,
    }
}

pub(super) fn check(metrics: &Metrics, reader: &mut Reader<'_>) {
    if metrics
        .token
        .as_ref()
        .and_then(ShownSecret::inline)
        .is_some_and(|token| token.len() < 8 || !token.chars().all(|c| c.is_ascii_graphic()))
    {
        reader.complain_at("metrics.token", "write 8 printable characters or more, without spaces");
    }
}
