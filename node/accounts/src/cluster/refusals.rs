//! Decides how often a session, a delivery or a command is tried again after a node has said that it does not own the
//! account. The caller's deadline ends the attempts that do not count.

/// Maximum retries at one node. Each refusal carries that node's ownership version.
pub const NOT_OWNER_MAX: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    pub node: u8,
    pub version: u64,
}

/// The refusals that one request has met.
#[derive(Debug, Default)]
pub struct Refusals {
    last_node: Option<u8>,
    count: u32,
}

impl Refusals {
    pub fn record(&mut self, refusal: Refusal, own_version: u64) {
        // The account has moved again.
        if self.last_node.replace(refusal.node) != Some(refusal.node) {
            self.count = 0;
        }
        // A new owner may be the last to learn of its bucket.
        if refusal.version >= own_version {
            self.count += 1;
        }
    }

    pub fn allow_retry(&self) -> bool {
        self.count <= NOT_OWNER_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allow_retry(nodes: &[u8], version: u64) -> bool {
        let mut refusals = Refusals::default();
        for node in nodes {
            refusals.record(Refusal { node: *node, version }, 7);
        }
        refusals.allow_retry()
    }

    #[test]
    fn only_repeated_refusals_of_one_node_that_does_not_lag_end_the_attempts() {
        assert!(allow_retry(&[2, 2, 2], 7));
        assert!(!allow_retry(&[2, 2, 2, 2], 7));
        assert!(allow_retry(&[2, 2, 2, 3, 3], 7));
        assert!(allow_retry(&[2; 9], 6));
    }
}
