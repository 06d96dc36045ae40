//! What a key is besides its value: whose it is, which roles use it, and when a change applies.
//!
//! `section!` declares these beside the key, as in `#[key(scope = Scope::Node, edge = Used)]`. A key inherits from its
//! section what it does not state, and a section from the one around it. The outermost is [`Properties::CAUTIOUS`].
//!
//! Invariant: no other code lists the keys that have a property. It asks [`Key::named`] or [`Key::outermost`].

use std::sync::LazyLock;

use crate::section::Item as _;
use crate::sections::Config;
use crate::value::{NodeRole, ValueKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Properties {
    pub scope: Scope,
    pub copied: Copied,
    pub edge: OnRole,
    pub arbiter: OnRole,
    pub reload: Reload,
}

impl Properties {
    /// With these, a forgotten property shows: nodes report a difference, an edge refuses the key, and a reload asks for
    /// a restart.
    const CAUTIOUS: Self = Self {
        scope: Scope::Site,
        copied: Copied::Always,
        edge: OnRole::Refused,
        arbiter: OnRole::Refused,
        reload: Reload::Restart,
    };

    /// Whether the sites share the key: `roost config apply` gives it to all, and the verdict compares it.
    pub fn is_shared(self) -> bool {
        self.copied == Copied::Always && self.scope == Scope::Site
    }

    pub fn on_role(self, role: NodeRole) -> OnRole {
        match role {
            NodeRole::Full => OnRole::Used,
            NodeRole::Edge => self.edge,
            NodeRole::Arbiter => self.arbiter,
        }
    }
}

/// Where a key is written, and who must agree on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A node's identity, addresses and paths, and whatever decides its privileges. Only its own file has these.
    Node,
    /// Only a node's own file has it, and the nodes of a site must agree on it all the same.
    NodeButEqual,
    /// A key of the site that depends on the machine, so that a node may have another value.
    SiteOrNode,
    Site,
}

impl Scope {
    /// Whether the site's settings cannot have the key.
    pub fn is_own(self) -> bool {
        matches!(self, Self::Node | Self::NodeButEqual)
    }

    /// Whether all nodes of a site need the same value.
    pub fn must_agree(self) -> bool {
        matches!(self, Self::NodeButEqual | Self::Site)
    }
}

/// Which new full nodes begin with this node's value: one that joins its site, the first one of another site, and one
/// that is restored from its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    Always,
    /// As with `Always`, but a peer site cannot change it afterwards. It names a site's own places, servers or programs.
    AtFirst,
    /// Two sites must not write to the same backups, bucket or search index, and do not share their access tokens.
    WithinSite,
    ToJoiningNode,
    ToRestoredNode,
    /// It describes one machine, or comes from the roster.
    Never,
}

impl Copied {
    pub fn reaches_joining_node(self) -> bool {
        matches!(self, Self::Always | Self::AtFirst | Self::WithinSite | Self::ToJoiningNode)
    }

    pub fn reaches_new_site(self) -> bool {
        matches!(self, Self::Always | Self::AtFirst)
    }

    pub fn reaches_restored_node(self) -> bool {
        matches!(self, Self::Always | Self::AtFirst | Self::WithinSite | Self::ToRestoredNode)
    }
}

/// What an edge or an arbiter does with a key in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRole {
    Used,
    Refused,
}

/// When a full node applies a changed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    Restart,
    Live,
    /// Live if the node may use all Sieve scripts and programs of the new configuration.
    WithScripts,
    /// Live if the new configuration has `cluster.tls.ca`.
    WithCertificates,
}

/// A declared value, table or array of tables.
#[derive(Debug)]
pub struct Key {
    /// The dotted name, without indexes.
    pub name: String,
    pub properties: Properties,
    pub(crate) shape: Shape,
}

#[derive(Debug)]
pub(crate) enum Shape {
    Value(ValueKind),
    Table(Vec<Key>),
    /// An array of tables, with the keys of an entry.
    Tables(Vec<Key>),
}

