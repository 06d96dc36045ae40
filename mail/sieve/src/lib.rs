//! Sieve (RFC 5228): a script and a message to actions. Stores nothing, sends nothing.
//!
//! [`check()`] reads a script once and says what is wrong with it. [`Script::run`] follows it over a message and returns an
//! [`Outcome`]: who does all that it says loses no mail. An extension is a file.
//!
//! Invariants
//! - No octets make this panic, neither as script nor as message.
//! - What a run costs is bounded: by counted steps (`steps.rs`) and by the limits that each file names.
//! - A run that fails keeps the message, and does nothing else (RFC 5228 §2.10.6).

mod address;
mod arguments;
mod body;
mod check;
mod date;
mod delivery;
mod duplicate;
mod editheader;
mod environment;
#[doc(hidden)]
pub mod exercise;
mod extension;
mod extracttext;
mod flags;
mod foreverypart;
mod headers;
mod html;
mod include;
mod index;
mod lexer;
mod mailbox;
mod matching;
mod mime;
mod mistake;
mod notify;
mod outcome;
mod parts;
mod posix;
mod program;
mod redirect;
mod regexes;
mod reject;
mod relation;
mod reply;
mod run;
mod steps;
mod text;
mod tree;
mod vacation;
mod variables;
mod wildcard;

pub use delivery::{Account, Delivery, Mail};
pub use extension::EXTENSIONS;
pub use mistake::{Mistake, Mistakes};
pub use outcome::{Action, Key, Outcome, Remembered, Store, Trouble};
pub use reply::Letter;

use std::sync::Arc;

/// Octets of one script. Pigeonhole's `sieve_max_script_size` has the same.
pub const SCRIPT_BYTES_MAX: usize = 1 << 20;
/// Blocks that lie in each other. RFC 5228 §2.10.5 asks for 15.
pub const BLOCKS_MAX: usize = 32;
/// Tests that lie in each other. RFC 5228 §2.10.5 asks for 15.
pub const TESTS_MAX: usize = 32;

/// A script without mistakes. Clones share it.
#[derive(Clone, Debug)]
pub struct Script(Arc<Program>);

#[derive(Debug)]
struct Program {
    block: program::Block,
    reads_body: bool,
    regex_bytes: usize,
}

/// Reads a script. Everything that can be known before a message comes is looked at.
///
/// The time it takes grows with the length of the script, and with what `regexes.rs` allows: a few seconds at the worst, too
/// long for a thread on which others wait.
pub fn check(text: &[u8]) -> Result<Script, Mistakes> {
    if text.len() > SCRIPT_BYTES_MAX {
        let text = format!("the script is longer than {SCRIPT_BYTES_MAX} octets; leave something out");
        return Err(Mistake::new(1, text).into());
    }
    Ok(Script(Arc::new(check::program(&tree::read(text)?)?)))
}

impl Script {
    /// Whether a run needs more than the header.
    pub fn reads_body(&self) -> bool {
        self.0.reads_body
    }

    /// Octets of memory that its compiled regular expressions take, roughly.
    pub fn regex_bytes(&self) -> usize {
        self.0.regex_bytes
    }

    /// Follows the script over one message.
    pub fn run(&self, mail: Mail<'_>, delivery: Delivery<'_>, account: &dyn Account) -> Outcome {
        run(std::slice::from_ref(self), mail, delivery, account)
    }

    fn block(&self) -> &program::Block {
        &self.0.block
    }
}

/// Follows several scripts, such as the operator's and the user's: each as long as the one before it leaves the message to be
/// kept, be it by saying `keep` or nothing. `stop` ends only the script that says it. INBOX gets the message when the last of them
/// is over. A failure ends them all.
pub fn run(scripts: &[Script], mail: Mail<'_>, delivery: Delivery<'_>, account: &dyn Account) -> Outcome {
    run::Run::new(mail, delivery, account).whole(scripts)
}
