//! Translates full-text search, virtual mailboxes, push notifications and the client workarounds.

use std::path::Path;

use dovecot_conf::Block;
use toml::Table;

use crate::output::{Put as _, table};
use crate::values::pairs;
use crate::{Importer, read_file};

const WORKAROUNDS: [(&str, &[&str]); 2] = [
    ("imap", &["delay-newmail", "tb-extra-mailbox-sep", "tb-lsub-flags"]),
    ("pop3", &["outlook-no-nuls", "oe-ns-eoh"]),
];
/// Bounds the search for `dovecot-virtual` files, which follows symbolic links.
const LEVELS_MAX: usize = 8;

impl Importer {
    pub(crate) fn search_and_push(&mut self) {
        for (protocol, known) in WORKAROUNDS {
            let setting = format!("{protocol}_client_workarounds");
            for name in self.conf.take_list(&setting).iter().map(|name| name.to_ascii_lowercase()) {
                if known.contains(&name.as_str()) {
                    self.out.push(&format!("quirks.{protocol}_workarounds"), name);
                } else {
                    self.note(&setting, format!("{name} is obsolete, and has no effect"));
                }
            }
        }

        if self.has_plugin("fts") {
            let arguments = self.conf.take("fts_elastic");
            let arguments = if self.conf.get("fts") == Some("elastic") { arguments } else { None };
            // The path names Dovecot's index. Roost creates its own.
            let cluster = arguments
                .as_deref()
                .and_then(url_in)
                .map(|url| url.split('/').take(3).collect::<Vec<_>>().join("/"));
            self.out.put("search.engine", if cluster.is_some() { "opensearch" } else { "embedded" });
            self.out.put_some("search.url", cluster);

            let filters =
                ["fts_filters", "language_filters"].map(|key| self.conf.get(key).unwrap_or_default());
            if filters.iter().any(|filters| filters.contains("normalizer-icu")) {
                self.out.put("search.ignore_accents", true);
            }
        }

        if self.has_plugin("push_notification") {
            self.push_drivers();
        }
    }

    fn push_drivers(&mut self) {
        let mut urls: Vec<_> = self
            .take_numbered("push_notification_driver")
            .iter()
            .map(|(_, driver)| driver.strip_prefix("ox:").and_then(url_in))
            .collect();
        let shared = self.conf.take("push_notification_ox_url");
        for mut block in self.conf.take_blocks("push_notification") {
            let is_ox = block.get("driver").unwrap_or(&block.name) == "ox";
            let url = block.take_any(&["ox_url", "url"]).or(shared.clone());
            urls.push(if is_ox { url } else { None });
        }

        for url in urls {
            let Some(url) = url else {
                self.unsupported("push_notification_driver", "only the ox driver is translated, so this one sends no push notifications; see docs/features/webhooks.md");
                continue;
            };
            self.out.push("events.webhook", table([("url", url)]));
            self.note("push_notification_driver", "the receiver must accept Roost's JSON as a POST, and gets the new mail of all users and mailboxes; see docs/features/webhooks.md");
        }
    }

    pub(crate) fn virtual_namespace(&mut self, mut block: Block, location: &str, label: &str) {
        let root = location.split(':').next().unwrap_or_default();
        if !root.starts_with('/') || root.contains('%') {
            return self.unsupported(label, "each user's own virtual mailboxes are not shown; define them for all users in [[mail.virtual]]");
        }

        let mut found = Vec::new();
        find_definitions(Path::new(root), &[], &mut found);
        if found.is_empty() {
            self.unsupported(label, format!("its virtual mailboxes are not shown, because no dovecot-virtual file can be read in {root}"));
        }
        found.sort();

        let prefix = self.mailbox_name(block.get("prefix").unwrap_or_default());
        let mailboxes = block.take_blocks("mailbox");
        for (inner, text) in found {
            let name = format!("{prefix}{inner}");
            let Some(mut entry) = self.definition(&name, &text) else { continue };

            let own = mailboxes.iter().find(|mailbox| self.mailbox_name(&mailbox.name) == inner);
            let outer =
                self.conf.blocks.iter().position(|mailbox| {
                    mailbox.kind == "mailbox" && self.mailbox_name(&mailbox.name) == name
                });
            let purpose = outer
                .and_then(|at| self.conf.blocks[at].take("special_use"))
                .or_else(|| Some(own?.get("special_use")?.to_owned()));
            entry.put_some(
                "special_use",
                purpose
                    .map(|purpose| purpose.trim_start_matches('\\').to_ascii_lowercase())
                    .filter(|purpose| ["all", "flagged"].contains(&purpose.as_str())),
            );

            self.out.push("mail.virtual", entry);
            self.note(
                label,
                "virtual mailboxes get new UIDs, are always listed, and may have to be subscribed to again",
            );
        }
    }

    /// Reads a `dovecot-virtual` file: lines of mailbox patterns, each group followed by its indented search.
    fn definition(&mut self, name: &str, text: &str) -> Option<Table> {
        let setting = format!("virtual mailbox {name}");
        let mut mailboxes = Vec::new();
        let mut searches = vec![String::new()];
        for line in text
            .split(['\r', '\n'])
            .filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'))
        {
            let search = searches.last_mut()?;
            if line.starts_with([' ', '\t']) {
                *search = format!("{search} {}", line.trim()).trim().to_owned();
                continue;
            }

            if !search.is_empty() {
                searches.push(String::new());
            }
            if line.starts_with('!') {
                self.unsupported(&setting, "clients cannot save messages to it");
            }
            let (sign, pattern) = line.strip_prefix('-').map_or(("", line), |pattern| ("-", pattern));
            mailboxes.push(format!(
                "{sign}{}",
                self.mailbox_name(pattern.trim_start_matches(['+', '!']).trim_end())
            ));
        }

        searches.dedup_by(|one, other| one.eq_ignore_ascii_case(other));
        let mailbox = config::VirtualMailbox { search: searches.pop()?, ..Default::default() };
        let is_plain = searches.is_empty()
            && !mailboxes.iter().any(|pattern| pattern.trim_start_matches('-').starts_with('/'));
        if let Some(why) = mailbox
            .key()
            .err()
            .or((!is_plain).then(|| "it has several searches, or chooses mailboxes by metadata".to_owned()))
        {
            self.unsupported(&setting, format!("it is not shown: {why}"));
            return None;
        }

        let mut entry = table([("name", name), ("search", &mailbox.search)]);
        entry.put("mailboxes", mailboxes);
        Some(entry)
    }
}

fn url_in(arguments: &str) -> Option<String> {
    pairs(arguments).into_iter().find(|(key, _)| key == "url").map(|(_, url)| url)
}

/// Collects the name and the definition of each mailbox, in the `fs` or the `maildir++` layout.
fn find_definitions(directory: &Path, levels: &[String], found: &mut Vec<(String, String)>) {
    if let Ok(bytes) = read_file(&directory.join("dovecot-virtual"))
        && !levels.is_empty()
    {
        found.push((levels.join("/"), encoding_rs::UTF_8.decode(&bytes).0.into_owned()));
    }
    if levels.len() >= LEVELS_MAX {
        return;
    }

    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let name = model::utf7::decode_utf7(name.as_bytes()).unwrap_or(name);
        let name = name.strip_prefix('.').map_or(name.clone(), |dotted| dotted.replace('.', "/"));
        find_definitions(&entry.path(), &[levels, &[name]].concat(), found);
    }
}
