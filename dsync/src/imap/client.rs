//! The conversation: greeting, encryption, login, and then whatever is asked, several things at a time.
//!
//! Invariants
//! - A password is sent only after encryption, unless the caller said that it need not be ([`Protection::IfOffered`]).
//! - What came before encryption and was not read by then never counts (RFC 3501 §6.2.1).
//! - Every command that was asked is answered by one [`Event::Done`], in whatever order the server likes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::command::{Abilities, Command, Written, login};
use super::refusal::backoff;
use super::response::{Response, code, read};
use super::wire::{Piece, Reader, WireError};

/// Who logs in.
#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub secret: Secret,
}

#[derive(Clone)]
pub enum Secret {
    Password {
        password: String,
        /// Somebody who may log in as the user, and whose password this is.
        master: Option<String>,
    },
    /// An OAuth 2.0 access token, sent by XOAUTH2.
    Token(String),
}

/// Whether what is said can be read by others on the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// It is encrypted from the first octet.
    Encrypted,
    /// It is to be encrypted before the login.
    Required,
    /// It need not be.
    IfOffered,
}

#[derive(Clone)]
pub struct Options {
    pub credentials: Credentials,
    pub protection: Protection,
}

/// Joins an answer to its command.
pub type Ticket = u32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Encrypt the connection, and say [`Client::encrypted`].
    StartTls,
    /// Somebody is logged in: ask.
    Ready,
    Heard(Response),
    /// Of the text of a message. The response that says whose follows.
    Octets(Bytes),
    /// With what the server says against it, if it did not do it.
    Done(Ticket, Option<String>),
}

/// Why the conversation cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Trouble {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("the server hung up: {0}")]
    Bye(String),
    #[error("the server offers no encryption")]
    NoEncryption,
    #[error("the server refuses to encrypt: {0}")]
    EncryptionRefused(String),
    #[error("the server allows no login with a password")]
    LoginDisabled,
    #[error("the server does not offer XOAUTH2, so it cannot be sent a token")]
    NoTokens,
    #[error("login refused: {0}")]
    LoginRefused(String),
    /// The server refused a command until this time has passed.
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
    Leaving,
}

pub struct Client {
    options: Options,
    reader: Reader,
    phase: Phase,
    /// The command of this phase.
    awaited: Ticket,
    last: Ticket,
    capabilities: Option<BTreeSet<String>>,
    encrypted: bool,
    logged_in: bool,
    can: Abilities,
    out: Vec<u8>,
    /// Commands that are not written to their end.
    writing: VecDeque<(Ticket, VecDeque<Vec<u8>>)>,
    /// The server has not said yet that it wants more.
    waits: bool,
    events: VecDeque<Event>,
}

impl Client {
    pub fn new(options: Options) -> Self {
        let encrypted = options.protection == Protection::Encrypted;
        Self {
            options,
            reader: Reader::default(),
            phase: Phase::Greeting,
            awaited: 0,
            last: 0,
            capabilities: None,
            encrypted,
            logged_in: false,
            can: Abilities::default(),
            out: Vec::new(),
            writing: VecDeque::new(),
            waits: false,
            events: VecDeque::new(),
        }
    }

    /// The server sent this.
    pub fn received(&mut self, octets: &[u8]) {
        self.reader.push(octets);
    }

