//! The releases beside which a node runs.

/// What to say about a node or a site that lacks a part of the last release's protocol.
pub const TOO_OLD: &str = "it runs a release before 0.5.0. Upgrade it to 0.5.0 first, or stop all nodes and \
    upgrade them together";
