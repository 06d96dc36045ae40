//! The compiled form of a script, which `check` produces and `run` evaluates.

use crate::headers::{AddressTest, EnvelopeTest, ExistsTest, HeaderTest};
use crate::text::Text;
use crate::{
    SieveError, body, date, duplicate, editheader, environment, extracttext, flags, include, mailbox,
    metadata, notify, old_notify, programs, redirect, spamtest, vacation, variables,
};

/// A sequence of statements, each with its line number.
pub(crate) type Block = Vec<(u32, Statement)>;

#[derive(Debug)]
pub(crate) enum Statement {
    /// Runs the first branch whose test is true. A final `else` has no test.
    If(Vec<(Option<Test>, Block)>),
    Stop,
    Return,
    Keep(Option<flags::List>),
    Discard,
    FileInto(mailbox::FileInto),
    Redirect(redirect::Redirect),
    Reject(Text),
    AddHeader(editheader::AddHeader),
    DeleteHeader(Box<editheader::DeleteHeader>),
    Flags(flags::FlagCommand),
    Set(variables::Set),
    Vacation(Box<vacation::Vacation>),
    Notify(Box<notify::Notify>),
    Include(include::Include),
    OldNotify(Box<old_notify::OldNotify>),
    Denotify(Box<old_notify::Denotify>),
    Program(programs::ProgramCommand),
    ForEveryPart(Block),
    /// Exits the innermost loop and this many enclosing loops.
    Break(usize),
    ExtractText(extracttext::ExtractText),
    /// `global`: these variables are shared with other scripts.
    Global(Vec<String>),
    /// The `error` command (RFC 5463).
    Fail(Text),
    /// A command that did not compile after a failed `ihave`. Executing it raises the error.
    Unknown(SieveError),
}

#[derive(Debug)]
pub(crate) enum Test {
    Is(bool),
    Not(Box<Test>),
    All(Vec<Test>),
    Any(Vec<Test>),
    Exists(ExistsTest),
    /// `size :over`, in octets.
    Over(u64),
    Under(u64),
    Header(HeaderTest),
    Address(AddressTest),
    Envelope(EnvelopeTest),
    HasFlag(flags::HasFlag),
    Text(variables::StringTest),
    Body(body::BodyTest),
    Date(date::DateTest),
    Environment(environment::EnvironmentTest),
    Duplicate(duplicate::DuplicateTest),
    MailboxExists(Vec<Text>),
    Program(programs::ProgramCommand),
    Score(spamtest::ScoreTest),
    Metadata(metadata::MetadataTest),
    ValidNotifyMethod(Vec<Text>),
    NotifyCapability(notify::Capability),
    SpecialUseExists(mailbox::SpecialUseExists),
    /// A test that did not compile. See [`Statement::Unknown`].
    Unknown(SieveError),
}
