//! What a script says about a message, with the account as it is shown at that moment.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use account::Snapshot;
use codec::imap::Names;
use message::{header, wire};
use model::name::SEPARATOR;
use model::{MailboxName, SpecialUse};
use session::Envelope;
use sieve::{Account, Action, Delivery, Mail, Mistakes, Outcome, Script};
use store::spool::Spooled;

use super::memory::{Claims, Steps};
use super::operators::{Operators, Ran};

/// Octets read at a time.
const PIECE_BYTES: usize = 32 << 10;
/// Octets of a header that scripts see.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// Octets of a message that scripts see which look at the body.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Text of all scripts that are kept compiled.
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// Memory for their compiled regular expressions.
const REGEX_BYTES_MAX: usize = 256 << 20;
/// The field that a message gets when it is sent on: with the user for whom it was.
pub(super) const SENT_ON_FIELD: &str = "X-Sieve-Redirected-From";

/// Scripts by their text: those of most messages are known.
#[derive(Default)]
pub(super) struct Compiled(Mutex<Known>);

#[derive(Default)]
struct Known {
    scripts: HashMap<Arc<[u8]>, Result<Script, Arc<Mistakes>>>,
    bytes: usize,
    regex_bytes: usize,
}

impl Compiled {
    fn get(&self, text: &Arc<[u8]>) -> Result<Script, Arc<Mistakes>> {
        if let Some(known) = self.0.lock().unwrap_or_else(PoisonError::into_inner).scripts.get(text) {
            return known.clone();
        }
        let script = sieve::check(text).map_err(Arc::new);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let regex_bytes = script.as_ref().map_or(0, Script::regex_bytes);
        if known.bytes + text.len() > COMPILED_BYTES_MAX || known.regex_bytes + regex_bytes > REGEX_BYTES_MAX
        {
            *known = Known::default();
        }
        if known.scripts.insert(Arc::clone(text), script.clone()).is_none() {
            known.bytes += text.len();
            known.regex_bytes += regex_bytes;
        }
        script
    }
}

/// All that the judgement needs.
pub(super) struct Case {
    pub user: String,
    pub body: Arc<Spooled>,
    pub snapshot: Arc<Snapshot>,
    pub envelope: Envelope,
    pub steps: Steps,
    pub compiled: Arc<Compiled>,
    pub operators: Arc<Operators>,
    pub delimiter: Arc<str>,
    /// How users write the names of mailboxes.
    pub names: Names,
    pub host: Arc<str>,
    /// Header fields that scripts leave alone.
    pub protected: Arc<[String]>,
    pub now_s: i64,
    pub zone_minutes: i32,
}

/// What did not go as a script says.
pub(super) struct Trouble {
    /// The script's file, if it is the operator's.
    pub path: Option<PathBuf>,
    pub text: String,
}

pub(super) struct Judged {
    pub actions: Vec<Action>,
    /// What `duplicate` has remembered.
    pub claims: Claims,
    pub troubles: Vec<Trouble>,
    /// This user's script sent the message on before.
    pub was_sent_on: bool,
}

impl Judged {
    /// Whether it matters what came at the same time.
    pub(super) fn depends_on_memory(&self) -> bool {
        let answers =
            |action: &Action| matches!(action, Action::Write(letter) if letter.remembered.is_some());
        !self.claims.is_empty() || self.actions.iter().any(answers)
    }
}

