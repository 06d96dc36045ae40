//! Translates quota limits, usage reports, warnings and the policy service's replies.

use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::homes::{database_text, passwd_text};
use crate::output::Put as _;
use crate::values::{bytes, flag, number, size, text, words};

const ROOTS_MAX: usize = 9;

/// Whether all users of a domain share the root, as in `dict:NAME:%d:URI`.
fn is_of_domain(root: &str) -> bool {
    matches!(root.split(':').collect::<Vec<_>>()[..], ["dict", _, "%d" | "%Ld" | "%{domain}", ..])
}

impl Importer {
    pub(crate) fn quota(&mut self) {
        if self.out.at("listen.quota_policy").is_some() {
            self.policy_actions();
        }
        if !self.has_plugin("quota") || !self.has_quota_root() {
            // Roost would otherwise enforce limits from the user database and from maildirsize.
            for entry in self.userdbs() {
                entry.put("override_fields.quota_storage_size", "0");
                entry.put("override_fields.quota_message_count", "0");
            }
            return self.drop_unused("quota");
        }

        if !self.loads("lmtp", "quota") && !self.loads("lda", "quota") {
            self.out.put("quota.limits_deliveries", false);
        }

        if let Some(root) = self.conf.take("quota") {
            self.out.put_some("quota.name", root.split(':').nth(1).filter(|name| !name.is_empty()));
            self.quota_root(&root);
        }
        if let Some(mut root) = self
            .conf
            .blocks
            .iter()
            .position(|block| block.kind == "quota")
            .map(|at| self.conf.blocks.remove(at))
        {
            self.out.put("quota.name", root.name.as_str());
            self.out.put("quota.grace", "10M");
            for warning in root.take_blocks("warning") {
                self.warning_block(warning);
            }
            for (key, value) in root.settings.drain(..) {
                self.conf.set(&format!("quota_{key}"), value);
            }

            let driver = self.conf.take("quota_driver");
            self.quota_root(driver.as_deref().unwrap_or("count"));
            self.report_block(&root, "");
        }

        self.copy(&[
            ("quota_full_tempfail", "quota.full_tempfail", flag),
            ("quota_storage_size", "quota.storage", size),
            ("quota_message_count", "quota.messages", number),
            ("quota_grace", "quota.grace_percent", |grace| {
                number(grace.strip_suffix('%')?.trim_end_matches('%'))
            }),
            ("quota_grace", "quota.grace", |grace| bytes(grace).and(text(grace))),
            ("quota_storage_grace", "quota.grace", |grace| bytes(grace).and(text(grace))),
        ]);
        self.quota_rules();
        self.further_roots();

        if self.has_plugin("quota_clone") {
            let dict = self.dict_of_plugin("quota_clone");
            self.out.put_some("quota.report_to", dict);
        }
        for (key, line) in self.take_numbered("quota_warning") {
            self.warning(&key, &words(&line));
        }
    }

    /// Without a root, Dovecot enforces no rule. A user's own fields can have the root.
    fn has_quota_root(&mut self) -> bool {
        let names_root = |entry: &mut Table| {
            let text = database_text(entry) + &passwd_text(entry);
            let mut rests = ["userdb_quota", "as quota", "=quota"]
                .into_iter()
                .flat_map(|start| text.split(start).skip(1));
            rests.any(|rest| !rest.starts_with('_'))
                || entry.text_at("driver").is_some_and(|driver| ["dict", "lua"].contains(&driver))
        };
        self.conf.get("quota").is_some_and(|root| !root.is_empty())
            || self.conf.blocks.iter().any(|block| block.kind == "quota")
            || self.userdbs().any(names_root)
    }

    fn policy_actions(&mut self) {
        for (name, default) in [
            ("success", Some("OK")),
            ("nouser", Some("REJECT Unknown user")),
            ("overquota", Some("554 5.2.2 %{error}")),
            ("toolarge", None),
        ] {
            let action = self.conf.take(&format!("quota_status_{name}"));
            self.out.put_some(
                &format!("quota.policy_{name}"),
                action.as_deref().or(default).map(|action| action.replace("%{error}", "Mailbox is full")),
            );
        }
    }

    /// `BACKEND:NAME`, or `dict:NAME:USER:OPTIONS:URI`.
    fn quota_root(&mut self, root: &str) {
        if root.contains("noenforcing") {
            self.unsupported("quota: noenforcing", "Roost enforces every limit");
        }
        match root.split(':').collect::<Vec<_>>()[..] {
            ["maildir", ..] => self.out.put("quota.maildirsize", true),
            ["count" | "dirsize", ..] => {}
            ["dict", _, "" | "%u", ref rest @ ..] => {
                let is_option =
                    |word: &&str| ["noenforcing", "hidden", "ignoreunlimited", "no-unset"].contains(word);
                let dict = self.dict_of_uri(
                    "quota",
                    &rest.iter().copied().skip_while(is_option).collect::<Vec<_>>().join(":"),
                );
                self.out.put_some("quota.report_to", dict);
            }
            // With the same rule, the account's limit never applies before the group's.
            _ if is_of_domain(root) => self.domain_root("quota"),
            _ => self.unsupported(
                "quota",
                "Roost counts the messages of a user or a domain; it has no filesystem quota",
            ),
        }
    }

