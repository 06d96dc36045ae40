//! Damage that was found, as an operator hears of it: which file, what was wrong, what was done, and what is lost.
//!
//! Invariants
//! - Whoever finds damage says all four. What merely could not be done, and is tried again, is no [`Healed`].
//! - The names of kinds are those of `docs/healing.md`, and operators' alerts depend on them.

use std::fmt;

/// One piece of damage, or several of a kind that were found together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Healed {
    pub kind: Harm,
    pub file: String,
    pub wrong: String,
    pub done: String,
    pub lost: Option<String>,
}

/// Kinds of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    Checkpoint,
    JournalTorn,
    JournalGarbled,
    JournalGone,
    /// The account, or the whole site, is older than what was acknowledged.
    Backup,
    Uidlist,
    /// Indexes and files of messages that another server left.
    FormerStore,
    /// Something of another server that cannot be served as it is.
    LeftOut,
    WrongSize,
    BrokenName,
    TwoFiles,
    /// Files have left a Maildir, and that is taken for another program's wish.
    FileRemoved,
    BodyGone,
    BodyDamaged,
    /// A message is whole, and not where it was written.
    BodyFound,
    /// A file of the node's own, which is only a copy.
    Cache,
}

impl Harm {
    /// In the log, and as the label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::JournalTorn => "journal_torn",
            Self::JournalGarbled => "journal_garbled",
            Self::JournalGone => "journal_gone",
            Self::Backup => "backup",
            Self::Uidlist => "uidlist",
            Self::FormerStore => "former_store",
            Self::LeftOut => "left_out",
            Self::WrongSize => "wrong_size",
            Self::BrokenName => "broken_name",
            Self::TwoFiles => "two_files",
            Self::FileRemoved => "file_removed",
            Self::BodyGone => "body_gone",
            Self::BodyDamaged => "body_damaged",
            Self::BodyFound => "body_found",
            Self::Cache => "cache",
        }
    }
}

impl Healed {
    /// Damage that has cost nothing.
    pub fn new(
        kind: Harm,
        file: impl fmt::Display,
        wrong: impl Into<String>,
        done: impl Into<String>,
    ) -> Self {
        Self { kind, file: file.to_string(), wrong: wrong.into(), done: done.into(), lost: None }
    }

    /// The same, if it has cost this.
    #[must_use]
    pub fn losing(self, lost: impl Into<String>) -> Self {
        Self { lost: Some(lost.into()), ..self }
    }
}

impl fmt::Display for Healed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, wrong, done, lost, .. } = self;
        write!(out, "{wrong}. File: {file}. Done: {done}. Lost: {}.", lost.as_deref().unwrap_or("nothing"))
    }
}
