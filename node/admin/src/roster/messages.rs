//! The messages of [`rpc::enrolment`], framed as those of edges are. A connection carries one request and its reply.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use rpc::peer::PeerTransport;
use rpc::tls::NodeTls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Member, PeerSite, RosterRefusal};
use crate::frontend::edge_protocol::{receive_up_to, send};
use crate::settings::SiteSettings;
use crate::settings::scripts::Scripts;

pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// A reply can have the site's scripts, or its sessions.
const REPLY_BYTES_MAX: u32 = 64 << 20;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Does not use the token up. The reply is an [`Offer`].
    Examine {
        token: String,
        /// A file that the caller has made in its mail tree.
        marker: Option<u64>,
    },
    /// The reply is an [`Admission`].
    Redeem { token: String, applicant: Applicant },
    /// Needs the certificate of a member, an edge or a peer site. The reply is a [`Description`].
    Describe,
    /// A peer site gives its own addresses, because the old ones may no longer answer. The reply is empty.
    Announce { addresses: Vec<String> },
    /// A question about sessions or activity, in the terms of the admin operations. Needs the certificate of a peer site.
    Ask(serde_json::Value),
    /// A listed node without a vote asks to be a member. Needs its certificate. The reply is empty.
    Admit {
        address: String,
        /// A file that the caller has made in its mail tree. An arbiter has none.
        marker: Option<u64>,
    },
    /// A peer site passes `config apply` on. Needs its certificate.
    Apply {
        settings: SiteSettings,
        dry_run: bool,
        /// The receiver's version at the dry run.
        #[serde(default)]
        based_on: Option<u64>,
    },
    /// Needs the certificate of a full node, of this site or a peer. The reply is empty.
    Restart(RestartStep),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartStep {
    Stopping,
    Ready,
}

#[derive(Serialize, Deserialize)]
pub struct Offer {
    pub unix_s: i64,
    /// The user and the group that own the mail.
    pub uid: u32,
    pub gid: u32,
    pub sees_marker: bool,
    /// Whether a passwd-file of the site has users.
    pub has_users: bool,
    /// The part of the configuration that the role needs, as TOML.
    pub settings: String,
    /// The settings that a new site has to choose for itself.
    pub withheld: Vec<String>,
    /// Set if the site keeps one copy of its settings.
    #[serde(default)]
    pub scripts: Option<Scripts>,
    /// Whether the invited site takes the place of a lost one.
    #[serde(default)]
    pub is_returning: bool,
    /// Whether no node of the site has run yet.
    #[serde(default)]
    pub awaits_start: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Applicant {
    /// Empty for an edge.
    pub address: String,
    /// The key of an edge or an arbiter.
    pub public_key: Vec<u8>,
    /// The CA of a new site.
    pub ca: String,
}

#[derive(Serialize, Deserialize)]
pub struct Admission {
    pub id: u8,
    pub ca: String,
    /// Only for a full node.
    pub ca_key: Option<String>,
    /// Only for a site that takes the place of a lost one: the keys that were set there.
    #[serde(default)]
    pub former_keys: BTreeSet<String>,
    /// For such a site: its [rules for its peers](crate::settings::peer_rules).
    #[serde(default)]
    pub former_rules: String,
    pub site: Description,
}

/// What the caller may know about a site.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    /// For the site's own edges and arbiter.
    pub members: Vec<Member>,
    /// A new certificate for the caller, if it needs one.
    pub certificate: Option<String>,
    /// For a peer site: this site, and those that have joined it.
    pub sites: Vec<PeerSite>,
    /// For a peer site: a digest of each setting that must agree.
    pub settings: BTreeMap<String, String>,
    /// For a peer site: the names of the keys that are set here. Releases before 0.5.0 lack the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_keys: Option<BTreeSet<String>>,
    /// For a peer site: a copy of this site's [rules for its peers](crate::settings::peer_rules).
    pub rules: String,
    /// For a peer site: the answering node has no link to it.
    pub is_caller_unreachable: bool,
    /// For a former peer site, which learns nothing else.
    pub is_caller_removed: bool,
}

pub async fn exchange<T: DeserializeOwned>(
    mut stream: Box<dyn PeerTransport>,
    request: &Request,
) -> io::Result<Result<T, RosterRefusal>> {
    let exchange = async {
        send(&mut stream, request).await?;
        receive_up_to(&mut stream, REPLY_BYTES_MAX).await
    };
    tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await?
}

/// The description from the first of a site's nodes that gives one.
pub async fn describe(tls: &NodeTls, site: &str, addresses: &[String]) -> Option<Description> {
    let answer = ask_site(tls, site, addresses, &Request::Describe, Patience::BRIEF).await;
    answer.inspect_err(|error| tracing::debug!(site, %error, "the site gave no description")).ok()
}

#[derive(Clone, Copy)]
pub struct Patience {
    /// The delay before the next address is tried too.
    pub head_start: Duration,
    pub timeout: Duration,
}

impl Patience {
    pub const BRIEF: Self = Self { head_start: Duration::from_millis(200), timeout: Duration::from_secs(2) };
}

/// The reply of the first of a site's nodes that gives one. Several of them may get the request.
pub async fn ask_site<T: DeserializeOwned>(
    tls: &NodeTls,
    site: &str,
    addresses: &[String],
    request: &Request,
    patience: Patience,
) -> io::Result<T> {
    let ask = |(place, address): (u32, &String)| {
        let address = address.clone();
        async move {
            tokio::time::sleep(patience.head_start * place).await;
            let stream = rpc::enrolment::connect(tls, &address, site).await?;
            exchange::<T>(stream, request).await?.map_err(io::Error::other)
        }
        .boxed()
    };
    let calls: Vec<_> = (0..).zip(addresses).map(ask).collect();
    if calls.is_empty() {
        return Err(io::Error::other("it has no address"));
    }

    let (first, _) = tokio::time::timeout(patience.timeout, futures::future::select_ok(calls)).await??;
    Ok(first)
}
