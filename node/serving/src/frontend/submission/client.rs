//! Connects a submission state machine to its client's socket.

use std::io;

use session::CloseReason;
use session::submission::{SmtpInput, SmtpOutput, SmtpSession};
use tokio::io::AsyncWriteExt as _;

use super::IDLE_TIMEOUT;
use crate::frontend::connection::{broken, read_with, stopped};
use crate::frontend::listener::ListenerContext;
use crate::frontend::stream::Stream;

pub struct SmtpClient<'a> {
    stream: &'a mut Stream,
    pub(super) listeners: &'a ListenerContext,
    /// Whether the state machine has been told that the node stops.
    has_heard_stop: bool,
}

impl<'a> SmtpClient<'a> {
    pub fn new(stream: &'a mut Stream, listeners: &'a ListenerContext) -> Self {
        Self { stream, listeners, has_heard_stop: false }
    }

    /// Reads and writes until the machine needs something of the node, or the session is over.
    pub(super) async fn next_request<S: SmtpSession>(
        &mut self,
        session: &mut S,
    ) -> Result<S::Request, CloseReason> {
        loop {
            // A client with many commands in the buffer must not keep the thread.
            tokio::task::coop::consume_budget().await;
            let output = session.poll();
            match output {
                None => self.read(session).await.map_err(|error| broken(&error))?,
                Some(SmtpOutput::Send(bytes)) => self.write(&bytes).await.map_err(|error| broken(&error))?,
                Some(SmtpOutput::Request(request)) => return Ok(request),
                Some(SmtpOutput::Close(closing)) => {
                    // The client may be gone.
                    let _ = tokio::time::timeout(self.listeners.output_stall, self.stream.shutdown()).await;
                    return Err(closing);
                }
            }
        }
    }

    /// Sends the last reply, after an `ending` that closes the session at once.
    pub(super) async fn end(&mut self, session: &mut impl SmtpSession, ending: SmtpInput<'_>) -> CloseReason {
        session.handle(ending);
        self.next_request(session).await.err().unwrap_or(CloseReason::ClientHungUp)
    }

    async fn read(&mut self, session: &mut impl SmtpSession) -> io::Result<()> {
        let mut stopping = self.listeners.stopping.clone();
        let read = tokio::time::timeout(IDLE_TIMEOUT, read_with(self.stream, <[u8]>::to_vec));
        tokio::select! {
            read = read => match read.ok().transpose()?.as_deref() {
                None => session.handle(SmtpInput::Idle),
                Some([]) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Some(bytes) => session.handle(SmtpInput::Received(bytes)),
            },
            () = stopped(&mut stopping), if !self.has_heard_stop => {
                self.has_heard_stop = true;
                session.handle(SmtpInput::Stopping);
            }
        }
        Ok(())
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        tokio::time::timeout(self.listeners.output_stall, write).await?
    }

    pub(super) async fn start_tls(&mut self) -> io::Result<()> {
        let acceptor = self.listeners.acceptor.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        self.stream.encrypt(acceptor, self.listeners.login_timeout).await
    }
}
