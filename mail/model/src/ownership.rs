//! Which node of a site owns an account. Request routing and replication both act on this answer.

/// The owner of an account, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerNode {
    Local,
    Node(u8),
    /// The owner has died or there never was one, and no node has been granted the bucket yet.
    Unowned,
}
