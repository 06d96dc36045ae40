//! The replication protocol between sites. A stream carries one account's changes from its owner at one site
//! to its owner at another.
//!
//! Invariants:
//! - Only a node with a certificate of a configured peer site may call.
//! - The sender treats a batch as committed only after its receipt. Everything that a receipt acknowledges is
//!   committed.
//! - An interrupted batch is sent again, and the receiver skips what it already has.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::PeerIdentity;
use crate::status::text;
use wire::{RefusalCode, parcel, receipt, replication_client, replication_server};

/// The protocol version, incremented on incompatible changes.
pub const VERSION: u32 = 1;
/// The maximum size of one piece of a message body or account state.
pub const PIECE_BYTES_MAX: usize = 64 * 1024;
/// The most accounts in one [`survey`].
pub const SURVEY_ACCOUNTS_MAX: usize = 512;
/// The limit on any gRPC message. It fits a journal record, or a receipt with its list of pending bodies.
const FRAME_BYTES_MAX: usize = 17 << 20;
/// Frames buffered for a slow stream.
const FRAMES_MAX: usize = 16;
/// Timeout for the first frame of a stream, which the sender sends immediately.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
const ENTRY_BYTES: usize = 16;

/// A heartbeat, which identifies a site and reports its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteHeartbeat {
    pub site: String,
    pub slot: u8,
    /// The sender's clock, if it reports one.
    pub unix_ms: Option<u64>,
    /// The sites that the sender hears from directly, as one bit per slot.
    pub reaches: u16,
    /// Identifies the sending node's current run, and changes at each restart. 0 if not reported.
    pub run: u64,
    /// The sending node's uptime.
    pub up_ms: u64,
    /// `None` while the sender starts.
    pub catalog: Option<CatalogDigests>,
    pub is_refilling: bool,
    /// True if the sender has ever heard from the receiving site while that was not being refilled.
    pub knows_receiver: bool,
    /// Patterns of mailbox names, each with its age. `None` if the sender's release does not report them.
    pub autoexpunge: Option<Vec<(String, Duration)>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogDigests {
    /// The digest of the sender's catalog.
    pub own: u64,
    /// The digest that the receiving site's catalog had when the sender last pulled it.
    pub pulled: Option<u64>,
}

/// A part of a node's account catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogPage {
    /// The digest of every shard.
    pub digests: Vec<u64>,
    /// How many of the wanted shards `records` covers, counted from the first.
    pub shards: usize,
    pub records: Bytes,
}

/// The first frame of a stream, which identifies the account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamOpening {
    /// Canonical user name.
    pub user: String,
    /// The sending site's slot.
    pub slot: u8,
    /// The encoded set of operations that the sender has seen for the account. Empty if not reported.
    pub seen: Bytes,
    /// The account's id at the sender. Empty if not reported.
    pub account: Bytes,
    /// The generation that is sent: the time of the deletion before it, or 0.
    pub deleted_us: u64,
    /// The account's encoded catalog record.
    pub record: Bytes,
    /// True if the sender has found that `user` does not lead to the account in its own user database.
    pub has_no_user: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationFrame {
    Operation {
        record: Bytes,
        /// The size of the operation's message, if its body follows in pieces.
        octets: Option<u64>,
        /// The number of bytes that the receiver already has. The pieces start there.
        offset: u64,
    },
    /// The account's full state, which follows in pieces.
    State {
        octets: u64,
    },
    /// The parts of the state that differ at the receiver, which follow in pieces.
    Parts {
        octets: u64,
    },
    /// Asks which ranges of the account differ. It is answered immediately, even in the middle of a batch.
    Compare(Bytes),
    /// Asks for the contents of some ranges. It is answered immediately, in pieces, the last of which is
    /// empty.
    Wanted(Bytes),
    /// Lines of GUIDs to store, which an empty piece confirms. Without any, it asks for the receiver's own, in pieces.
    Guids(Bytes),
    /// A message body that the receiver lacks, which follows in pieces.
    Body {
        entry: [u8; ENTRY_BYTES],
        octets: u64,
        offset: u64,
    },
    Piece(Bytes),
    /// Asks the receiver to commit the batch. The receipt reports which messages in `waited` have their
    /// bodies and, if `checks` is set, the account's digest.
    BatchEnd {
        shown: Option<ClientVisible>,
        waited: Vec<[u8; ENTRY_BYTES]>,
        checks: bool,
    },
}

