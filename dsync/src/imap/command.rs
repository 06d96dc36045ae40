//! Encodes the IMAP commands that dsync sends.

use codec::imap::set::runs;

/// An encoded command. Each segment after the first must wait for a continuation request (literals, RFC 3501
/// §4.3).
pub(super) type EncodedCommand = Vec<Vec<u8>>;

/// A command sent after login. Mailbox names are in the server's wire encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Namespace,
    List,
    Subscriptions,
    /// Requests UIDVALIDITY and the counters that reveal changes.
    Status(Vec<u8>),
    /// Opens a mailbox read-only.
    Examine(Vec<u8>),
    /// Fetches the flags of a UID range. With `since`, fetches only changes after that mod-sequence, and also
    /// vanished UIDs if the server supports QRESYNC.
    Flags {
        first: u32,
        last: u32,
        since: Option<u64>,
    },
    /// Fetches the flags, date and size of all messages from UID `first` onward.
    New {
        first: u32,
    },
    /// Fetches the attributes that identify each message across mailboxes.
    Identities,
    /// Lists all UIDs in the mailbox.
    Present,
    /// Fetches whole messages. The UIDs are in ascending order.
    Bodies(Vec<u32>),
    Logout,
}

/// The extensions that the source server supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SourceExtensions {
    /// CONDSTORE: the server keeps mod-sequences.
    pub(super) modseq: bool,
    /// QRESYNC: the server reports expunged UIDs.
    pub(super) vanished: bool,
    /// SAVEDATE: the server records when a message was added to its mailbox.
    pub(super) save_date: bool,
    /// X-GM-EXT-1: a message has one X-GM-MSGID under all its labels.
    pub(super) gmail: bool,
    pub(super) literal_plus: bool,
    pub(super) utf8: bool,
}

impl Command {
    pub(super) fn write(&self, tag: &str, extensions: SourceExtensions) -> EncodedCommand {
        let mut written = Writer { pieces: vec![tag.as_bytes().to_vec()], extensions };
        match self {
            Self::Namespace => written.word("NAMESPACE"),
            Self::List => written.word("LIST \"\" \"*\""),
            Self::Subscriptions => written.word("LSUB \"\" \"*\""),
            Self::Status(name) => {
                written.word("STATUS");
                written.string(name);
                let modseq = if extensions.modseq { " HIGHESTMODSEQ" } else { "" };
                written.word(&format!("(MESSAGES UIDNEXT UIDVALIDITY{modseq})"));
            }
            Self::Examine(name) => {
                written.word("EXAMINE");
                written.string(name);
            }
            Self::Flags { first, last, since } => {
                written.word(&format!("UID FETCH {first}:{last} (UID FLAGS)"));
                if let Some(since) = since {
                    let vanished = if extensions.vanished { " VANISHED" } else { "" };
                    written.word(&format!("(CHANGEDSINCE {since}{vanished})"));
                }
            }
            Self::New { first } => {
                written.word(&format!("UID FETCH {first}:* (UID FLAGS INTERNALDATE RFC822.SIZE)"));
            }
            Self::Identities => {
                let id =
                    if extensions.gmail { "X-GM-MSGID" } else { "BODY.PEEK[HEADER.FIELDS (MESSAGE-ID)]" };
                written.word(&format!("UID FETCH 1:* (UID INTERNALDATE RFC822.SIZE {id})"));
            }
            Self::Present => written.word("UID SEARCH ALL"),
            Self::Bodies(uids) => {
                let runs = runs(uids.iter().copied()).map(|(first, last)| match first == last {
                    true => first.to_string(),
                    false => format!("{first}:{last}"),
                });
                let set = runs.collect::<Vec<_>>().join(",");
                let save_date = if extensions.save_date { " SAVEDATE" } else { "" };
                written.word(&format!("UID FETCH {set} (UID INTERNALDATE{save_date} BODY.PEEK[])"));
            }
            Self::Logout => written.word("LOGOUT"),
        }

        written.finish()
    }
}

/// `TAG LOGIN user password`
pub(super) fn login(tag: &str, user: &str, password: &str, extensions: SourceExtensions) -> EncodedCommand {
    let mut written = Writer { pieces: vec![tag.as_bytes().to_vec()], extensions };
    written.word("LOGIN");
    written.string(user.as_bytes());
    written.string(password.as_bytes());
    written.finish()
}

struct Writer {
    pieces: EncodedCommand,
    extensions: SourceExtensions,
}

impl Writer {
    fn put(&mut self, octets: &[u8]) {
        if let Some(last) = self.pieces.last_mut() {
            last.extend_from_slice(octets);
        }
    }

    fn word(&mut self, word: &str) {
        self.put(b" ");
        self.put(word.as_bytes());
    }

    fn string(&mut self, text: &[u8]) {
        let utf8 = self.extensions.utf8;
        let can_be_quoted = |byte: &u8| match byte {
            0 | b'\r' | b'\n' => false,
            0x80.. => utf8,
            _ => true,
        };

        self.put(b" ");
        if text.iter().all(can_be_quoted) {
            let escaped = text.iter().flat_map(|byte| {
                let escape = matches!(byte, b'"' | b'\\').then_some(b'\\');
                escape.into_iter().chain([*byte])
            });
            let escaped: Vec<u8> = escaped.collect();
            self.put(&[b"\"", &escaped[..], b"\""].concat());
        } else if self.extensions.literal_plus {
            self.put(format!("{{{}+}}\r\n", text.len()).as_bytes());
            self.put(text);
        } else {
            self.put(format!("{{{}}}\r\n", text.len()).as_bytes());
            self.pieces.push(text.to_vec());
        }
    }

    fn finish(mut self) -> EncodedCommand {
        self.put(b"\r\n");
        self.pieces
    }
}
