//! Serves the console and the page of a user's own account. They share one script, and hold no data: it gets all from
//! the API.
//!
//! Invariants:
//! - The token or the password travels only in a header that the script sets, so another site's page cannot act with it.
//! - The browser refuses to turn a string into markup, to load anything else, and to show the page in a frame.

use std::sync::LazyLock;

use axum::http::header;
use axum::response::{Html, IntoResponse};
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

const SCRIPT: &str = concat!(
    include_str!("page.js"),
    include_str!("api.js"),
    include_str!("activity.js"),
    include_str!("access.js"),
    include_str!("recovery.js"),
    include_str!("user.js"),
    include_str!("site.js"),
    include_str!("main.js"),
);

static STYLE: LazyLock<String> =
    LazyLock::new(|| [super::dashboard::STYLE, include_str!("style.css")].concat());

pub(super) async fn console_page() -> impl IntoResponse {
    page(include_str!("console.html"))
}

pub(super) async fn account_page() -> impl IntoResponse {
    page(include_str!("account.html"))
}

fn page(head: &str) -> impl IntoResponse + use<> {
    let hash = |text: &str| BASE64_STANDARD.encode(Sha256::digest(text));
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; style-src 'sha256-{}'; script-src 'sha256-{}'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
        hash(&STYLE),
        hash(SCRIPT)
    );
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, "no-store".to_owned()),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
    ];
    (
        headers,
        Html(format!(
            "{head}{}<style>{}</style><script>{SCRIPT}</script>",
            include_str!("page.html"),
            *STYLE
        )),
    )
}