/// The operations visible to the sending site's clients (`seen`), and the highest mod-sequence reported to
/// them (`reported`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientVisible {
    pub seen: Bytes,
    pub reported: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receipt {
    Joined(BatchAck),
    Redirect {
        node: u8,
        address: String,
    },
    /// A transient failure. The sender should retry soon.
    NotYet(String),
    /// A failure that needs intervention.
    Unavailable(String),
    /// The receiver's user database lacks the user. [`Self::unknown_user`] makes the text.
    UnknownUser(String),
    Answer(Bytes),
}

impl Receipt {
    pub fn not_yet(error: impl std::fmt::Display) -> Self {
        Self::NotYet(error.to_string())
    }

    pub fn unknown_user(user: &str) -> Self {
        Self::UnknownUser(format!("there is no user {user} here: both sites need the same users"))
    }

    pub fn unavailable(error: impl std::fmt::Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchAck {
    pub seen: Bytes,
    /// Messages whose bodies the receiver lacks.
    pub pending_bodies: Vec<[u8; ENTRY_BYTES]>,
    /// The highest mod-sequence reported to the receiver's clients. `None` unless they see exactly the
    /// operations in `seen`.
    pub reported: Option<u64>,
    /// The messages from the batch's `waited` list whose bodies are committed.
    pub whole: Vec<[u8; ENTRY_BYTES]>,
    /// The number of bytes received of each interrupted body.
    pub resume_offsets: Vec<([u8; ENTRY_BYTES], u64)>,
    /// True if the receiver is short of space, and accepts operations only without their bodies.
    pub full: bool,
    /// True if the receiver accepts no bodies from the sending site.
    pub bodiless: bool,
    /// The digest of the account at `seen`. Empty if it was not requested or the account has changed since.
    pub digest: Bytes,
}

/// One generation of an account, in a [`survey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurveyedAccount {
    pub account: [u8; 16],
    pub deleted_us: u64,
}

/// The peer site is unreachable, refused the call, or violated the protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SiteCallError(pub String);

impl From<Status> for SiteCallError {
    fn from(status: Status) -> Self {
        Self(text(&status))
    }
}

/// Exchanges heartbeats with a site.
pub fn send_heartbeat(
    channel: Channel,
    ours: &SiteHeartbeat,
    within: Duration,
) -> BoxFuture<'_, Result<SiteHeartbeat, SiteCallError>> {
    Box::pin(async move {
        let mut client = replication_client::ReplicationClient::new(channel);
        let asked = client.greet(ours.to_wire());
        match tokio::time::timeout(within, asked).await {
            Ok(answer) => SiteHeartbeat::from_wire(answer?.into_inner()),
            Err(_) => Err(SiteCallError(format!("no answer within {} s", within.as_secs_f32()))),
        }
    })
}

/// Reads the digests of a node's catalog, and the first few of these shards.
pub async fn pull(channel: Channel, shards: &[u8]) -> Result<CatalogPage, SiteCallError> {
    let mut client =
        replication_client::ReplicationClient::new(channel).max_decoding_message_size(FRAME_BYTES_MAX);
    let page = client.pull(wire::CatalogQuery { shards: Bytes::copy_from_slice(shards) }).await?.into_inner();
    Ok(CatalogPage { digests: page.digests, shards: page.shards as usize, records: page.records })
}

/// Asks a node to carry out an account's record.
pub async fn announce(channel: Channel, record: Bytes) -> Result<Receipt, SiteCallError> {
    let mut client = replication_client::ReplicationClient::new(channel);
    let receipt = client.announce(wire::Announcement { record }).await?.into_inner();
    Receipt::from_wire(receipt).ok_or_else(|| SiteCallError("its answer is empty".into()))
}

