//! The IMAP client state machine: greeting, TLS, login, then pipelined commands.
//!
//! Invariants:
//! - A password is sent only over TLS, unless the caller chose [`SourceTlsMode::IfOffered`].
//! - Plaintext that is still buffered when TLS starts is never processed (RFC 3501 §6.2.1).
//! - Each command completes with one [`Event::Done`]. The server decides the order.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::command::{Command, EncodedCommand, SourceExtensions, login};
use super::refusal::backoff;
use super::response::{Response, code, parse};
use super::wire::{Reader, ResponseFrame, WireError};

/// Login details for the source server.
#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub secret: Secret,
}

#[derive(Clone)]
pub enum Secret {
    Password {
        password: String,
        /// A master user who may log in as the user. If set, `password` is the master user's password.
        master: Option<String>,
    },
    /// An OAuth 2.0 access token, sent by XOAUTH2.
    Token(String),
}

/// How the connection must be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceTlsMode {
    /// The connection uses implicit TLS.
    Encrypted,
    /// STARTTLS must succeed before login.
    Required,
    /// STARTTLS is used if offered. Otherwise the login is sent in plaintext.
    IfOffered,
}

#[derive(Clone)]
pub struct Options {
    pub credentials: Credentials,
    pub tls_mode: SourceTlsMode,
}

/// Matches a completion to its command.
pub type CommandTag = u32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The caller must perform the TLS handshake and then call [`Client::tls_established`].
    StartTls,
    /// Login has succeeded, and the caller may send commands.
    Ready,
    Response(Response),
    /// A chunk of a message body. The FETCH response that identifies the message follows the last chunk.
    Octets(Bytes),
    /// A command has completed. Carries the server's error text if it failed.
    Done(CommandTag, Option<String>),
}

/// An error that ends the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImapClientError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the server hung up: {0}")]
    Bye(String),
    #[error("the server offers no encryption")]
    NoEncryption,
    #[error("the server refuses to encrypt: {0}")]
    EncryptionRefused(String),
    #[error("the server does not allow password login")]
    LoginDisabled,
    #[error("the server does not offer XOAUTH2, so it cannot be sent a token")]
    NoTokens,
    #[error("login refused: {0}")]
    LoginRefused(String),
    /// The server refused a command and asked the client to wait this long.
    #[error("the server asks to wait: {1}")]
    Throttled(Duration, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Greeting,
    Capability,
    StartTls,
    Handshake,
    Login,
    Enable,
    Ready,
    LoggingOut,
}

pub struct Client {
    options: Options,
    reader: Reader,
    phase: Phase,
    /// The command whose completion ends the current phase.
    awaited: CommandTag,
    last: CommandTag,
    capabilities: Option<BTreeSet<String>>,
    encrypted: bool,
    logged_in: bool,
    extensions: SourceExtensions,
    out: Vec<u8>,
    /// Commands that have not been written completely.
    writing: VecDeque<(CommandTag, VecDeque<Vec<u8>>)>,
    /// True while waiting for the server's continuation request.
    waits: bool,
    events: VecDeque<Event>,
}

impl Client {
    pub fn new(options: Options) -> Self {
        let encrypted = options.tls_mode == SourceTlsMode::Encrypted;
        Self {
            options,
            reader: Reader::default(),
            phase: Phase::Greeting,
            awaited: 0,
            last: 0,
            capabilities: None,
            encrypted,
            logged_in: false,
            extensions: SourceExtensions::default(),
            out: Vec::new(),
            writing: VecDeque::new(),
            waits: false,
            events: VecDeque::new(),
        }
    }

    /// Buffers bytes received from the server.
    pub fn received(&mut self, octets: &[u8]) {
        self.reader.push(octets);
    }

