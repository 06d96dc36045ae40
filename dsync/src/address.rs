//! Parses the `--with` argument, which names the source of a migration.
//!
//! The source is `imaps://[USER@]HOST[:PORT]`, `imap://...` (encrypted with STARTTLS), or the path of a
//! store. `{user}`, `{local}` and `{domain}` expand to the local user name and its parts, so one argument can
//! serve many users.

use std::path::PathBuf;

const IMAP_PORT: u16 = 143;
const IMAPS_PORT: u16 = 993;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceAddress {
    Imap(ServerAddress),
    Path(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    pub host: String,
    pub port: u16,
    /// The user's login name on the source server.
    pub user: String,
    /// True if the connection starts with a TLS handshake (`imaps://`).
    pub implicit_tls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "{0} is not a valid source: use imaps://USER@HOST, imap://USER@HOST, or the absolute path of \
     a store"
    )]
    Unreadable(String),
    #[error("{0} is a relative path, and the node has its own working directory: use an absolute path")]
    Relative(String),
    /// The argument contains neither `://` nor `/`, so it may be a site name.
    #[error("{0} is neither a server URL nor a path")]
    Site(String),
}

impl SourceAddress {
    /// Parses the argument after expanding its placeholders for `user`.
    pub fn parse(typed: &str, user: &str) -> Result<Self, AddressError> {
        let (local, domain) = user.rsplit_once('@').unwrap_or((user, ""));
        let text = typed.replace("{user}", user).replace("{local}", local).replace("{domain}", domain);
        let Some((scheme, rest)) = text.split_once("://") else {
            return match text.as_bytes().first() {
                Some(b'/') => Ok(Self::Path(text.into())),
                Some(b'.' | b'~') => Err(AddressError::Relative(text)),
                Some(_) if text.contains('/') => Err(AddressError::Relative(text)),
                Some(_) | None => Err(AddressError::Site(text)),
            };
        };

        let unreadable = || AddressError::Unreadable(typed.to_owned());
        let implicit_tls = match scheme.to_ascii_lowercase().as_str() {
            "imap" => false,
            "imaps" => true,
            _ => return Err(unreadable()),
        };

        // Split at the last `@`, because the user name can contain one.
        let (there, place) = rest.rsplit_once('@').map_or((None, rest), |(user, place)| (Some(user), place));
        let there = there.map_or(Some(user.to_owned()), unescape).ok_or_else(unreadable)?;
        let (host, port) = host_and_port(place.trim_end_matches('/')).ok_or_else(unreadable)?;
        let port = port.unwrap_or(if implicit_tls { IMAPS_PORT } else { IMAP_PORT });
        if host.is_empty() || there.is_empty() || host.contains('/') {
            return Err(unreadable());
        }
        Ok(Self::Imap(ServerAddress { host, port, user: there, implicit_tls }))
    }

    /// The default key for this source's sync state. It does not depend on the scheme or port.
    pub fn label(&self) -> String {
        match self {
            Self::Imap(server) => format!("{}@{}", server.user, server.host.to_ascii_lowercase()),
            Self::Path(path) => path.display().to_string(),
        }
    }
}

fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        let port = if port.is_empty() { None } else { Some(port.strip_prefix(':')?.parse().ok()?) };
        return Some((host.to_owned(), port));
    }
    match text.split_once(':') {
        None => Some((text.to_owned(), None)),
        Some((host, port)) => Some((host.to_owned(), Some(port.parse().ok()?))),
    }
}

/// Decodes percent escapes, such as `%40` for `@`.
fn unescape(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2;
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(typed: &str) -> (String, u16, String, bool) {
        match SourceAddress::parse(typed, "ada@example.org").unwrap() {
            SourceAddress::Imap(ServerAddress { host, port, user, implicit_tls }) => {
                (host, port, user, implicit_tls)
            }
            SourceAddress::Path(path) => panic!("{path:?}"),
        }
    }

    #[test]
    fn server_urls_are_parsed_and_placeholders_expanded() {
        for (typed, host, port, user, tls) in [
            ("imaps://old.example.org", "old.example.org", 993, "ada@example.org", true),
            ("imap://ada@old", "old", 143, "ada", false),
            ("imap://ada@example.com@old:1143/", "old", 1143, "ada@example.com", false),
            ("IMAPS://{local}%2Bx@mail.{domain}", "mail.example.org", 993, "ada+x", true),
            ("imap://[::1]:1143", "::1", 1143, "ada@example.org", false),
        ] {
            assert_eq!(server(typed), (host.to_owned(), port, user.to_owned(), tls), "{typed}");
        }
    }

    #[test]
    fn a_non_server_address_is_a_path_a_site_or_an_error() {
        let parse = |typed| SourceAddress::parse(typed, "ada@example.org");
        assert_eq!(parse("/srv/{domain}/{local}"), Ok(SourceAddress::Path("/srv/example.org/ada".into())));
        assert!(matches!(parse("b"), Err(AddressError::Site(_))));
        assert!(matches!(parse("./Maildir"), Err(AddressError::Relative(_))));
        assert!(matches!(parse("Maildir/x"), Err(AddressError::Relative(_))));
        for typed in ["pop3://old", "imap://", "imap://old:x", "imap://a%4@old", "imap://a/b@c/d"] {
            assert!(matches!(parse(typed), Err(AddressError::Unreadable(_))), "{typed}");
        }
    }
}