/// Asks a site whether it has sent all its accounts to this one.
pub async fn has_sent_all(channel: Channel) -> Result<bool, SiteCallError> {
    let mut client = replication_client::ReplicationClient::new(channel);
    Ok(client.refill(wire::RefillQuery {}).await?.into_inner().complete)
}

/// Asks whether a site's user database has a recipient that the site replicates with this one.
pub async fn knows_recipient(
    channel: Channel,
    address: &str,
    bare: Option<&str>,
) -> Result<bool, SiteCallError> {
    let query = wire::RecipientQuery { address: address.to_owned(), bare: bare.map(str::to_owned) };
    match replication_client::ReplicationClient::new(channel).recipient(query).await {
        // Release 0.5.0 does not know the call.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(false),
        reply => Ok(reply?.into_inner().known),
    }
}

/// Reads a site's encoded version vector of each account. It is empty if the account would have to be opened.
pub async fn survey(channel: Channel, accounts: &[SurveyedAccount]) -> Result<Vec<Bytes>, SiteCallError> {
    let accounts = accounts.iter().map(|asked| wire::SurveyedAccount {
        account: Bytes::copy_from_slice(&asked.account),
        deleted_us: asked.deleted_us,
    });
    let mut client =
        replication_client::ReplicationClient::new(channel).max_decoding_message_size(FRAME_BYTES_MAX);
    Ok(client.survey(wire::SurveyQuery { accounts: accounts.collect() }).await?.into_inner().seen)
}

/// The sending end of one account's replication stream. Dropping it closes the stream.
pub struct ReplicationCall {
    frames: mpsc::Sender<wire::Parcel>,
    receipts: Streaming<wire::Receipt>,
}

impl ReplicationCall {
    /// Opens a stream. The first receipt reports the operations that the peer already has.
    pub async fn open(channel: Channel, opening: &StreamOpening) -> Result<Self, SiteCallError> {
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        let StreamOpening { user, slot, seen, account, deleted_us, record, has_no_user } = opening.clone();
        let opening = wire::Opening {
            version: VERSION,
            user,
            slot: u32::from(slot),
            seen,
            account,
            deleted_us,
            record,
            has_no_user,
        };
        // This cannot fail, because the receiver is still in scope.
        let _ = sender.send(wire::Parcel { parcel: Some(parcel::Parcel::Opening(opening)) }).await;
        let mut client = replication_client::ReplicationClient::new(channel)
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX);
        let receipts = client.ship(ReceiverStream::new(frames)).await?.into_inner();
        Ok(Self { frames: sender, receipts })
    }

    pub async fn send(&self, frame: ReplicationFrame) -> Result<(), SiteCallError> {
        self.frames
            .send(frame.into_wire())
            .await
            .map_err(|_| SiteCallError("the replication stream was closed".into()))
    }

    pub async fn receipt(&mut self) -> Result<Receipt, SiteCallError> {
        self.next_receipt().await?.ok_or_else(|| SiteCallError("the replication stream was closed".into()))
    }

    /// Returns `None` if the peer has closed the stream, as it does after a frame that it does not know.
    pub async fn next_receipt(&mut self) -> Result<Option<Receipt>, SiteCallError> {
        Ok(self.receipts.message().await?.and_then(Receipt::from_wire))
    }
}

/// Handles calls from peer sites.
pub trait Handler: Send + Sync + 'static {
    fn on_heartbeat(&self, from: PeerIdentity, greeting: SiteHeartbeat) -> Result<SiteHeartbeat, String>;

    fn pull(
        &self,
        from: PeerIdentity,
        shards: Bytes,
    ) -> impl Future<Output = Result<CatalogPage, String>> + Send;

    fn announce(&self, from: PeerIdentity, record: Bytes)
    -> impl Future<Output = Result<(), Receipt>> + Send;

    /// Whether every node of this site has sent all its accounts to the caller's site.
    fn has_sent_all(&self, to: PeerIdentity) -> impl Future<Output = bool> + Send;

    /// See [`knows_recipient`].
    fn knows_recipient(
        &self,
        from: PeerIdentity,
        address: &str,
        bare: Option<&str>,
    ) -> impl Future<Output = Result<bool, String>> + Send;

    /// See [`survey`].
    fn survey(
        &self,
        from: PeerIdentity,
        accounts: Vec<SurveyedAccount>,
    ) -> impl Future<Output = Result<Vec<Bytes>, String>> + Send;

    /// Receives one account's changes until either side closes the stream.
    fn receive(
        &self,
        from: PeerIdentity,
        opening: StreamOpening,
        arriving: InboundCall,
    ) -> impl Future<Output = ()> + Send;
}

