//! A Sieve (RFC 5228) interpreter that turns a script and a message into a list of actions. It does no I/O.
//!
//! [`check()`] compiles a script or reports its errors. [`Script::run`] evaluates it for one message and
//! returns an [`Outcome`]. A caller that performs every action in the outcome loses no mail. Most extensions
//! have their own module.
//!
//! Invariants:
//! - No script or message causes a panic.
//! - The cost of a run is bounded by a step budget (`steps.rs`) and by the limits in each module.
//! - A failed run keeps the message and takes no other action (RFC 5228 §2.10.6).

mod address;
mod arguments;
mod body;
mod check;
mod date;
mod delivery;
mod diagnostic;
mod duplicate;
mod editheader;
mod environment;
mod extension;
mod extracttext;
mod flags;
mod foreverypart;
#[doc(hidden)]
pub mod fuzz;
mod headers;
mod include;
mod index;
mod lexer;
mod mailbox;
mod matching;
mod metadata;
mod mime;
mod notify;
mod old_notify;
mod outcome;
mod parts;
mod posix;
mod program;
mod programs;
mod redirect;
mod regexes;
mod reject;
mod relation;
mod reply;
mod run;
mod spamtest;
mod steps;
mod text;
mod tree;
mod vacation;
mod variables;
mod wildcard;

pub use delivery::{Account, Delivery, ImapEvent, Mail, RunOptions};
pub use diagnostic::{SieveError, SieveErrors};
pub use extension::EXTENSIONS;
pub use outcome::{Action, ExpiringKey, Key, Outcome, RunDiagnostic, Store};
pub use programs::{ProgramCall, ProgramInput, ProgramKind, ProgramResult};
pub use reply::GeneratedMail;
pub use spamtest::{ScoreKind, ScoreSource};

use std::sync::Arc;

/// Maximum size of a script.
pub const SCRIPT_BYTES_MAX: usize = 2 << 20;
/// A run that looks at the body of a message of this size fails, so the caller need not read more.
pub const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// Maximum nesting of blocks. RFC 5228 §2.10.5 requires 15.
pub const BLOCKS_MAX: usize = 32;
/// Maximum nesting of tests. RFC 5228 §2.10.5 requires 15.
pub const TESTS_MAX: usize = 32;

/// A compiled script. Clones share the same program.
#[derive(Clone, Debug)]
pub struct Script(Arc<Program>);

#[derive(Debug)]
struct Program {
    block: program::Block,
    reads_body: bool,
    sends_at: Option<u32>,
    forwards: bool,
    includes: bool,
    regex_bytes: usize,
}

/// Compiles a script, checking everything that does not depend on a message.
///
/// The time grows with the length of the script and with its regular expressions, which `regexes.rs` limits.
/// The worst case is a few seconds, so do not call this on a thread that other tasks are waiting for.
pub fn check(text: &[u8]) -> Result<Script, SieveErrors> {
    compile(text, &[])
}

/// Like [`check()`], for a user who may use these of the operator's extensions.
pub fn check_with(text: &[u8], granted: &[String]) -> Result<Script, SieveErrors> {
    let is_granted = |name: &&str| granted.iter().any(|one| one == name);
    compile(text, &extension::TRUSTED.into_iter().filter(is_granted).collect::<Vec<_>>())
}

/// What a script that is uploaded may do.
#[derive(Clone, Debug)]
pub struct UploadRules {
    /// The operator's extensions that it may use.
    pub granted: Arc<[String]>,
    /// Whether the server has an MTA for redirects, replies and notifications.
    pub can_send: bool,
}

impl UploadRules {
    /// Like [`check_with`], but also refuses a script that would not do what it says.
    pub fn check(&self, text: &[u8]) -> Result<(), SieveErrors> {
        match check_with(text, &self.granted)?.0.sends_at {
            Some(line) if !self.can_send => {
                let text = "this server cannot send mail, because its administrator has not set relay.to";
                Err(SieveError::new(line, text.to_owned()).into())
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Like [`check()`], for a script of the operator, which may also run programs.
pub fn check_trusted(text: &[u8]) -> Result<Script, SieveErrors> {
    compile(text, &extension::TRUSTED)
}

fn compile(text: &[u8], granted: &[&'static str]) -> Result<Script, SieveErrors> {
    if text.len() > SCRIPT_BYTES_MAX {
        let text = format!("the script is longer than {SCRIPT_BYTES_MAX} octets; shorten it");
        return Err(SieveError::new(1, text).into());
    }
    Ok(Script(Arc::new(check::program(&tree::read(text)?, granted)?)))
}

impl Script {
    /// Whether a run needs more than the header.
    pub fn reads_body(&self) -> bool {
        self.0.reads_body
    }

    /// Whether it can send a message, or a part of it, to an address of its choice.
    pub fn forwards_mail(&self) -> bool {
        self.0.forwards
    }

    pub fn includes_scripts(&self) -> bool {
        self.0.includes
    }

    /// Returns the approximate memory used by the script's compiled regular expressions, in bytes.
    pub fn regex_bytes(&self) -> usize {
        self.0.regex_bytes
    }

    /// Evaluates the script for one message.
    pub fn run(&self, mail: Mail<'_>, delivery: Delivery<'_>, account: &dyn Account) -> Outcome {
        run(std::slice::from_ref(self), mail, delivery, account)
    }

    fn block(&self) -> &program::Block {
        &self.0.block
    }
}

/// Evaluates a sequence of scripts, such as the operator's and the user's.
///
/// Each script runs only if the previous one kept the message, explicitly or implicitly. The keep takes
/// effect after the last script. `stop` ends only the current script, but a failure ends the whole sequence.
pub fn run(scripts: &[Script], mail: Mail<'_>, delivery: Delivery<'_>, account: &dyn Account) -> Outcome {
    run::Run::new(mail, delivery, account).evaluate(scripts)
}
