//! Between sites: the news of one account, from the node that owns it at one site to the one that does at another.
//!
//! Invariants
//! - Only nodes of other sites that this one was told of call here, as their certificates say.
//! - Nothing of a batch counts before its receipt, and everything that the receipt names does.
//! - A batch that breaks off is sent again: whoever takes it in knows what it has.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::PeerIdentity;
use crate::status::text;
use wire::{account_change, parcel, receipt, replication_client, replication_server};

/// Rises when a side would misunderstand the other.
pub const VERSION: u32 = 1;
/// Octets of one piece.
pub const PIECE_BYTES_MAX: usize = 64 * 1024;
/// A record, or a receipt with all that it awaits.
const PARCEL_BYTES_MAX: usize = 17 << 20;
/// Parcels that wait for a slow line.
const PARCELS_MAX: usize = 16;
/// Whoever calls has its opening at hand.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
const ENTRY_BYTES: usize = 16;

/// Who a site is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    pub site: String,
    pub slot: u8,
    /// What time it is there, if it says so.
    pub unix_ms: Option<u64>,
    /// Sites that it hears itself, a bit for each slot.
    pub hears: u16,
    /// The node that says this, since it started; 0: it does not say.
    pub run: u64,
    /// For how long it has run.
    pub up_ms: u64,
}

/// Whose news come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// Canonical user name.
    pub user: String,
    /// The slot of the site that sends.
    pub slot: u8,
    /// What it has seen of the account, encoded; empty if it does not say.
    pub seen: Bytes,
    /// The account's id there, likewise.
    pub account: Bytes,
    /// When the account was last deleted, as far as the sender knows; 0: never.
    pub deleted_us: u64,
}

/// An operator's change to a whole account, which every site applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountChange {
    pub user: String,
    /// The name that the account's id is derived from.
    pub account: String,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Delete {
        at_us: u64,
    },
    /// User `to` gets the account, and the old user name gets the new account `successor`.
    Rename {
        to: String,
        successor: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parcel {
    Operation {
        record: Bytes,
        /// Of its message, which follows in pieces.
        octets: Option<u64>,
        /// Of these, what the other side has said to have.
        offset: u64,
    },
    /// Follows in pieces.
    State {
        octets: u64,
    },
    /// What the other site holds otherwise; follows in pieces.
    Parts {
        octets: u64,
    },
    /// Answered at once, in the middle of a batch.
    Question(Bytes),
    /// Likewise, with answers until an empty one.
    Wanted(Bytes),
    /// A message that was awaited; follows in pieces.
    Body {
        entry: [u8; ENTRY_BYTES],
        octets: u64,
        offset: u64,
    },
    Piece(Bytes),
    /// `waited`: messages of which the receipt is to say whether their bytes are there. `checks`: it is to say what the account comes to.
    BatchEnd {
        shown: Option<Shown>,
        waited: Vec<[u8; ENTRY_BYTES]>,
        checks: bool,
    },
}

/// What clients of the site that sends had been shown, and the greatest mod-sequence that they had been told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    pub seen: Bytes,
    pub told: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receipt {
    Joined(Joined),
    Elsewhere {
        node: u8,
        address: String,
    },
    /// Not now, and soon perhaps.
    NotYet(String),
    /// Not before somebody has done something about it.
    Unavailable(String),
    Answer(Bytes),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joined {
    pub seen: Bytes,
    /// Messages whose bytes are missing.
    pub awaited: Vec<[u8; ENTRY_BYTES]>,
    /// The greatest mod-sequence of its clients, if they had been shown just what was seen.
    pub told: Option<u64>,
    /// Of those that were waited for, whose bytes are there.
    pub whole: Vec<[u8; ENTRY_BYTES]>,
    /// So many octets have come of messages that broke off.
    pub begun: Vec<([u8; ENTRY_BYTES], u64)>,
    /// There is no room for messages, only for what is known of them.
    pub full: bool,
    /// Nor are any taken from the site that calls.
    pub bodiless: bool,
    /// What the account comes to that has seen this; empty: nobody asked.
    pub digest: Bytes,
}

/// The other side is not there, or not what it should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(pub String);

impl From<Status> for Broken {
    fn from(status: Status) -> Self {
        Self(text(&status))
    }
}

/// Asks a site who it is.
pub async fn greet(channel: Channel, ours: &Greeting, within: Duration) -> Result<Greeting, Broken> {
    let mut client = replication_client::ReplicationClient::new(channel);
    let asked = client.greet(ours.to_wire());
    match tokio::time::timeout(within, asked).await {
        Ok(answer) => Greeting::from_wire(answer?.into_inner()),
        Err(_) => Err(Broken(format!("no answer within {} s", within.as_secs_f32()))),
    }
}

/// Asks a site to apply a change. [`Receipt::Joined`] means that it is done.
pub async fn change(channel: Channel, change: AccountChange) -> Result<Receipt, Broken> {
    let AccountChange { user, account, change } = change;
    let change = Some(match change {
        Change::Delete { at_us } => account_change::Change::DeletedUs(at_us),
        Change::Rename { to, successor } => account_change::Change::Rename(wire::Rename { to, successor }),
    });
    let mut client = replication_client::ReplicationClient::new(channel);
    let receipt = match client.change(wire::AccountChange { user, account, change }).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            return Err(Broken("it runs a release that cannot delete or rename accounts".into()));
        }
        receipt => receipt?.into_inner(),
    };
    Receipt::from_wire(receipt).ok_or_else(|| Broken("its answer is empty".into()))
}