/// The receiving end of a replication stream. Its halves are separate, so that frames can be read while
/// earlier ones are being answered.
pub struct InboundCall {
    pub frames: FrameReceiver,
    pub receipts: ReceiptSender,
}

pub struct FrameReceiver(Streaming<wire::Parcel>);

pub struct ReceiptSender(mpsc::Sender<Result<wire::Receipt, Status>>);

impl FrameReceiver {
    /// Returns the next frame, or `None` if the stream has ended or the frame is invalid.
    pub async fn next(&mut self) -> Option<ReplicationFrame> {
        ReplicationFrame::from_wire(self.0.message().await.ok()??)
    }
}

impl ReceiptSender {
    /// Sends a receipt. Returns false if the stream is closed.
    pub async fn answer(&self, receipt: Receipt) -> bool {
        self.0.send(Ok(receipt.into_wire())).await.is_ok()
    }
}

/// The gRPC service for the peer listener.
pub type Service<H> = replication_server::ReplicationServer<Receiver<H>>;

pub fn service<H: Handler>(site: &str, handler: Arc<H>) -> Service<H> {
    replication_server::ReplicationServer::new(Receiver { site: site.to_owned(), handler })
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX)
}

/// Checks the caller's identity before invoking the handler.
pub struct Receiver<H> {
    site: String,
    handler: Arc<H>,
}