impl Key {
    /// The table of a whole file.
    pub(crate) fn root() -> &'static Self {
        static ROOT: LazyLock<Key> = LazyLock::new(|| Config::declare(String::new(), Properties::CAUTIOUS));
        &ROOT
    }

    /// The key with a name such as `auth.passdb[0].url`. A name that is not declared gives the innermost key around it.
    pub fn named(name: &str) -> &'static Self {
        let mut key = Self::root();
        for part in name.split('.') {
            let part = part.split('[').next().unwrap_or(part);
            match key.inner().iter().find(|inner| inner.name.rsplit('.').next() == Some(part)) {
                Some(inner) => key = inner,
                None => break,
            }
        }
        key
    }

    /// The names of the keys that `is_wanted` selects. An array of tables counts as one key, and so does a table that is
    /// selected with all its keys.
    pub fn outermost(is_wanted: impl Fn(Properties) -> bool) -> Vec<&'static str> {
        let mut names = Vec::new();
        for section in Self::root().inner() {
            section.add_outermost(&is_wanted, &mut names);
        }
        names
    }

    fn add_outermost(&'static self, is_wanted: &dyn Fn(Properties) -> bool, names: &mut Vec<&'static str>) {
        if is_wanted(self.properties) && self.leaves().iter().all(|leaf| is_wanted(leaf.properties)) {
            names.push(&self.name);
        } else if let Shape::Table(inner) = &self.shape {
            for key in inner {
                key.add_outermost(is_wanted, names);
            }
        }
    }

    /// The values and the arrays of tables in this table.
    fn leaves(&self) -> Vec<&Self> {
        match &self.shape {
            Shape::Table(inner) => inner.iter().flat_map(Self::leaves).collect(),
            Shape::Value(_) | Shape::Tables(_) => vec![self],
        }
    }

    /// In the order of their declaration.
    pub(crate) fn inner(&self) -> &[Self] {
        match &self.shape {
            Shape::Value(_) => &[],
            Shape::Table(inner) | Shape::Tables(inner) => inner,
        }
    }

    pub fn value_kind(&self) -> ValueKind {
        match self.shape {
            Shape::Value(kind) => kind,
            Shape::Table(_) | Shape::Tables(_) => ValueKind::Plain,
        }
    }
}

/// The dotted name of every key. An array of tables counts as one key.
pub fn key_names() -> Vec<String> {
    Key::root().leaves().iter().map(|key| key.name.clone()).collect()
}

impl Config {
    /// This configuration with the values of `new` for the keys that `is_applied` selects.
    pub fn reloaded(&self, new: &Self, is_applied: impl Fn(Reload) -> bool) -> Self {
        let mut reloaded = self.clone();
        reloaded.reload(new, Key::root(), &is_applied);
        reloaded
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_key_inherits_what_it_does_not_state() {
        let cache = Key::named("mail.objects.cache").properties;
        assert_eq!(
            cache,
            Properties { scope: Scope::SiteOrNode, copied: Copied::WithinSite, ..Properties::CAUTIOUS }
        );
        assert_eq!(Key::named("lmtp.headers").properties, Properties::CAUTIOUS);
    }

    #[test]
    fn a_name_that_is_not_declared_belongs_to_the_key_around_it() {
        for (name, declared) in [
            ("auth.passdb[1].url[0]", "auth.passdb.url"),
            ("auth.passdb[0].settings.path", "auth.passdb.settings"),
            ("node.of_a_later_release.id", "node"),
            ("nodes", ""),
        ] {
            assert_eq!(Key::named(name).name, declared);
        }
    }

    #[test]
    fn a_table_counts_as_one_key_only_if_all_of_it_is_selected() {
        let refused = Key::outermost(|key| key.edge == OnRole::Refused);
        assert!(["mail", "auth.gssapi", "auth.passdb"].iter().all(|name| refused.contains(name)));
        assert!(!["mail.root", "auth", "auth.passdb.path"].iter().any(|name| refused.contains(name)));
    }

    #[test]
    fn no_peer_site_can_name_a_program() {
        fn names_program(key: &Key) -> bool {
            let is_program = ["command", "pipe_dir", "filter_dir", "execute_dir"]
                .iter()
                .any(|end| key.name.ends_with(end));
            is_program || key.name == "lua.script" || key.inner().iter().any(names_program)
        }

        let reachable = Key::root().leaves().into_iter().filter(|key| key.properties.is_shared());
        let programs: Vec<_> = reachable.filter(|key| names_program(key)).map(|key| &key.name).collect();
        assert!(programs.is_empty(), "{programs:?}");
    }

    #[test]
    fn a_reload_matches_entries_by_their_first_required_key_and_adds_none() {
        let members = |list| crate::parse(&format!("cluster.member = [{list}]"), Path::new("")).unwrap();
        let running = members("{ id = 1, peer = 'a:1' }, { id = 2, peer = 'b:1' }");
        let new = members("{ id = 2, peer = 'c:1', arbiter = true }, { id = 3, peer = 'd:1' }");

        let reloaded = running.reloaded(&new, |reload| reload == Reload::Live);
        assert_eq!(reloaded, members("{ id = 1, peer = 'a:1' }, { id = 2, peer = 'c:1' }"));
    }
}
