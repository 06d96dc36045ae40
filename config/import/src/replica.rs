//! Translates the replicator's `mail_replica` into a draft of a peer site.

use crate::Importer;
use crate::output::Put as _;

const SETTING: &str = "mail_replica";

impl Importer {
    /// Returns the keys that the operator has to complete, as comments.
    pub(crate) fn replica(&mut self) -> String {
        let Some(replica) = self.conf.take(SETTING) else { return String::new() };
        let site = self.out.text_at("cluster.site").map(str::to_owned);
        let slot = self.out.at("replication.slot").and_then(|slot| slot.as_integer());

        if site.is_none() || slot.is_none() {
            self.unsupported(
                SETTING,
                "the two servers need different names and slots before their first start, or they can never \
                 replicate; import again with `--site a --slot 0` on one, and `--site b --slot 1` on the other",
            );
        }
        self.note(
            SETTING,
            "nothing is replicated until the comments at the end are completed; see \"A replicator pair\" in \
             docs/migrate/several-servers.md",
        );

        let other_site = if site.as_deref() == Some("b") { "a" } else { "b" };
        let other_slot = u8::from(slot.is_none_or(|slot| slot == 0));
        let peer = format!("{}:7001", host_of(&replica).unwrap_or("HOST"));
        format!(
            "\n# To replicate, add peer = \"ADDRESS:7001\" to [listen], and complete these:\n\
             # [cluster.tls]\n\
             # ca = \"pki/ca.pem\"\n\
             # certificate = \"pki/node.pem\"\n\
             # key = \"pki/node.key\"\n\
             #\n\
             # [[replication.site]]\n\
             # name = {other_site:?}\n\
             # slot = {other_slot}\n\
             # peers = [{peer:?}]\n"
        )
    }
}

/// The host in `tcp:HOST[:PORT]` or `remote:[USER@]HOST`. An IPv6 address keeps its brackets.
fn host_of(replica: &str) -> Option<&str> {
    let host = replica.split_once(':')?.1.rsplit('@').next()?;
    if host.starts_with('[') { host.split_inclusive(']').next() } else { host.split(':').next() }
}