    /// Of the further roots, the first one for the domain becomes the users' group.
    fn further_roots(&mut self) {
        let is_usable = |root: &str| is_of_domain(root) && !root.contains("noenforcing");
        let mut names = (2..=ROOTS_MAX).map(|number| format!("quota{number}"));
        let Some(name) = names.find(|name| self.conf.get(name).is_some_and(is_usable)) else { return };
        if self.out.at("quota.group_rule_field").is_some() {
            return;
        }

        self.conf.take(&name);
        self.domain_root(&name);
        if let Some(rule) = self.conf.take(&format!("{name}_rule")) {
            for entry in self.userdbs() {
                entry.put("default_fields.quota_group_rule", rule.as_str());
            }
        }
    }

    fn domain_root(&mut self, name: &str) {
        self.out.put("quota.group_rule_field", format!("{name}_rule"));
        for entry in self.userdbs() {
            entry.put("default_fields.quota_group", "%d");
        }

        let text = "each domain is now a quota group. Roost keeps its sum itself and no longer writes the dictionary, so \
            read it with `roost quota get -A --by domain`. A user counts once her store is adopted";
        self.note(name, text);
    }

    fn quota_rules(&mut self) {
        // The first rule usually comes from the user database. This one changes nothing, and holds its place.
        let first = self.conf.take("quota_rule");
        self.conf.set("quota_rule", first.as_deref().unwrap_or("INBOX:storage=+0"));
        let mut rules = self.take_numbered("quota_rule");
        for mailbox in self.conf.blocks.iter_mut().filter(|block| block.kind == "mailbox") {
            let extra = mailbox.take("quota_storage_extra").map(|size| format!("bytes=+{size}"));
            let is_ignored = mailbox.take_flag("quota_ignore") == Some(true);
            let limit = if is_ignored { Some("ignore".to_owned()) } else { extra };
            rules.extend(
                limit.map(|limit| (format!("mailbox {}", mailbox.name), format!("{}:{limit}", mailbox.name))),
            );
        }
        if first.is_none() && rules.len() <= 1 {
            return;
        }

        for (key, rule) in &rules {
            match rule
                .split_once(':')
                .filter(|(mailbox, _)| mailbox.len() == 1 || !mailbox.contains(['*', '?']))
            {
                Some((mailbox, limits)) => {
                    let rule = format!("{}:{limits}", self.mailbox_name(mailbox));
                    self.out.push("quota.rules", rule);
                }
                None => self
                    .unsupported(key, "the rule is not applied, because it does not name one mailbox or all"),
            }
        }
    }

    fn warning_block(&mut self, mut block: Block) {
        let sign = if block
            .take_any(&["threshold", "quota_warning_threshold"])
            .is_some_and(|side| side == "under")
        {
            "-"
        } else {
            ""
        };
        let is_count = block
            .take_any(&["resource", "quota_warning_resource"])
            .is_some_and(|resource| resource == "message");
        let percent =
            block.take(if is_count { "quota_message_percentage" } else { "quota_storage_percentage" });
        let threshold = format!(
            "{sign}{}={}%",
            if is_count { "messages" } else { "storage" },
            percent.as_deref().unwrap_or("100")
        );

        for execute in block.blocks.iter_mut().filter(|inner| inner.kind == "execute") {
            let arguments = execute.take("args").unwrap_or_default();
            self.warning(
                &format!("quota warning {}", block.name),
                &words(&format!("{threshold} {} {arguments}", execute.name)),
            );
        }
        self.report_block(&block, "quota: ");
    }

    /// The words are `[-]RESOURCE=PERCENT%%`, the socket of a script service, and the script's arguments.
    fn warning(&mut self, key: &str, line: &[String]) {
        let parsed = line.split_first_chunk().and_then(|([threshold, socket], arguments)| {
            let (resource, percent) = threshold.split_once('=')?;
            let mut entry = Table::new();
            entry.put("percent", number(percent.strip_suffix('%')?.trim_end_matches('%'))?);
            entry.put_some("below", resource.starts_with('-').then_some(true));
            entry.put_some("resource", resource.ends_with("messages").then_some("messages"));
            entry.put("command", [self.script_service(socket)?, arguments.to_vec()].concat());
            Some(entry)
        });
        match parsed {
            Some(entry) => self.out.push("quota.warning", entry),
            None => self.unsupported(key, "the warning is not sent; it needs a percentage and a service with `executable = script PATH`"),
        }
    }

    fn script_service(&mut self, socket: &str) -> Option<Vec<String>> {
        let has_socket = |service: &&Block| {
            service.kind == "service" && service.blocks.iter().any(|listener| listener.name == socket)
        };
        let command =
            words(self.conf.blocks.iter().find(has_socket)?.get("executable")?.strip_prefix("script ")?);
        self.note(command.first()?, "it now runs as the mail user. If it calls dovecot-lda or doveadm, replace those with links to roost");
        Some(command)
    }
}