impl Case {
    /// Touches the volume.
    pub(super) fn judge(&self) -> nfs_compat::Result<Judged> {
        let scripts = &self.snapshot.scripts;
        let active = scripts.active().map(|active| self.compiled.get(&active.text));
        // The operator's scripts run whatever is wrong with the user's: that leaves the message to be kept.
        let (own, wrong) = match (active, &scripts.activated) {
            (Some(Ok(script)), _) => (Some(script), None),
            (Some(Err(mistakes)), _) => {
                let first = mistakes.iter().next().map(ToString::to_string).unwrap_or_default();
                (None, Some(format!("it has mistakes, so messages stay in INBOX; {first}")))
            }
            (None, Some(_)) => {
                let why = "it is active, and is not there, so messages stay in INBOX; activate another one, or none";
                (None, Some(why.to_owned()))
            }
            (None, None) => (None, None),
        };
        let named = |ran: Ran| (ran.script, Some(ran.path));
        let scripts = self.operators.before().into_iter().map(named).chain(own.map(|own| (own, None)));
        let (scripts, paths): (Vec<Script>, Vec<Option<PathBuf>>) =
            scripts.chain(self.operators.after().into_iter().map(named)).unzip();
        let reads_body = scripts.iter().any(Script::reads_body);
        let octets = read(&self.body, reads_body)?;
        let octets = if wire::is_wire(&octets) { octets } else { wire::convert(&octets) };
        let mail = Mail { octets: &octets, size: self.body.wire_size };
        let delivery = Delivery {
            sender: &self.envelope.sender,
            recipient: &self.envelope.recipient,
            delimiter: &self.delimiter,
            now: self.now_s,
            zone_minutes: self.zone_minutes,
            host: &self.host,
            protected: &self.protected,
        };
        let mut fields = header::fields(&octets).filter(|field| field.is(SENT_ON_FIELD.as_bytes()));
        let was_sent_on = fields.any(|field| field.unfolded(1024) == self.user.as_bytes());
        let Outcome { actions, remember, troubles } = sieve::run(&scripts, mail, delivery, self);
        let troubles = troubles.iter().map(|trouble| Trouble {
            path: paths.get(trouble.script).cloned().flatten(),
            text: trouble.to_string(),
        });
        let wrong = wrong.map(|text| Trouble { path: None, text });
        let troubles = wrong.into_iter().chain(troubles).collect();
        let mut claims = Claims::default();
        remember.into_iter().for_each(|new| claims.add(new, !self.remembers(new.key)));
        Ok(Judged { actions, claims, troubles, was_sent_on })
    }
}

/// The header of a message, or with the body as much as scripts see.
pub(super) fn read(message: &Spooled, with_body: bool) -> nfs_compat::Result<Vec<u8>> {
    let bytes_max = if with_body { MESSAGE_BYTES_MAX } else { HEADER_BYTES_MAX };
    let mut octets = Vec::new();
    while octets.len() < bytes_max {
        let piece = message.read(octets.len() as u64, PIECE_BYTES)?;
        let is_last = piece.len() < PIECE_BYTES;
        octets.extend_from_slice(&piece);
        if is_last || (!with_body && header::header_len(&octets) < octets.len()) {
            break;
        }
    }
    Ok(octets)
}

impl Account for Case {
    fn levels(&self, typed: &str) -> String {
        // Scripts of all times have either separator.
        let separator = if typed.contains(SEPARATOR) { SEPARATOR } else { self.names.separator };
        Names { separator, ..self.names }.written(typed)
    }

    fn has_mailbox(&self, name: &MailboxName) -> bool {
        self.snapshot.by_name(name).is_some_and(|entry| entry.view.is_some())
    }

    fn mailbox_for(&self, purpose: SpecialUse) -> Option<MailboxName> {
        let mut mailboxes = self.snapshot.mailboxes.iter();
        let is_for = |entry: &account::snapshot::MailboxEntry| {
            entry.view.is_some() && entry.special_use == Some(purpose)
        };
        mailboxes.find(|(_, entry)| is_for(entry)).map(|(name, _)| name.clone())
    }

    fn script(&self, name: &str) -> Result<Option<Script>, String> {
        let script = self.snapshot.scripts.get(name).map(|script| self.compiled.get(&script.text));
        let first = |mistakes: Arc<Mistakes>| mistakes.iter().next().map(ToString::to_string);
        script.transpose().map_err(|mistakes| first(mistakes).unwrap_or_default())
    }

    fn global_script(&self, name: &str) -> Result<Option<Script>, String> {
        self.operators.included(name)
    }

    fn remembers(&self, key: sieve::Key) -> bool {
        let holds = |key| self.snapshot.scripts.remembered.holds(key, self.now_s);
        holds(key.0) && !holds(self.steps.begun(key.0))
    }
}
