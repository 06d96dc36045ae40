//! The messages of [`rpc::enrolment`], framed as those of edges are. A connection carries one request and its reply.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use rpc::peer::PeerTransport;
use rpc::tls::NodeTls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Member, PeerSite, RosterRefusal};
use crate::frontend::edge_protocol::{receive, send};

pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the next address is tried too.
const HEAD_START: Duration = Duration::from_millis(200);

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
}

pub async fn exchange<T: DeserializeOwned>(
    mut stream: Box<dyn PeerTransport>,
    request: &Request,
) -> io::Result<Result<T, RosterRefusal>> {
    let exchange = async {
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await?
}

/// The description from the first of a site's nodes that gives one.
pub async fn describe(tls: &NodeTls, site: &str, addresses: &[String]) -> Option<Description> {
    let ask = |(place, address): (u32, &String)| {
        let address = address.clone();
        async move {
            tokio::time::sleep(HEAD_START * place).await;
            let stream = rpc::enrolment::connect(tls, &address, site).await?;
            exchange::<Description>(stream, &Request::Describe).await?.map_err(io::Error::other)
        }
        .boxed()
    };
    let calls: Vec<_> = (0..).zip(addresses).map(ask).collect();
    if calls.is_empty() {
        return None;
    }

    let answer = tokio::time::timeout(DESCRIBE_TIMEOUT, futures::future::select_ok(calls)).await.ok()?;
    answer
        .inspect_err(|error| tracing::debug!(site, %error, "the site gave no description"))
        .ok()
        .map(|(first, _)| first)
}
