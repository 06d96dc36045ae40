//! Evaluates Sieve scripts for one message against a snapshot of the account.

use std::path::PathBuf;
use std::sync::Arc;

use account::Snapshot;
use account::access::Sharing;
use account::snapshot::metadata::MetadataKey;
use codec::imap::MailboxNaming;
use message::{header, wire};
use model::name::SEPARATOR;
use model::{MailboxName, SpecialUse};
use session::Envelope;
use sieve::{
    Account, Action, Delivery, ImapEvent, Mail, Outcome, ProgramCall, ProgramResult, RunOptions, Script,
};
use store::spool::Spooled;

use super::global_scripts::{GlobalScript, GlobalScripts};
use super::progress::{HistoryClaims, StepKeys};
use super::script_cache::ScriptCache;
use crate::relay::outgoing::REDIRECT_FIELD;

/// Size of one read from the spool.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum header size visible to scripts.
const HEADER_BYTES_MAX: usize = 1 << 20;

/// An entry in the sequence of scripts for a message.
#[derive(Clone)]
pub(super) enum ScriptStep {
    Required(PathBuf),
    /// It may be in the home, so it is read with the user's rights.
    Optional {
        path: PathBuf,
        owner: crate::accounts::homes::owners::Owner,
    },
    /// An operator's script from a dictionary, or one that Roost has written, with a name for the log.
    Fetched(PathBuf, Arc<[u8]>),
    /// The user's script with this name.
    Own(String),
}

/// The inputs for evaluating the scripts on one message.
pub(super) struct SieveInput {
    pub user: String,
    pub scripts: Vec<ScriptStep>,
    pub event: Option<ImapEvent>,
    pub results: Vec<ProgramResult>,
    pub options: Arc<RunOptions>,
    pub body: Arc<Spooled>,
    pub snapshot: Arc<Snapshot>,
    pub envelope: Envelope,
    pub default_mailbox: MailboxName,
    pub steps: StepKeys,
    pub compiled: Arc<ScriptCache>,
    pub global: Arc<GlobalScripts>,
    pub delimiter: Arc<str>,
    /// The mailbox name syntax that users see.
    pub names: MailboxNaming,
    pub sharing: Arc<Sharing>,
    pub host: Arc<str>,
    /// Header fields that scripts may not edit.
    pub protected: Arc<[String]>,
    pub now_s: i64,
    pub zone_minutes: i32,
}

/// A script failure to log.
pub(super) struct ScriptWarning {
    /// The script's path, if it is a global script.
    pub path: Option<PathBuf>,
    pub text: String,
}

pub(super) struct SieveEvaluation {
    pub actions: Vec<Action>,
    /// History entries requested by `duplicate`.
    pub claims: HistoryClaims,
    pub warnings: Vec<ScriptWarning>,
    /// True if this user's script has already redirected the message, which indicates a loop.
    pub was_sent_on: bool,
    /// See [`Outcome`].
    pub pending: Option<ProgramCall>,
    pub filtered: Option<usize>,
}

impl SieveEvaluation {
    /// Whether the result depends on the Sieve history, which a concurrent delivery could change.
    pub(super) fn depends_on_history(&self) -> bool {
        let answers =
            |action: &Action| matches!(action, Action::Write(letter) if letter.remembered.is_some());
        !self.claims.is_empty() || self.actions.iter().any(answers)
    }
}

impl SieveInput {
    /// Loads the scripts with their paths. One that cannot be used is skipped, which keeps the message.
    fn load(&self, warnings: &mut Vec<ScriptWarning>) -> nfs_compat::Result<Vec<(Script, Option<PathBuf>)>> {
        let mut all = Vec::new();
        let named = |GlobalScript { script, path }| (script, Some(path));
        for step in &self.scripts {
            match step {
                ScriptStep::Required(path) => all.extend(self.global.required(path).into_iter().map(named)),
                ScriptStep::Optional { path, owner } => all.extend(
                    self.global.optional(path, owner.clone(), &self.compiled)?.into_iter().map(named),
                ),
                ScriptStep::Fetched(name, text) => {
                    all.push((self.compiled.get(text, true), Some(name.clone())))
                }
                ScriptStep::Own(name) => {
                    let missing = "the active script is missing, so messages stay in INBOX; activate another one, or none";
                    let script = self.script(name).map_err(|first| {
                        format!("the script has errors, so messages stay in INBOX; {first}")
                    });
                    all.push((script.and_then(|script| script.ok_or_else(|| missing.to_owned())), None));
                }
            }
        }

        let mut usable = Vec::new();
        for (script, path) in all {
            match script {
                Ok(script) => usable.push((script, path)),
                Err(text) => warnings.push(ScriptWarning { path, text }),
            }
        }
        Ok(usable)
    }

