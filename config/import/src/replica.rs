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

        let (Some(site), Some(slot)) = (site, slot) else {
            self.unsupported(
                SETTING,
                "a server that starts with this file can never replicate; first run `roost init` on one server and \
                 `roost join` on the other, as in docs/migrate/pair.md",
            );
            return String::new();
        };
        self.note(
            SETTING,
            "nothing is replicated until the comments at the end are completed; see docs/reference/by-hand.md",
        );

        let other_site = if site == "b" { "a" } else { "b" };
        let other_slot = u8::from(slot == 0);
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