    /// Takes the bytes that are ready to be sent.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Returns the next event, or `None` if more input is needed.
    pub fn poll(&mut self) -> Result<Option<Event>, ImapClientError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            if self.phase == Phase::Handshake {
                return Ok(None);
            }
            match self.reader.next()? {
                Some(piece) => self.handle_frame(piece)?,
                None => return Ok(None),
            }
        }
    }

    /// Continues the login after the TLS handshake has completed.
    pub fn tls_established(&mut self) -> Result<(), ImapClientError> {
        self.encrypted = true;
        self.capabilities = None;
        self.advance_login()
    }

    /// Whether the server supports mod-sequences (RFC 7162).
    pub fn has_condstore(&self) -> bool {
        self.extensions.modseq
    }

    /// Whether mailbox names use UTF-8 instead of modified UTF-7.
    pub fn has_utf8_names(&self) -> bool {
        self.extensions.utf8
    }

    pub fn has_namespaces(&self) -> bool {
        self.has_capability("NAMESPACE")
    }

    /// Queues a command. Call this only after [`Event::Ready`].
    pub fn send_command(&mut self, command: &Command) -> CommandTag {
        if *command == Command::Logout {
            self.phase = Phase::LoggingOut;
        }
        let can = self.extensions;
        self.send(|tag| command.write(tag, can))
    }

    fn has_capability(&self, capability: &str) -> bool {
        self.capabilities.as_ref().is_some_and(|known| known.contains(capability))
    }

    fn send(&mut self, write: impl FnOnce(&str) -> EncodedCommand) -> CommandTag {
        self.last += 1;
        let written = write(&tag_of(self.last));
        self.writing.push_back((self.last, written.into()));
        self.write_pending();
        self.last
    }

    fn write_pending(&mut self) {
        while !self.waits
            && let Some((_, pieces)) = self.writing.front_mut()
        {
            self.out.extend(pieces.pop_front().into_iter().flatten());
            if pieces.is_empty() {
                self.writing.pop_front();
            } else {
                self.waits = true;
            }
        }
    }

    fn handle_frame(&mut self, piece: ResponseFrame) -> Result<(), ImapClientError> {
        match piece {
            ResponseFrame::Octets(octets) => self.events.push_back(Event::Octets(octets)),
            // XOAUTH2 reports a failure as a challenge. The tagged NO follows the client's empty response.
            ResponseFrame::Continue if self.phase == Phase::Login && !self.waits => self.out.extend(b"\r\n"),
            ResponseFrame::Continue => {
                self.waits = false;
                self.write_pending();
            }
            ResponseFrame::Data(values) => match parse(&values) {
                Response::Capability(known) => self.capabilities = Some(known.into_iter().collect()),
                response @ (Response::Enabled(_)
                | Response::Listed(_)
                | Response::Subscribed(_)
                | Response::Namespace(_)
                | Response::Status(..)
                | Response::Exists(_)
                | Response::Fetched(_)
                | Response::Vanished(_)
                | Response::Found(_)
                | Response::Code(..)
                | Response::Other) => {
                    if self.phase == Phase::Ready {
                        self.events.push_back(Event::Response(response));
                    }
                }
            },
            ResponseFrame::Status { tag, word, text } => {
                let code = code(&text);
                if let Some(("CAPABILITY", known)) =
                    code.split_first().map(|(name, rest)| (name.as_str(), rest))
                {
                    self.capabilities = Some(known.iter().cloned().collect());
                }

                let output = String::from_utf8_lossy(&text).into_owned();
                let is_refusal = if tag == b"*" { word == b"BYE" } else { word != b"OK" };
                if is_refusal && let Some(wait) = backoff(&output) {
                    return Err(ImapClientError::Throttled(wait, output));
                }

                return if tag == b"*" {
                    self.untagged(&word, &code, output)
                } else {
                    self.tagged(&tag, &word, output)
                };
            }
        }
        Ok(())
    }

    fn untagged(&mut self, word: &[u8], code: &[String], output: String) -> Result<(), ImapClientError> {
        match (word, self.phase) {
            (b"BYE", Phase::LoggingOut) => Ok(()),
            (b"BYE", _) => Err(ImapClientError::Bye(output)),
            (_, Phase::Greeting) => {
                self.logged_in = word == b"PREAUTH";
                self.advance_login()
            }
            (_, Phase::Ready) => {
                if let [name, rest @ ..] = code {
                    let number = rest.first().and_then(|number| number.parse().ok()).unwrap_or(0);
                    self.events.push_back(Event::Response(Response::Code(name.clone(), number)));
                }
                Ok(())
            }
            (
                _,
                Phase::Capability
                | Phase::StartTls
                | Phase::Handshake
                | Phase::Login
                | Phase::Enable
                | Phase::LoggingOut,
            ) => Ok(()),
        }
    }

    fn tagged(&mut self, tag: &[u8], word: &[u8], output: String) -> Result<(), ImapClientError> {
        let Some(ticket) = ticket_of(tag) else { return Ok(()) };
        if self.writing.front().is_some_and(|(writing, _)| *writing == ticket) {
            // The server ended the command early, so drop its unsent part.
            self.writing.pop_front();
            self.waits = false;
            self.write_pending();
        }

        let refused = (word != b"OK").then_some(output);
        if ticket != self.awaited {
            self.events.push_back(Event::Done(ticket, refused));
            return Ok(());
        }

        match (self.phase, refused) {
            (Phase::StartTls, Some(why)) => return Err(ImapClientError::EncryptionRefused(why)),
            (Phase::StartTls, None) => {
                if self.reader.has_more() {
                    return Err(WireError::NoImap.into());
                }
                self.phase = Phase::Handshake;
                self.events.push_back(Event::StartTls);
                return Ok(());
            }
            (Phase::Login, Some(why)) => return Err(ImapClientError::LoginRefused(why)),
            (Phase::Login, None) => self.logged_in = true,
            // If the server lists no capabilities, assume that it has none.
            (Phase::Capability, _) => _ = self.capabilities.get_or_insert_default(),
            (Phase::Enable, refused) => {
                // If ENABLE failed, continue without the extensions.
                self.extensions.vanished &= refused.is_none();
                self.extensions.utf8 &= refused.is_none();
                self.phase = Phase::Ready;
                self.events.push_back(Event::Ready);
                return Ok(());
            }
            (Phase::Greeting | Phase::Handshake | Phase::Ready | Phase::LoggingOut, _) => return Ok(()),
        }
        self.advance_login()
    }

    /// Takes the next step of the login sequence.
    fn advance_login(&mut self) -> Result<(), ImapClientError> {
        if self.capabilities.is_none() {
            self.phase = Phase::Capability;
            self.awaited = self.send(|tag| vec![format!("{tag} CAPABILITY\r\n").into_bytes()]);
        } else if self.logged_in {
            self.enable();
        } else if self.encrypted {
            self.log_in()?;
        } else if self.has_capability("STARTTLS") {
            self.phase = Phase::StartTls;
            self.awaited = self.send(|tag| vec![format!("{tag} STARTTLS\r\n").into_bytes()]);
        } else if self.options.tls_mode == SourceTlsMode::IfOffered {
            self.log_in()?;
        } else {
            return Err(ImapClientError::NoEncryption);
        }
        Ok(())
    }

    fn log_in(&mut self) -> Result<(), ImapClientError> {
        self.phase = Phase::Login;
        self.extensions.literal_plus = self.has_capability("LITERAL+");

        let Credentials { user, secret } = self.options.credentials.clone();
        match secret {
            Secret::Token(token) if self.has_capability("AUTH=XOAUTH2") => {
                self.authenticate("XOAUTH2", &format!("user={user}\x01auth=Bearer {token}\x01\x01"));
            }
            Secret::Token(_) => return Err(ImapClientError::NoTokens),
            Secret::Password { password, master } if self.has_capability("AUTH=PLAIN") => {
                let (as_whom, who) = master.as_deref().map_or(("", &*user), |master| (&user, master));
                self.authenticate("PLAIN", &format!("{as_whom}\0{who}\0{password}"));
            }
            Secret::Password { .. } if self.has_capability("LOGINDISABLED") => {
                return Err(ImapClientError::LoginDisabled);
            }
            Secret::Password { password, master } => {
                // LOGIN has no authorization identity, so use the conventional `user*master` form.
                let user = master.map_or(user.clone(), |master| format!("{user}*{master}"));
                let can = self.extensions;
                self.awaited = self.send(|tag| login(tag, &user, &password, can));
            }
        }

        // The server may offer more capabilities after login.
        self.capabilities = None;
        Ok(())
    }

    fn authenticate(&mut self, mechanism: &str, response: &str) {
        let proof = STANDARD.encode(response);
        let at_once = self.has_capability("SASL-IR");
        self.awaited = self.send(|tag| match at_once {
            true => vec![format!("{tag} AUTHENTICATE {mechanism} {proof}\r\n").into_bytes()],
            false => {
                let begin = format!("{tag} AUTHENTICATE {mechanism}\r\n");
                vec![begin.into_bytes(), format!("{proof}\r\n").into_bytes()]
            }
        });
    }

    fn enable(&mut self) {
        self.extensions = SourceExtensions {
            vanished: self.has_capability("QRESYNC"),
            modseq: self.has_capability("QRESYNC") || self.has_capability("CONDSTORE"),
            save_date: self.has_capability("SAVEDATE"),
            gmail: self.has_capability("X-GM-EXT-1"),
            literal_plus: self.has_capability("LITERAL+"),
            utf8: self.has_capability("UTF8=ACCEPT") || self.has_capability("UTF8=ONLY"),
        };

        let wanted = [(self.extensions.vanished, " QRESYNC"), (self.extensions.utf8, " UTF8=ACCEPT")];
        let wanted: String = wanted.iter().filter(|(can, _)| *can).map(|(_, name)| *name).collect();
        if wanted.is_empty() {
            self.phase = Phase::Ready;
            self.events.push_back(Event::Ready);
        } else {
            self.phase = Phase::Enable;
            self.awaited = self.send(|tag| vec![format!("{tag} ENABLE{wanted}\r\n").into_bytes()]);
        }
    }
}

fn tag_of(ticket: CommandTag) -> String {
    format!("r{ticket}")
}

fn ticket_of(tag: &[u8]) -> Option<CommandTag> {
    std::str::from_utf8(tag).ok()?.strip_prefix('r')?.parse().ok()
}
