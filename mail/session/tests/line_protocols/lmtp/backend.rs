//! The fake backend for LMTP, with an in-memory spool and fake accounts that record deliveries.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use account::api::Refused;
use model::{DeliveryKey, MailboxName};
use nfs_compat::SimFs;
use session::lmtp::{Lmtp, Options, TraceFields};
use session::{
    BackendReply, BackendRequest, DeliveryReply, DeliveryRequest, RecipientId, RecipientRefused, SpoolFailed,
    SpoolRequest, Ticket,
};
use store::spool::{Incoming, Spool};

use crate::driver::{Backend, Driver, connection};

pub(crate) type World = Driver<Lmtp, Recipients>;

#[derive(Default)]
pub(crate) struct Recipients {
    /// The recipient and content of each delivery, in request order.
    pub(crate) delivered: Vec<(String, Vec<u8>)>,
    pub(crate) keys: Vec<Option<DeliveryKey>>,
    /// The envelope sender and recipient of each delivery.
    pub(crate) envelopes: Vec<(String, String)>,
    pub(crate) found: Vec<String>,
    /// Recipients whose deliveries fail, and the error for each.
    pub(crate) refuses: BTreeMap<&'static str, fn() -> Refused>,
    /// The zero-based spool step (start, each write, finish) at which each message fails, and the error.
    pub(crate) spool_fails: Option<(usize, SpoolFailed)>,
    /// If true, a spool failure is reported only at `Finish`, as with a slow disk.
    pub(crate) fails_at_finish: bool,
    late: Vec<(Ticket, BackendReply)>,
    spool_steps: usize,
    incoming: Option<Incoming>,
    octets: Vec<u8>,
    pub(crate) abandoned: usize,
}

pub(crate) fn options() -> Options {
    Options {
        message_bytes_max: 1000,
        recipients_max: 100,
        idle: Duration::from_secs(300),
        trace: TraceFields::default(),
    }
}

impl World {
    pub(crate) fn with(options: Options) -> Self {
        let mut world = Self::start(|now| Lmtp::new(now, 1_700_000_000, connection(), options));
        assert_eq!(world.take_output(), "220 mx.example.org LMTP Roost ready\r\n");
        world
    }

    /// A session that has completed LHLO.
    pub(crate) fn new() -> Self {
        let mut world = Self::with(options());
        world.command("LHLO client");
        world
    }

    /// Sends `text` in one piece and returns the reply codes.
    pub(crate) fn codes(&mut self, text: &str) -> Vec<u16> {
        self.feed(text.as_bytes());
        codes(&self.take_output())
    }
}

impl Backend for Recipients {
    fn serve(&mut self, ticket: Ticket, request: BackendRequest) -> Vec<(Ticket, BackendReply)> {
        let is_finish = matches!(request, BackendRequest::Spool(SpoolRequest::Finish { .. }));
        let reply = self.answer(ticket, request);

        let mut replies = if is_finish { std::mem::take(&mut self.late) } else { Vec::new() };
        replies.extend(reply.map(|reply| (ticket, reply)));
        replies
    }
}

impl Recipients {
    fn answer(&mut self, ticket: Ticket, request: BackendRequest) -> Option<BackendReply> {
        match request {
            BackendRequest::Delivery(DeliveryRequest::BeginTransaction) => {
                self.found.clear();
                None
            }
            BackendRequest::Delivery(DeliveryRequest::FindRecipient { address }) => {
                Some(BackendReply::Delivery(DeliveryReply::Recipient(self.find(address))))
            }
            BackendRequest::Delivery(DeliveryRequest::Deliver { recipient, append, envelope }) => {
                self.envelopes.push((envelope.sender.to_string(), envelope.recipient.to_string()));
                let delivered = self.deliver(recipient, append);
                Some(BackendReply::Delivery(DeliveryReply::Delivered(
                    delivered.map_err(|why| session::refused::lmtp(&why)),
                )))
            }
            BackendRequest::Spool(SpoolRequest::Begin) => {
                let spool = Spool::open(Arc::new(SimFs::new(1)), Path::new("/mail"), 1, 1);
                self.incoming = Some(spool.begin());
                self.octets.clear();
                self.spool_steps = 0;
                self.inject_failure(ticket)
            }
            BackendRequest::Spool(SpoolRequest::Prefix(fields)) => {
                self.incoming.as_mut()?.prefix(&fields);
                self.octets.extend_from_slice(&fields);
                None
            }
            BackendRequest::Spool(SpoolRequest::Write(octets)) => {
                // Like the real driver, discard writes after a failure.
                self.incoming.as_mut()?.write(&octets).unwrap();
                self.octets.extend_from_slice(&octets);
                self.inject_failure(ticket)
            }
            BackendRequest::Spool(SpoolRequest::Finish { .. }) => {
                let error = self.inject_failure(ticket);
                if error.is_some() {
                    return error;
                }
                let Some(incoming) = self.incoming.take() else {
                    return Some(BackendReply::Spooled(Err(SpoolFailed::Failed(
                        "no message is being spooled".into(),
                    ))));
                };
                Some(BackendReply::Spooled(Ok(Arc::new(incoming.finish().unwrap()))))
            }
            BackendRequest::Spool(SpoolRequest::Abandon) => {
                self.abandoned += 1;
                self.incoming = None;
                None
            }
            other => panic!("LMTP does not ask {other:?}"),
        }
    }

    fn inject_failure(&mut self, ticket: Ticket) -> Option<BackendReply> {
        let step = self.spool_steps;
        self.spool_steps += 1;
        let (_, failed) = self.spool_fails.clone().filter(|(fails, _)| *fails == step)?;
        self.incoming = None;
        let answer = BackendReply::Spooled(Err(failed));
        if self.fails_at_finish {
            self.late.push((ticket, answer));
            return None;
        }
        Some(answer)
    }

    fn find(&mut self, address: String) -> Result<RecipientId, RecipientRefused> {
        if address.starts_with("nobody") {
            return Err(RecipientRefused::UnknownUser);
        } else if address.starts_with("bad") {
            return Err(RecipientRefused::BadAddress);
        } else if address.starts_with("later") {
            return Err(RecipientRefused::Unavailable("down".into()));
        }
        self.found.push(address);
        Ok(RecipientId(self.found.len() as u32 - 1))
    }

    fn deliver(&mut self, recipient: RecipientId, append: account::api::Append) -> Result<(), Refused> {
        let user = self.found[recipient.0 as usize].clone();
        assert_eq!((append.mailbox, append.create, append.messages.len()), (MailboxName::inbox(), true, 1));
        assert_eq!(append.messages[0].body.size, self.octets.len() as u64);
        if let Some(refused) = self.refuses.get(user.as_str()) {
            return Err(refused());
        }
        self.delivered.push((user, self.octets.clone()));
        self.keys.push(append.delivery);
        Ok(())
    }
}

/// The code of each reply. A multi-line reply yields one code.
pub(crate) fn codes(output: &str) -> Vec<u16> {
    let last_lines = output.lines().filter(|line| line.as_bytes()[3] == b' ');
    last_lines.map(|line| line[..3].parse().unwrap()).collect()
}