    /// What is to be sent now.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// What was heard next. `None`: it takes more from the server.
    pub fn poll(&mut self) -> Result<Option<Event>, Trouble> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            if self.phase == Phase::Handshake {
                return Ok(None);
            }
            match self.reader.next()? {
                Some(piece) => self.hear(piece)?,
                None => return Ok(None),
            }
        }
    }

    /// The connection is encrypted from here on.
    pub fn encrypted(&mut self) -> Result<(), Trouble> {
        self.encrypted = true;
        self.capabilities = None;
        self.go_on()
    }

    /// Whether the server counts changes (RFC 7162).
    pub fn counts_changes(&self) -> bool {
        self.can.modseq
    }

    /// Whether names are plain UTF-8.
    pub fn has_utf8_names(&self) -> bool {
        self.can.utf8
    }

    pub fn has_namespaces(&self) -> bool {
        self.has("NAMESPACE")
    }

    /// Asks. Not before [`Event::Ready`].
    pub fn ask(&mut self, command: &Command) -> Ticket {
        if *command == Command::Logout {
            self.phase = Phase::Leaving;
        }
        let can = self.can;
        self.send(|tag| command.write(tag, can))
    }

    fn has(&self, capability: &str) -> bool {
        self.capabilities.as_ref().is_some_and(|known| known.contains(capability))
    }

    fn send(&mut self, write: impl FnOnce(&str) -> Written) -> Ticket {
        self.last += 1;
        let written = write(&tag_of(self.last));
        self.writing.push_back((self.last, written.into()));
        self.write_on();
        self.last
    }

    fn write_on(&mut self) {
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

    fn hear(&mut self, piece: Piece) -> Result<(), Trouble> {
        match piece {
            Piece::Octets(octets) => self.events.push_back(Event::Octets(octets)),
            // XOAUTH2 reports a failure as a challenge. The tagged NO follows the client's empty response.
            Piece::Continue if self.phase == Phase::Login && !self.waits => self.out.extend(b"\r\n"),
            Piece::Continue => {
                self.waits = false;
                self.write_on();
            }
            Piece::Data(values) => match read(&values) {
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
                | Response::Told(..)
                | Response::Other) => {
                    if self.phase == Phase::Ready {
                        self.events.push_back(Event::Heard(response));
                    }
                }
            },
            Piece::Status { tag, word, text } => {
                let code = code(&text);
                if let Some(("CAPABILITY", known)) =
                    code.split_first().map(|(name, rest)| (name.as_str(), rest))
                {
                    self.capabilities = Some(known.iter().cloned().collect());
                }
                let told = String::from_utf8_lossy(&text).into_owned();
                let is_refusal = if tag == b"*" { word == b"BYE" } else { word != b"OK" };
                if is_refusal && let Some(wait) = backoff(&told) {
                    return Err(Trouble::Throttled(wait, told));
                }
                return if tag == b"*" {
                    self.untagged(&word, &code, told)
                } else {
                    self.done(&tag, &word, told)
                };
            }
        }
        Ok(())
    }

    fn untagged(&mut self, word: &[u8], code: &[String], told: String) -> Result<(), Trouble> {
        match (word, self.phase) {
            (b"BYE", Phase::Leaving) => Ok(()),
            (b"BYE", _) => Err(Trouble::Bye(told)),
            (_, Phase::Greeting) => {
                self.logged_in = word == b"PREAUTH";
                self.go_on()
            }
            (_, Phase::Ready) => {
                if let [name, rest @ ..] = code {
                    let number = rest.first().and_then(|number| number.parse().ok()).unwrap_or(0);
                    self.events.push_back(Event::Heard(Response::Told(name.clone(), number)));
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
                | Phase::Leaving,
            ) => Ok(()),
        }
    }

    fn done(&mut self, tag: &[u8], word: &[u8], told: String) -> Result<(), Trouble> {
        let Some(ticket) = ticket_of(tag) else { return Ok(()) };
        if self.writing.front().is_some_and(|(writing, _)| *writing == ticket) {
            // The server does not want the rest of it.
            self.writing.pop_front();
            self.waits = false;
            self.write_on();
        }
        let refused = (word != b"OK").then_some(told);
        if ticket != self.awaited {
            self.events.push_back(Event::Done(ticket, refused));
            return Ok(());
        }
        match (self.phase, refused) {
            (Phase::StartTls, Some(why)) => return Err(Trouble::EncryptionRefused(why)),
            (Phase::StartTls, None) => {
                if self.reader.has_more() {
                    return Err(WireError::NoImap.into());
                }
                self.phase = Phase::Handshake;
                self.events.push_back(Event::StartTls);
                return Ok(());
            }
            (Phase::Login, Some(why)) => return Err(Trouble::LoginRefused(why)),
            (Phase::Login, None) => self.logged_in = true,
            // A server that does not say what it can is taken at its least.
            (Phase::Capability, _) => _ = self.capabilities.get_or_insert_default(),
            (Phase::Enable, refused) => {
                // It does without, then.
                self.can.vanished &= refused.is_none();
                self.can.utf8 &= refused.is_none();
                self.phase = Phase::Ready;
                self.events.push_back(Event::Ready);
                return Ok(());
            }
            (Phase::Greeting | Phase::Handshake | Phase::Ready | Phase::Leaving, _) => return Ok(()),
        }
        self.go_on()
    }

    /// The next step towards being logged in.
    fn go_on(&mut self) -> Result<(), Trouble> {
        if self.capabilities.is_none() {
            self.phase = Phase::Capability;
            self.awaited = self.send(|tag| vec![format!("{tag} CAPABILITY\r\n").into_bytes()]);
        } else if self.logged_in {
            self.enable();
        } else if self.encrypted {
            self.log_in()?;
        } else if self.has("STARTTLS") {
            self.phase = Phase::StartTls;
            self.awaited = self.send(|tag| vec![format!("{tag} STARTTLS\r\n").into_bytes()]);
        } else if self.options.protection == Protection::IfOffered {
            self.log_in()?;
        } else {
            return Err(Trouble::NoEncryption);
        }
        Ok(())
    }

    fn log_in(&mut self) -> Result<(), Trouble> {
        self.phase = Phase::Login;
        self.can.literal_plus = self.has("LITERAL+");
        let Credentials { user, secret } = self.options.credentials.clone();
        match secret {
            Secret::Token(token) if self.has("AUTH=XOAUTH2") => {
                self.authenticate("XOAUTH2", &format!("user={user}\x01auth=Bearer {token}\x01\x01"));
            }
            Secret::Token(_) => return Err(Trouble::NoTokens),
            Secret::Password { password, master } if self.has("AUTH=PLAIN") => {
                let (as_whom, who) = master.as_deref().map_or(("", &*user), |master| (&user, master));
                self.authenticate("PLAIN", &format!("{as_whom}\0{who}\0{password}"));
            }
            Secret::Password { .. } if self.has("LOGINDISABLED") => return Err(Trouble::LoginDisabled),
            Secret::Password { password, master } => {
                // The way in which servers with masters spell it where there is no other.
                let user = master.map_or(user.clone(), |master| format!("{user}*{master}"));
                let can = self.can;
                self.awaited = self.send(|tag| login(tag, &user, &password, can));
            }
        }
        // Those who are logged in can do more.
        self.capabilities = None;
        Ok(())
    }

    fn authenticate(&mut self, mechanism: &str, response: &str) {
        let proof = STANDARD.encode(response);
        let at_once = self.has("SASL-IR");
        self.awaited = self.send(|tag| match at_once {
            true => vec![format!("{tag} AUTHENTICATE {mechanism} {proof}\r\n").into_bytes()],
            false => {
                let begin = format!("{tag} AUTHENTICATE {mechanism}\r\n");
                vec![begin.into_bytes(), format!("{proof}\r\n").into_bytes()]
            }
        });
    }

    fn enable(&mut self) {
        self.can = Abilities {
            vanished: self.has("QRESYNC"),
            modseq: self.has("QRESYNC") || self.has("CONDSTORE"),
            save_date: self.has("SAVEDATE"),
            gmail: self.has("X-GM-EXT-1"),
            literal_plus: self.has("LITERAL+"),
            utf8: self.has("UTF8=ACCEPT") || self.has("UTF8=ONLY"),
        };
        let wanted = [(self.can.vanished, " QRESYNC"), (self.can.utf8, " UTF8=ACCEPT")];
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

fn tag_of(ticket: Ticket) -> String {
    format!("r{ticket}")
}

fn ticket_of(tag: &[u8]) -> Option<Ticket> {
    std::str::from_utf8(tag).ok()?.strip_prefix('r')?.parse().ok()
}