impl<H> Receiver<H> {
    fn caller<T>(&self, request: &Request<T>) -> Result<PeerIdentity, Status> {
        let caller = PeerIdentity::require(request.extensions().get())?;
        if caller.site == self.site {
            return Err(Status::permission_denied(format!(
                "{caller} belongs to this site: [[replication.site]] must name only other sites"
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
        let greeting = SiteHeartbeat::from_wire(request.into_inner())
            .map_err(|why| Status::failed_precondition(why.0))?;
        let answer = self.handler.on_heartbeat(caller, greeting).map_err(Status::failed_precondition)?;
        Ok(Response::new(answer.to_wire()))
    }

    async fn announce(
        &self,
        request: Request<wire::Announcement>,
    ) -> Result<Response<wire::Receipt>, Status> {
        let from = self.caller(&request)?;
        let handler = Arc::clone(&self.handler);
        finish_change(async move { handler.announce(from, request.into_inner().record).await }).await
    }

    async fn pull(
        &self,
        request: Request<wire::CatalogQuery>,
    ) -> Result<Response<wire::CatalogPage>, Status> {
        let from = self.caller(&request)?;
        let page = self.handler.pull(from, request.into_inner().shards).await;
        let CatalogPage { digests, shards, records } = page.map_err(Status::failed_precondition)?;
        Ok(Response::new(wire::CatalogPage { digests, shards: shards as u32, records }))
    }

    async fn recipient(
        &self,
        request: Request<wire::RecipientQuery>,
    ) -> Result<Response<wire::RecipientState>, Status> {
        let caller = self.caller(&request)?;
        let wire::RecipientQuery { address, bare } = request.into_inner();
        let known = self.handler.knows_recipient(caller, &address, bare.as_deref()).await;
        Ok(Response::new(wire::RecipientState { known: known.map_err(Status::unavailable)? }))
    }

    async fn refill(
        &self,
        request: Request<wire::RefillQuery>,
    ) -> Result<Response<wire::RefillState>, Status> {
        let complete = self.handler.has_sent_all(self.caller(&request)?).await;
        Ok(Response::new(wire::RefillState { complete }))
    }

    async fn survey(
        &self,
        request: Request<wire::SurveyQuery>,
    ) -> Result<Response<wire::SurveyReply>, Status> {
        let from = self.caller(&request)?;
        let asked = request.into_inner().accounts;
        if asked.len() > SURVEY_ACCOUNTS_MAX {
            return Err(Status::invalid_argument("the survey has too many accounts"));
        }

        let accounts = asked.iter().map(|asked| {
            Some(SurveyedAccount {
                account: asked.account[..].try_into().ok()?,
                deleted_us: asked.deleted_us,
            })
        });
        let accounts: Option<Vec<_>> = accounts.collect();
        let accounts = accounts.ok_or_else(|| Status::invalid_argument("an account id is malformed"))?;

        let seen = self.handler.survey(from, accounts).await.map_err(Status::failed_precondition)?;
        Ok(Response::new(wire::SurveyReply { seen }))
    }

    async fn ship(
        &self,
        request: Request<Streaming<wire::Parcel>>,
    ) -> Result<Response<Self::ShipStream>, Status> {
        let from = self.caller(&request)?;
        let mut frames = request.into_inner();
        let first = tokio::time::timeout(OPENING_TIMEOUT, frames.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the first frame of the stream")
        })??;
        let Some(parcel::Parcel::Opening(opening)) = first.and_then(|frame| frame.parcel) else {
            return Err(Status::invalid_argument("the stream did not begin with an opening frame"));
        };

        check_version(opening.version).map_err(|why| Status::failed_precondition(why.0))?;
        let slot =
            u8::try_from(opening.slot).map_err(|_| Status::invalid_argument("invalid replication slot"))?;
        let wire::Opening { user, seen, account, deleted_us, record, has_no_user, .. } = opening;
        let opening = StreamOpening { user, slot, seen, account, deleted_us, record, has_no_user };

        let (receipts, answers) = mpsc::channel(FRAMES_MAX);
        let handler = Arc::clone(&self.handler);
        let arriving = InboundCall { frames: FrameReceiver(frames), receipts: ReceiptSender(receipts) };
        tokio::spawn(async move { handler.receive(from, opening, arriving).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers))))
    }
}

/// Runs a change to its end, even if the caller hangs up.
async fn finish_change(
    change: impl Future<Output = Result<(), Receipt>> + Send + 'static,
) -> Result<Response<wire::Receipt>, Status> {
    let outcome = tokio::spawn(change).await.map_err(|error| Status::internal(error.to_string()))?;
    let receipt = outcome.err().unwrap_or_else(|| Receipt::Joined(BatchAck::default()));
    Ok(Response::new(receipt.into_wire()))
}

fn check_version(version: u32) -> Result<(), SiteCallError> {
    if version == VERSION {
        return Ok(());
    }
    Err(SiteCallError(format!(
        "one site speaks version {VERSION} of the replication protocol, the other {version}: upgrade the older one"
    )))
}

impl SiteHeartbeat {
    fn to_wire(&self) -> wire::Greeting {
        let site = self.site.clone();
        let slot = u32::from(self.slot);
        let unix_ms = self.unix_ms.unwrap_or(0);
        let hears = u32::from(self.reaches);
        wire::Greeting {
            version: VERSION,
            site,
            slot,
            unix_ms,
            hears,
            run: self.run,
            up_ms: self.up_ms,
            catalog: self.catalog.map(|digests| digests.own),
            pulled: self.catalog.and_then(|digests| digests.pulled),
            refilling: self.is_refilling,
            knows_receiver: self.knows_receiver,
            autoexpunge: self.autoexpunge.as_ref().map(|rules| {
                let rule = |(mailboxes, age): &(String, Duration)| wire::autoexpunge::Rule {
                    mailboxes: mailboxes.clone(),
                    age_s: age.as_secs(),
                };
                wire::Autoexpunge { rules: rules.iter().map(rule).collect() }
            }),
        }
    }

