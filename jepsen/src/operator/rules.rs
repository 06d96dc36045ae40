//! The rules that select users by patterns. Both sites have the same.
//!
//! A new person's name is always replicated. A rename can lead to `*.test`, which no pattern selects.

use crate::rng::SeedRng;

/// Each pattern has one `*`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patterns(&'static [&'static str]);

const NOBODY: Patterns = Patterns(&[]);
const REPLICATED: [Patterns; 2] = [Patterns(&["*"]), Patterns(&["*@example.org", "*.example"])];
const SEMI_REQUIRE: [Patterns; 4] =
    [NOBODY, NOBODY, Patterns(&["*.example"]), Patterns(&["ada*@example.org", "eve*@example.org"])];
const RETAINED: [Patterns; 5] =
    [NOBODY, NOBODY, NOBODY, Patterns(&["info@*.example"]), Patterns(&["bob*@example.org", "finn*"])];

impl Patterns {
    pub(super) fn select(&self, address: &str) -> bool {
        let mut ends = self.0.iter().filter_map(|pattern| pattern.split_once('*'));
        ends.any(|(start, end)| address.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) replicated: Patterns,
    pub(super) semi_require: Patterns,
    pub(super) retained: Patterns,
}

impl Rules {
    pub(super) fn pick(rng: &mut SeedRng) -> Self {
        Self {
            replicated: REPLICATED[rng.index(REPLICATED.len())],
            semi_require: SEMI_REQUIRE[rng.index(SEMI_REQUIRE.len())],
            retained: RETAINED[rng.index(RETAINED.len())],
        }
    }

    /// Continues a node's `[[replication.site]]`.
    pub(super) fn config(&self) -> String {
        let mut config = format!("users = {:?}\n", self.replicated.0);
        if let users @ [_, ..] = self.semi_require.0 {
            config += &format!("[[replication.accounts]]\nusers = {users:?}\nmode = \"semi-require\"\n");
        }
        if let users @ [_, ..] = self.retained.0 {
            config += &format!("[[retention]]\nusers = {users:?}\nkeep = \"7y\"\n");
        }
        config
    }
}
