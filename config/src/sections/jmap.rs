//! `[jmap]`: what JMAP clients are told, and where their mail is sent.

use crate::check::is_host_and_port;
use crate::file::Reader;
use crate::section::section;

section! {
    /// `[jmap]`
    Jmap requires [] {
        /// The URL under which clients reach listen.jmap behind a reverse proxy, including its scheme.
        /// If unset, URLs are built from the Host field of each request.
        url: Option<String> = None,
        /// Host and port of the MTA that relays the mail of JMAP clients, such as "127.0.0.1:25". If unset, clients
        /// cannot send.
        submission: Option<String> = None,
    }
}

pub(super) fn check(jmap: &Jmap, reader: &mut Reader<'_>) {
    let is_base_url = |url: &str| {
        let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        let is_plain = |letter: char| letter.is_ascii_graphic() && !"?#{}@".contains(letter);
        rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && rest.chars().all(is_plain))
    };
    if jmap.url.as_deref().is_some_and(|url| !is_base_url(url)) {
        reader.complain_at("jmap.url", "write a URL without a query, such as \"https://mail.example.org\"");
    }

    if jmap.submission.as_deref().is_some_and(|to| !is_host_and_port(to)) {
        reader.complain_at("jmap.submission", "write a host and port such as \"127.0.0.1:25\"");
    }
}
