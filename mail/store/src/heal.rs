//! Damage reports for operators. Each gives the file, the problem, the action taken and the data lost.
//!
//! Invariants:
//! - Every report has all four parts. A failed operation that will be retried is not a [`Healed`].
//! - The kind names match `docs/reference/health.md`, and operators' alerts depend on them.

use std::fmt;

/// A report of one problem, or of several of the same kind that were found together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Healed {
    pub kind: DamageKind,
    pub file: String,
    pub wrong: String,
    pub done: String,
    pub lost: Option<String>,
}

/// A problem in the files of another server. It becomes a [`Healed`] if they are adopted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegacyDamage {
    /// `FILE` or `FILE:LINE`, unless `what` stands alone.
    pub file: Option<String>,
    pub what: String,
}

impl LegacyDamage {
    pub(crate) fn in_file(file: impl fmt::Display, what: impl fmt::Display) -> Self {
        Self { file: Some(file.to_string()), what: what.to_string() }
    }

    pub(crate) fn in_line(file: &str, line: usize, what: impl fmt::Display) -> Self {
        Self::in_file(format_args!("{file}:{line}"), what)
    }
}

impl From<nfs_compat::Error> for LegacyDamage {
    fn from(error: nfs_compat::Error) -> Self {
        Self { file: None, what: error.to_string() }
    }
}

impl fmt::Display for LegacyDamage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(out, "{file}: ")?;
        }
        out.write_str(&self.what)
    }
}

/// Lets tests state a report as the operator reads it.
#[cfg(test)]
impl PartialEq<&str> for LegacyDamage {
    fn eq(&self, text: &&str) -> bool {
        self.to_string().as_str() == *text
    }
}

/// Kinds of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageKind {
    Checkpoint,
    /// Node-local data that can be rebuilt.
    Cache,
    JournalTorn,
    JournalCorrupt,
    JournalGone,
    /// The account or the whole site was rolled back past acknowledged changes.
    Backup,
    Uidlist,
    /// The indexes or message files of a legacy store.
    LegacyStore,
    /// Legacy data that Roost cannot serve unchanged.
    LeftOut,
    WrongSize,
    BrokenName,
    TwoFiles,
    /// Files disappeared from a Maildir, which is treated as deliberate removal by another program.
    FileRemoved,
    BodyGone,
    BodyDamaged,
    /// An intact message was found away from its original position.
    BodyFound,
}

impl DamageKind {
    /// The name used in logs and as the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Cache => "cache",
            Self::JournalTorn => "journal_torn",
            Self::JournalCorrupt => "journal_garbled",
            Self::JournalGone => "journal_gone",
            Self::Backup => "backup",
            Self::Uidlist => "uidlist",
            Self::LegacyStore => "former_store",
            Self::LeftOut => "left_out",
            Self::WrongSize => "wrong_size",
            Self::BrokenName => "broken_name",
            Self::TwoFiles => "two_files",
            Self::FileRemoved => "file_removed",
            Self::BodyGone => "body_gone",
            Self::BodyDamaged => "body_damaged",
            Self::BodyFound => "body_found",
        }
    }
}

impl Healed {
    /// Creates a report of damage that lost no data.
    pub fn new(
        kind: DamageKind,
        file: impl fmt::Display,
        wrong: impl Into<String>,
        done: impl Into<String>,
    ) -> Self {
        Self { kind, file: file.to_string(), wrong: wrong.into(), done: done.into(), lost: None }
    }

    /// Adds a description of the lost data.
    #[must_use]
    pub fn with_loss(self, lost: impl Into<String>) -> Self {
        Self { lost: Some(lost.into()), ..self }
    }
}

impl fmt::Display for Healed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, wrong, done, lost, .. } = self;
        write!(out, "{wrong}. File: {file}. Done: {done}. Lost: {}.", lost.as_deref().unwrap_or("nothing"))
    }
}
