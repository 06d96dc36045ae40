//! The gRPC protocols between Roost processes. Each service has one file in `proto/`.
//!
//! Generated types are private. Each module exposes plain Rust types instead.

use std::fmt;

pub mod admin;
mod authority;
pub mod coordination;
pub mod enrolment;
pub mod peer;
pub mod pki;
mod read_ahead;
pub mod relay;
pub mod release;
pub mod replication;
pub mod resolver;
mod revocation;
mod status;
pub mod tls;
pub mod tree;
pub mod tunnel;
pub mod validity;

/// The site and node that a peer's certificate names.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerIdentity {
    pub site: String,
    pub node: u8,
}

const URI_START: &str = "roost://site/";
const URI_NODE: &str = "/node/";

/// Follows the site in an edge's identity. No site can have such a name, so every service between nodes refuses an
/// edge, and so does a release that has no edges.
const EDGE_SUFFIX: &str = "/edge";
/// Likewise for an arbiter, which only the coordination service admits.
const ARBITER_SUFFIX: &str = "/arbiter";

impl PeerIdentity {
    pub fn new(site: &str, node: u8, is_edge: bool) -> Self {
        Self { site: format!("{site}{}", if is_edge { EDGE_SUFFIX } else { "" }), node }
    }

    pub fn arbiter(site: &str, node: u8) -> Self {
        Self { site: format!("{site}{ARBITER_SUFFIX}"), node }
    }

    pub fn is_arbiter(&self) -> bool {
        self.site.ends_with(ARBITER_SUFFIX)
    }

    /// The word for the role, as in the flags of `roost cluster pki issue`.
    pub fn role(&self) -> &'static str {
        if self.is_edge() {
            "edge"
        } else if self.is_arbiter() {
            "arbiter"
        } else {
            "node"
        }
    }

    /// The site in which this identity may vote. An edge's is not the name of a site.
    pub(crate) fn voting_site(&self) -> &str {
        self.site.strip_suffix(ARBITER_SUFFIX).unwrap_or(&self.site)
    }

    pub fn is_edge(&self) -> bool {
        self.site.ends_with(EDGE_SUFFIX)
    }

    /// The site whose CA signs this identity.
    pub fn home_site(&self) -> &str {
        self.site.strip_suffix(EDGE_SUFFIX).unwrap_or(self.voting_site())
    }

    /// Returns the connection's authenticated identity, or a `PermissionDenied` status if it has none.
    pub(crate) fn require(found: Option<&Self>) -> Result<&Self, tonic::Status> {
        found.ok_or_else(|| {
            tonic::Status::permission_denied(
                "this connection proves no identity: use the site's certificates",
            )
        })
    }

    /// The URI that represents this identity in a certificate.
    pub(crate) fn to_uri(&self) -> String {
        format!("{URI_START}{}{URI_NODE}{}", self.site, self.node)
    }

    pub(crate) fn from_uri(uri: &str) -> Option<Self> {
        let (site, node) = uri.strip_prefix(URI_START)?.split_once(URI_NODE)?;
        let identity = Self { site: site.to_owned(), node: node.parse().ok().filter(|node| *node > 0)? };
        // Accept only the canonical form, so that different URIs never name the same node.
        (identity.to_uri() == uri).then_some(identity)
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of site {}", self.role(), self.node, self.home_site())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_and_malformed_uris_are_rejected() {
        let identity = PeerIdentity { site: "a".into(), node: 200 };
        assert_eq!(PeerIdentity::from_uri(&identity.to_uri()), Some(identity));
        for uri in [
            "",
            "roost://site/a",
            "roost://site/a/node/",
            "roost://site/a/node/0",
            "roost://site/a/node/256",
            "roost://site/a/node/007",
            "roost://site/a/node/+7",
            "https://site/a/node/1",
        ] {
            assert_eq!(PeerIdentity::from_uri(uri), None, "{uri}");
        }
    }
}