/// A line on which the news of one account go. Dropping it hangs up.
pub struct Line {
    parcels: mpsc::Sender<wire::Parcel>,
    receipts: Streaming<wire::Receipt>,
    compares: bool,
}

impl Line {
    /// Opens it. The first receipt says what the account has seen there.
    pub async fn open(channel: Channel, opening: &Opening) -> Result<Self, Broken> {
        let (sender, parcels) = mpsc::channel(PARCELS_MAX);
        let Opening { user, slot, seen, account, deleted_us } = opening.clone();
        let opening =
            wire::Opening { version: VERSION, user, slot: u32::from(slot), seen, account, deleted_us };
        // The receiver is at hand.
        let _ = sender.send(wire::Parcel { parcel: Some(parcel::Parcel::Opening(opening)) }).await;
        let mut client = replication_client::ReplicationClient::new(channel)
            .max_decoding_message_size(PARCEL_BYTES_MAX)
            .max_encoding_message_size(PARCEL_BYTES_MAX);
        let receipts = client.ship(ReceiverStream::new(parcels)).await?.into_inner();
        Ok(Self { parcels: sender, receipts, compares: false })
    }

    pub async fn send(&self, parcel: Parcel) -> Result<(), Broken> {
        self.parcels.send(parcel.into_wire()).await.map_err(|_| Broken("the line was closed".into()))
    }

    pub async fn receipt(&mut self) -> Result<Receipt, Broken> {
        let receipt = self.receipts.message().await?;
        self.compares |= receipt.as_ref().is_some_and(|receipt| receipt.compares);
        receipt.and_then(Receipt::from_wire).ok_or_else(|| Broken("the line was closed".into()))
    }

    /// Whether the other side answers questions, as its receipts say.
    pub fn compares(&self) -> bool {
        self.compares
    }
}

/// Takes what other sites send.
pub trait Handler: Send + Sync + 'static {
    fn greet(&self, from: PeerIdentity, greeting: Greeting) -> Result<Greeting, String>;

    fn change(&self, from: PeerIdentity, change: AccountChange) -> impl Future<Output = Receipt> + Send;

    /// Takes the news of one account until either side hangs up.
    fn receive(
        &self,
        from: PeerIdentity,
        opening: Opening,
        arriving: Arriving,
    ) -> impl Future<Output = ()> + Send;
}

/// The receiving end of a line. More can come while what came before is being answered.
pub struct Arriving {
    pub parcels: Parcels,
    pub receipts: Receipts,
}

pub struct Parcels(Streaming<wire::Parcel>);

pub struct Receipts(mpsc::Sender<Result<wire::Receipt, Status>>);

impl Parcels {
    /// The next parcel; `None` when the other side has hung up.
    pub async fn next(&mut self) -> Option<Parcel> {
        Parcel::from_wire(self.0.message().await.ok()??)
    }
}

impl Receipts {
    /// False: nobody listens any more.
    pub async fn answer(&self, receipt: Receipt) -> bool {
        self.0.send(Ok(receipt.into_wire())).await.is_ok()
    }
}

/// To be added to the server that listens for peers.
pub type Service<H> = replication_server::ReplicationServer<Receiver<H>>;

pub fn service<H: Handler>(site: &str, handler: Arc<H>) -> Service<H> {
    replication_server::ReplicationServer::new(Receiver { site: site.to_owned(), handler })
        .max_decoding_message_size(PARCEL_BYTES_MAX)
        .max_encoding_message_size(PARCEL_BYTES_MAX)
}

/// Checks who calls.
pub struct Receiver<H> {
    site: String,
    handler: Arc<H>,
}