    /// Runs the scripts. Blocks on the mail volume.
    pub(super) fn evaluate(&self) -> nfs_compat::Result<SieveEvaluation> {
        let mut warnings = Vec::new();
        let (scripts, paths): (Vec<Script>, Vec<Option<PathBuf>>) =
            self.load(&mut warnings)?.into_iter().unzip();

        let reads_body = scripts.iter().any(Script::reads_body);
        let octets = read(&self.body, reads_body)?;
        let octets = if wire::is_wire(&octets) { octets } else { wire::convert(&octets) };
        let mail = Mail { octets: &octets, size: self.body.wire_size };
        let delivery = Delivery {
            sender: &self.envelope.sender,
            recipient: &self.envelope.recipient,
            original_recipient: self.envelope.original_recipient.as_deref(),
            delimiter: &self.delimiter,
            now: self.now_s,
            zone_minutes: self.zone_minutes,
            host: &self.host,
            protected: &self.protected,
            options: &self.options,
        };

        let mut fields = header::fields(&octets).filter(|field| field.is(REDIRECT_FIELD.as_bytes()));
        let was_sent_on = fields.any(|field| field.unfolded(1024) == self.user.as_bytes());

        let Outcome { actions, remember, diagnostics, pending, filtered } =
            sieve::run(&scripts, mail, delivery, self);
        let diagnostics = diagnostics.iter().map(|diagnostic| ScriptWarning {
            path: paths.get(diagnostic.script).cloned().flatten(),
            text: diagnostic.to_string(),
        });
        warnings.extend(diagnostics);

        let mut claims = HistoryClaims::default();
        for new in remember {
            claims.add(new, !self.remembers(new.key));
        }
        Ok(SieveEvaluation { actions, claims, warnings, pending, filtered, was_sent_on })
    }
}

/// Reads at least the message's header, and the body too if `with_body`, up to the limit visible to scripts.
pub(super) fn read(message: &Spooled, with_body: bool) -> nfs_compat::Result<Vec<u8>> {
    let bytes_max = if with_body { sieve::MESSAGE_BYTES_MAX } else { HEADER_BYTES_MAX };
    let mut octets = Vec::new();
    while octets.len() < bytes_max {
        let piece = message.read(octets.len() as u64, CHUNK_BYTES)?;
        let is_last = piece.len() < CHUNK_BYTES;
        octets.extend_from_slice(&piece);
        if is_last || (!with_body && header::header_len(&octets) < octets.len()) {
            break;
        }
    }
    Ok(octets)
}

/// A metadata entry of a mailbox, or of the account if `mailbox` is `None`.
pub(super) fn metadata(snapshot: &Snapshot, mailbox: Option<&MailboxName>, entry: &str) -> Option<String> {
    let of = match mailbox {
        Some(name) => Some(snapshot.by_name(name)?.view.as_ref()?.id),
        None => None,
    };
    Some(String::from_utf8_lossy(snapshot.metadata.get(of, &MetadataKey::new(entry).ok()?)?).into_owned())
}

impl Account for SieveInput {
    fn internal_name(&self, typed: &str) -> String {
        // Depending on when it was written, a script may use the internal or the configured separator.
        let separator = if typed.contains(SEPARATOR) { SEPARATOR } else { self.names.separator };
        MailboxNaming { separator, ..self.names }.resolve_script_name(typed)
    }

    fn shared_mailbox(&self, typed: &str) -> Option<MailboxName> {
        // With "." as the separator, clients see a "/" in the owner's domain.
        let spellings = [self.internal_name(typed), self.names.resolve_script_name(typed)];
        let mut names = spellings.into_iter().filter_map(|name| MailboxName::new(&name).ok());
        names.find(|name| self.sharing.account_for(&self.snapshot, name).is_some())
    }

    fn default_mailbox(&self) -> MailboxName {
        self.default_mailbox.clone()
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
        self.snapshot.scripts.get(name).map(|script| self.compiled.get(&script.text, false)).transpose()
    }

    fn global_script(&self, name: &str) -> Result<Option<Script>, String> {
        self.global.included(name)
    }

    fn user(&self) -> &str {
        &self.user
    }

    fn metadata(&self, mailbox: Option<&MailboxName>, entry: &str) -> Option<String> {
        metadata(&self.snapshot, mailbox, entry)
    }

    fn imap_event(&self) -> Option<&ImapEvent> {
        self.event.as_ref()
    }

    fn program_results(&self) -> &[ProgramResult] {
        &self.results
    }

    fn remembers(&self, key: sieve::Key) -> bool {
        let holds = |key| self.snapshot.scripts.sieve_history.contains(key, self.now_s);
        holds(key.0) && !holds(self.steps.in_progress(key.0))
    }
}
