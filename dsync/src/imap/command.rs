//! What a server is asked, as octets.

use codec::imap::set::runs;

/// How one command is written: pieces that each but the first wait until the server wants them (a literal, RFC 3501 §4.3).
pub(super) type Written = Vec<Vec<u8>>;

/// Everything that is asked once somebody is logged in. Names are as the server writes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Namespace,
    List,
    Subscriptions,
    /// UIDVALIDITY and all that tells whether something changed.
    Status(Vec<u8>),
    /// Opens a mailbox without changing anything in it.
    Examine(Vec<u8>),
    /// Flags of messages with these UIDs. With `since`: of those that changed since that mod-sequence, and what vanished if the
    /// server can tell.
    Flags {
        first: u32,
        last: u32,
        since: Option<u64>,
    },
    /// All but the text of messages from this UID on.
    New {
        first: u32,
    },
    /// What identifies each message in any mailbox that shows it.
    Identities,
    /// Which messages there are.
    Present,
    /// Whole messages, in the order of their UIDs.
    Bodies(Vec<u32>),
    Logout,
}

/// What the other server can do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Abilities {
    /// CONDSTORE: it counts changes.
    pub(super) modseq: bool,
    /// QRESYNC: and remembers what is gone.
    pub(super) vanished: bool,
    /// SAVEDATE: it knows when a message came into its mailbox.
    pub(super) save_date: bool,
    /// X-GM-EXT-1: a message has one X-GM-MSGID under all its labels.
    pub(super) gmail: bool,
    pub(super) literal_plus: bool,
    pub(super) utf8: bool,
}

impl Command {
    pub(super) fn write(&self, tag: &str, can: Abilities) -> Written {
        let mut written = Writer { pieces: vec![tag.as_bytes().to_vec()], can };
        match self {
            Self::Namespace => written.word("NAMESPACE"),
            Self::List => written.word("LIST \"\" \"*\""),
            Self::Subscriptions => written.word("LSUB \"\" \"*\""),
            Self::Status(name) => {
                written.word("STATUS");
                written.string(name);
                let modseq = if can.modseq { " HIGHESTMODSEQ" } else { "" };
                written.word(&format!("(MESSAGES UIDNEXT UIDVALIDITY{modseq})"));
            }
            Self::Examine(name) => {
                written.word("EXAMINE");
                written.string(name);
            }
            Self::Flags { first, last, since } => {
                written.word(&format!("UID FETCH {first}:{last} (UID FLAGS)"));
                if let Some(since) = since {
                    let vanished = if can.vanished { " VANISHED" } else { "" };
                    written.word(&format!("(CHANGEDSINCE {since}{vanished})"));
                }
            }
            Self::New { first } => {
                written.word(&format!("UID FETCH {first}:* (UID FLAGS INTERNALDATE RFC822.SIZE)"));
            }
            Self::Identities => {
                let id = if can.gmail { "X-GM-MSGID" } else { "BODY.PEEK[HEADER.FIELDS (MESSAGE-ID)]" };
                written.word(&format!("UID FETCH 1:* (UID INTERNALDATE RFC822.SIZE {id})"));
            }
            Self::Present => written.word("UID SEARCH ALL"),
            Self::Bodies(uids) => {
                let runs = runs(uids.iter().copied()).map(|(first, last)| match first == last {
                    true => first.to_string(),
                    false => format!("{first}:{last}"),
                });
                let set = runs.collect::<Vec<_>>().join(",");
                let save_date = if can.save_date { " SAVEDATE" } else { "" };
                written.word(&format!("UID FETCH {set} (UID INTERNALDATE{save_date} BODY.PEEK[])"));
            }
            Self::Logout => written.word("LOGOUT"),
        }
        written.finish()
    }
}

/// `TAG LOGIN user password`
pub(super) fn login(tag: &str, user: &str, password: &str, can: Abilities) -> Written {
    let mut written = Writer { pieces: vec![tag.as_bytes().to_vec()], can };
    written.word("LOGIN");
    written.string(user.as_bytes());
    written.string(password.as_bytes());
    written.finish()
}

struct Writer {
    pieces: Written,
    can: Abilities,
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
        let utf8 = self.can.utf8;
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
        } else if self.can.literal_plus {
            self.put(format!("{{{}+}}\r\n", text.len()).as_bytes());
            self.put(text);
        } else {
            self.put(format!("{{{}}}\r\n", text.len()).as_bytes());
            self.pieces.push(text.to_vec());
        }
    }

    fn finish(mut self) -> Written {
        self.put(b"\r\n");
        self.pieces
    }
}