impl<H> Receiver<H> {
    fn caller<T>(&self, request: &Request<T>) -> Result<PeerIdentity, Status> {
        let caller = PeerIdentity::proven(request.extensions().get())?;
        if caller.site == self.site {
            return Err(Status::permission_denied(format!(
                "{caller} is of this site: [[replication.site]] names others"
            )));
        }
        Ok(caller.clone())
    }
}

#[tonic::async_trait]
impl<H: Handler> replication_server::Replication for Receiver<H> {
    type ShipStream = Pin<Box<dyn Stream<Item = Result<wire::Receipt, Status>> + Send>>;

    async fn greet(&self, request: Request<wire::Greeting>) -> Result<Response<wire::Greeting>, Status> {
        let caller = self.caller(&request)?;
        let greeting =
            Greeting::from_wire(request.into_inner()).map_err(|why| Status::failed_precondition(why.0))?;
        let answer = self.handler.greet(caller, greeting).map_err(Status::failed_precondition)?;
        Ok(Response::new(answer.to_wire()))
    }

    async fn change(&self, request: Request<wire::AccountChange>) -> Result<Response<wire::Receipt>, Status> {
        let from = self.caller(&request)?;
        let wire::AccountChange { user, account, change } = request.into_inner();
        let change = match change.ok_or_else(|| Status::unimplemented("an unknown change"))? {
            account_change::Change::DeletedUs(at_us) => Change::Delete { at_us },
            account_change::Change::Rename(wire::Rename { to, successor }) => {
                Change::Rename { to, successor }
            }
        };
        // The change must finish even if the caller hangs up.
        let handler = Arc::clone(&self.handler);
        let applied =
            tokio::spawn(async move { handler.change(from, AccountChange { user, account, change }).await });
        Ok(Response::new(applied.await.map_err(|error| Status::internal(error.to_string()))?.into_wire()))
    }