    fn from_wire(greeting: wire::Greeting) -> Result<Self, SiteCallError> {
        check_version(greeting.version)?;
        let slot =
            u8::try_from(greeting.slot).map_err(|_| SiteCallError("invalid replication slot".into()))?;
        let unix_ms = Some(greeting.unix_ms).filter(|unix_ms| *unix_ms > 0);
        // There are no slots above 15, so truncation loses nothing.
        let reaches = greeting.hears as u16;
        let catalog = greeting.catalog.map(|own| CatalogDigests { own, pulled: greeting.pulled });
        let wire::Greeting { site, run, up_ms, refilling, knows_receiver, autoexpunge, .. } = greeting;
        let rule = |rule: wire::autoexpunge::Rule| (rule.mailboxes, Duration::from_secs(rule.age_s));
        Ok(Self {
            site,
            slot,
            unix_ms,
            reaches,
            run,
            up_ms,
            catalog,
            is_refilling: refilling,
            knows_receiver,
            autoexpunge: autoexpunge.map(|all| all.rules.into_iter().map(rule).collect()),
        })
    }
}

impl ReplicationFrame {
    fn into_wire(self) -> wire::Parcel {
        let frame = match self {
            Self::Operation { record, octets, offset } => {
                parcel::Parcel::Operation(wire::Operation { record, octets, offset })
            }
            Self::State { octets } => parcel::Parcel::State(wire::State { octets }),
            Self::Parts { octets } => parcel::Parcel::Parts(wire::Parts { octets }),
            Self::Compare(query) => parcel::Parcel::Question(query),
            Self::Wanted(wanted) => parcel::Parcel::Wanted(wanted),
            Self::Guids(lines) => parcel::Parcel::Guids(lines),
            Self::Body { entry, octets, offset } => {
                parcel::Parcel::Body(wire::Body { entry: entry.to_vec().into(), octets, offset })
            }
            Self::Piece(octets) => parcel::Parcel::Piece(octets),
            Self::BatchEnd { shown, waited, checks } => {
                let shown =
                    shown.map(|ClientVisible { seen, reported }| wire::Shown { seen, told: reported });
                parcel::Parcel::BatchEnd(wire::BatchEnd { shown, waited: entries_to_wire(waited), checks })
            }
        };
        wire::Parcel { parcel: Some(frame) }
    }

    fn from_wire(frame: wire::Parcel) -> Option<Self> {
        Some(match frame.parcel? {
            parcel::Parcel::Opening(_) => return None,
            parcel::Parcel::Operation(wire::Operation { record, octets, offset }) => {
                Self::Operation { record, octets, offset }
            }
            parcel::Parcel::State(wire::State { octets }) => Self::State { octets },
            parcel::Parcel::Parts(wire::Parts { octets }) => Self::Parts { octets },
            parcel::Parcel::Question(query) => Self::Compare(query),
            parcel::Parcel::Wanted(wanted) => Self::Wanted(wanted),
            parcel::Parcel::Guids(lines) => Self::Guids(lines),
            parcel::Parcel::Body(wire::Body { entry, octets, offset }) => {
                Self::Body { entry: entry.as_ref().try_into().ok()?, octets, offset }
            }
            parcel::Parcel::Piece(octets) => Self::Piece(octets),
            parcel::Parcel::BatchEnd(wire::BatchEnd { shown, waited, checks }) => {
                let shown =
                    shown.map(|wire::Shown { seen, told: reported }| ClientVisible { seen, reported });
                Self::BatchEnd { shown, waited: entries_from_wire(&waited)?, checks }
            }
        })
    }
}

impl Receipt {
    fn into_wire(self) -> wire::Receipt {
        let passes = matches!(self, Self::NotYet(_));
        let code = match self {
            Self::Unavailable(_) => RefusalCode::Other,
            Self::UnknownUser(_) => RefusalCode::UnknownUser,
            Self::Joined(_) | Self::Redirect { .. } | Self::NotYet(_) | Self::Answer(_) => {
                RefusalCode::Unspecified
            }
        };

        let receipt = match self {
            Self::Joined(joined) => receipt::Receipt::Joined(joined.into_wire()),
            Self::Redirect { node, address } => {
                receipt::Receipt::Elsewhere(wire::Elsewhere { node: u32::from(node), address })
            }
            Self::NotYet(why) | Self::Unavailable(why) | Self::UnknownUser(why) => {
                receipt::Receipt::Unavailable(why)
            }
            Self::Answer(answer) => receipt::Receipt::Answer(answer),
        };
        wire::Receipt { receipt: Some(receipt), code: code.into(), passes, compares: true }
    }

