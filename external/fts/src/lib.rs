//! The full-text index. It only excludes messages from a search, and the scan confirms the rest.
//!
//! A message is a document: a key derived from its content, and the [terms](grams) of its text. An [`Engine`]
//! stores documents and finds those that have all terms of a search string.
//!
//! Invariants:
//! - A search has the same result with any engine and with none.
//! - A message that is not indexed is always a candidate.
//! - An engine reports an error rather than an incomplete result. The search then scans.
//!
//! All calls block.

mod account_index;
mod directory;
mod embedded;
pub mod grams;
mod opensearch;

use model::AccountId;

pub use account_index::{AccountIndex, Backlog, key_of};
pub use embedded::Embedded;
pub use opensearch::OpenSearch;

/// Part of the name of every index. Raise it when the terms of a message change, also through `message`.
const VERSION: u32 = 3;

pub struct Document {
    pub key: u64,
    pub terms: Vec<u64>,
}

pub trait Engine: Send + Sync {
    /// Opens an account's documents. Creates nothing.
    fn open(&self, account: AccountId) -> Result<Box<dyn Documents>, IndexError>;

    fn remove(&self, account: AccountId) -> Result<(), IndexError>;
}

/// The documents of one account. Only one thread at a time may update them.
pub trait Documents: Send + Sync {
    /// The keys of the documents that have all the terms. Fails if the account has fewer than `expected` documents.
    fn matching(&self, terms: &[u64], expected: usize) -> Result<Vec<u64>, IndexError>;

    /// Searches see the change when this returns.
    fn update(&self, removed: &[u64], added: &mut dyn Iterator<Item = Document>) -> Result<(), IndexError>;

    /// The number of terms that one update should add.
    fn batch_terms(&self) -> usize;
}

#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("the text index is damaged: {0}")]
    Damaged(#[from] tantivy::TantivyError),
    #[error("the text index was built with other extractors")]
    Outdated,
    #[error("the text index has lost documents")]
    Incomplete,
    #[error("the text index has reached search.max_size, or the disk of node.state_dir is nearly full")]
    Full,
    #[error("the search cluster failed: {0}")]
    Cluster(String),
    #[error(transparent)]
    File(#[from] nfs_compat::Error),
    #[error("indexing was interrupted")]
    Interrupted,
}