    async fn ship(
        &self,
        request: Request<Streaming<wire::Parcel>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let from = self.caller(&request)?;
        let mut parcels = request.into_inner();
        let first = tokio::time::timeout(OPENING_TIMEOUT, parcels.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("the line was not opened"))??;
        let Some(parcel::Parcel::Opening(opening)) = first.and_then(|parcel| parcel.parcel) else {
            return Err(Status::invalid_argument("the line began with something else than its opening"));
        };
        check_version(opening.version).map_err(|why| Status::failed_precondition(why.0))?;
        let slot = u8::try_from(opening.slot).map_err(|_| Status::invalid_argument("a slot that is none"))?;
        let wire::Opening { user, seen, account, deleted_us, .. } = opening;
        let opening = Opening { user, slot, seen, account, deleted_us };
        let (receipts, answers) = mpsc::channel(PARCELS_MAX);
        let handler = Arc::clone(&self.handler);
        let arriving = Arriving { parcels: Parcels(parcels), receipts: Receipts(receipts) };
        tokio::spawn(async move { handler.receive(from, opening, arriving).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }
}

fn check_version(version: u32) -> Result<(), Broken> {
    if version == VERSION {
        return Ok(());
    }
    Err(Broken(format!(
        "one site speaks version {VERSION} of the replication protocol, the other {version}: upgrade the older one"
    )))
}

impl Greeting {
    fn to_wire(&self) -> wire::Greeting {
        let (site, slot) = (self.site.clone(), u32::from(self.slot));
        let (unix_ms, hears) = (self.unix_ms.unwrap_or(0), u32::from(self.hears));
        wire::Greeting { version: VERSION, site, slot, unix_ms, hears, run: self.run, up_ms: self.up_ms }
    }

    fn from_wire(greeting: wire::Greeting) -> Result<Self, Broken> {
        check_version(greeting.version)?;
        let slot = u8::try_from(greeting.slot).map_err(|_| Broken("a slot that is none".into()))?;
        let unix_ms = Some(greeting.unix_ms).filter(|unix_ms| *unix_ms > 0);
        // Greater slots there are none.
        let hears = greeting.hears as u16;
        let wire::Greeting { site, run, up_ms, .. } = greeting;
        Ok(Self { site, slot, unix_ms, hears, run, up_ms })
    }
}

impl Parcel {
    fn into_wire(self) -> wire::Parcel {
        let parcel = match self {
            Self::Operation { record, octets, offset } => {
                parcel::Parcel::Operation(wire::Operation { record, octets, offset })
            }
            Self::State { octets } => parcel::Parcel::State(wire::State { octets }),
            Self::Parts { octets } => parcel::Parcel::Parts(wire::Parts { octets }),
            Self::Question(question) => parcel::Parcel::Question(question),
            Self::Wanted(wanted) => parcel::Parcel::Wanted(wanted),
            Self::Body { entry, octets, offset } => {
                parcel::Parcel::Body(wire::Body { entry: entry.to_vec().into(), octets, offset })
            }
            Self::Piece(octets) => parcel::Parcel::Piece(octets),
            Self::BatchEnd { shown, waited, checks } => {
                let shown = shown.map(|Shown { seen, told }| wire::Shown { seen, told });
                parcel::Parcel::BatchEnd(wire::BatchEnd { shown, waited: entries_to_wire(waited), checks })
            }
        };
        wire::Parcel { parcel: Some(parcel) }
    }

    fn from_wire(parcel: wire::Parcel) -> Option<Self> {
        Some(match parcel.parcel? {
            parcel::Parcel::Opening(_) => return None,
            parcel::Parcel::Operation(wire::Operation { record, octets, offset }) => {
                Self::Operation { record, octets, offset }
            }
            parcel::Parcel::State(wire::State { octets }) => Self::State { octets },
            parcel::Parcel::Parts(wire::Parts { octets }) => Self::Parts { octets },
            parcel::Parcel::Question(question) => Self::Question(question),
            parcel::Parcel::Wanted(wanted) => Self::Wanted(wanted),
            parcel::Parcel::Body(wire::Body { entry, octets, offset }) => {
                Self::Body { entry: entry.as_ref().try_into().ok()?, octets, offset }
            }
            parcel::Parcel::Piece(octets) => Self::Piece(octets),
            parcel::Parcel::BatchEnd(wire::BatchEnd { shown, waited, checks }) => {
                let shown = shown.map(|wire::Shown { seen, told }| Shown { seen, told });
                Self::BatchEnd { shown, waited: entries_from_wire(&waited)?, checks }
            }
        })
    }
}

impl Receipt {
    fn into_wire(self) -> wire::Receipt {
        let passes = matches!(self, Self::NotYet(_));
        let receipt = match self {
            Self::Joined(joined) => receipt::Receipt::Joined(joined.into_wire()),
            Self::Elsewhere { node, address } => {
                receipt::Receipt::Elsewhere(wire::Elsewhere { node: u32::from(node), address })
            }
            Self::NotYet(why) | Self::Unavailable(why) => receipt::Receipt::Unavailable(why),
            Self::Answer(answer) => receipt::Receipt::Answer(answer),
        };
        wire::Receipt { receipt: Some(receipt), passes, compares: true }
    }

    fn from_wire(receipt: wire::Receipt) -> Option<Self> {
        Some(match receipt.receipt? {
            receipt::Receipt::Joined(joined) => Self::Joined(Joined::from_wire(joined)?),
            receipt::Receipt::Elsewhere(wire::Elsewhere { node, address }) => {
                Self::Elsewhere { node: u8::try_from(node).ok()?, address }
            }
            receipt::Receipt::Unavailable(why) if receipt.passes => Self::NotYet(why),
            receipt::Receipt::Unavailable(why) => Self::Unavailable(why),
            receipt::Receipt::Answer(answer) => Self::Answer(answer),
        })
    }
}

impl Joined {
    fn into_wire(self) -> wire::Joined {
        let Self { seen, awaited, told, whole, begun, full, bodiless, digest } = self;
        let begun =
            begun.into_iter().map(|(entry, octets)| wire::Begun { entry: entry.to_vec().into(), octets });
        wire::Joined {
            seen,
            awaited: entries_to_wire(awaited),
            told,
            whole: entries_to_wire(whole),
            begun: begun.collect(),
            full,
            bodiless,
            digest,
        }
    }

    fn from_wire(joined: wire::Joined) -> Option<Self> {
        let wire::Joined { seen, awaited, told, whole, begun, full, bodiless, digest } = joined;
        let begun = begun.iter().map(|begun| Some((begun.entry.as_ref().try_into().ok()?, begun.octets)));
        Some(Self {
            seen,
            awaited: entries_from_wire(&awaited)?,
            told,
            whole: entries_from_wire(&whole)?,
            begun: begun.collect::<Option<_>>()?,
            full,
            bodiless,
            digest,
        })
    }
}

fn entries_to_wire(entries: Vec<[u8; ENTRY_BYTES]>) -> Vec<Bytes> {
    entries.into_iter().map(|entry| entry.to_vec().into()).collect()
}

fn entries_from_wire(entries: &[Bytes]) -> Option<Vec<[u8; ENTRY_BYTES]>> {
    entries.iter().map(|entry| entry.as_ref().try_into().ok()).collect()
}

/// What the build makes of `proto/replication.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.replication.v1");
}