    fn from_wire(receipt: wire::Receipt) -> Option<Self> {
        Some(match receipt.receipt? {
            receipt::Receipt::Joined(joined) => Self::Joined(BatchAck::from_wire(joined)?),
            receipt::Receipt::Elsewhere(wire::Elsewhere { node, address }) => {
                Self::Redirect { node: u8::try_from(node).ok()?, address }
            }
            receipt::Receipt::Unavailable(why) if receipt.passes => Self::NotYet(why),
            receipt::Receipt::Unavailable(why) => match RefusalCode::try_from(receipt.code) {
                Ok(RefusalCode::UnknownUser) => Self::UnknownUser(why),
                Ok(RefusalCode::Unspecified | RefusalCode::Other) | Err(_) => Self::Unavailable(why),
            },
            receipt::Receipt::Answer(answer) => Self::Answer(answer),
        })
    }
}

impl BatchAck {
    fn into_wire(self) -> wire::Joined {
        let Self { seen, pending_bodies, reported, whole, resume_offsets, full, bodiless, digest } = self;
        let resume_offsets = resume_offsets
            .into_iter()
            .map(|(entry, octets)| wire::Begun { entry: entry.to_vec().into(), octets });
        wire::Joined {
            seen,
            awaited: entries_to_wire(pending_bodies),
            told: reported,
            whole: entries_to_wire(whole),
            begun: resume_offsets.collect(),
            full,
            bodiless,
            digest,
        }
    }

    fn from_wire(joined: wire::Joined) -> Option<Self> {
        let wire::Joined { seen, awaited: pending, told: reported, whole, begun, full, bodiless, digest } =
            joined;
        let begun = begun.iter().map(|begun| Some((begun.entry.as_ref().try_into().ok()?, begun.octets)));
        Some(Self {
            seen,
            pending_bodies: entries_from_wire(&pending)?,
            reported,
            whole: entries_from_wire(&whole)?,
            resume_offsets: begun.collect::<Option<_>>()?,
            full,
            bodiless,
            digest,
        })
    }
}

/// Decodes the input as each kind of message, for the fuzz target.
pub fn fuzz(data: &[u8]) {
    use prost::Message as _;
    drop((
        wire::Greeting::decode(data).map(SiteHeartbeat::from_wire),
        wire::Parcel::decode(data).map(ReplicationFrame::from_wire),
        wire::Receipt::decode(data).map(Receipt::from_wire),
        wire::Joined::decode(data).map(BatchAck::from_wire),
    ));
}

fn entries_to_wire(entries: Vec<[u8; ENTRY_BYTES]>) -> Vec<Bytes> {
    entries.into_iter().map(|entry| entry.to_vec().into()).collect()
}

fn entries_from_wire(entries: &[Bytes]) -> Option<Vec<[u8; ENTRY_BYTES]>> {
    entries.iter().map(|entry| entry.as_ref().try_into().ok()).collect()
}

/// Code generated from `proto/replication.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.replication.v1");
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    const NO_ADA: &str = "there is no user ada here: both sites need the same users";

    fn receive(sent: &impl Message) -> Receipt {
        Receipt::from_wire(wire::Receipt::decode(&*sent.encode_to_vec()).unwrap()).unwrap()
    }

    #[test]
    fn the_code_decides_whatever_the_text_says() {
        for receipt in [
            Receipt::UnknownUser("other words".into()),
            Receipt::unavailable(NO_ADA),
            Receipt::not_yet(NO_ADA),
        ] {
            assert_eq!(receive(&receipt.clone().into_wire()), receipt);
        }
    }

    #[test]
    fn a_code_of_a_later_release_is_a_plain_refusal() {
        let sent = wire::Receipt { code: 99, ..Receipt::unknown_user("ada").into_wire() };
        assert_eq!(receive(&sent), Receipt::unavailable(NO_ADA));
    }
}
