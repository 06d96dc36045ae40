//! Translates IMAPSIEVE rules and the older antispam plugin into `[[sieve.imap]]`.

use dovecot_conf::Block;
use toml::Table;

use crate::Importer;
use crate::output::{Put as _, table};
use crate::values::text;

/// The older names of the pipe backend's settings.
const MAIL_BACKEND: [(&str, &str); 4] =
    [("sendmail", ""), ("sendmail_args", "_args"), ("spam", "_spam_arg"), ("notspam", "_notspam_arg")];

impl Importer {
    pub(crate) fn imap_events(&mut self) {
        self.antispam();
        if !self.has_plugin("imap_sieve") {
            return self.drop_unused("imapsieve");
        }

        self.copy(&[("imapsieve_url", "sieve.imap_url", text)]);
        for number in 1.. {
            let key = |name: &str| format!("imapsieve_mailbox{number}_{name}");
            let Some(mailbox) = self.conf.take(&key("name")) else { break };
            let mut entry = table([("mailbox", self.mailbox_name(&mailbox))]);
            entry.put_some("from", self.conf.take(&key("from")).map(|name| self.mailbox_name(&name)));
            entry.put("causes", causes(&self.conf.take_list(&key("causes"))));
            for place in ["before", "after"] {
                entry.put_some(
                    place,
                    self.conf
                        .take(&key(place))
                        .and_then(|location| self.script_source(&key(place), &location)),
                );
            }
            self.out.push("sieve.imap", entry);
        }

        let has_cause = |block: &mut Block| {
            block.clone().take_list("cause").iter().any(|cause| !cause.eq_ignore_ascii_case("delivery"))
        };
        let is_rule = |block: &mut Block| {
            ["mailbox", "imapsieve_from"].contains(&block.kind.as_str()) || has_cause(block)
        };
        for mut block in self.conf.blocks.extract_if(.., is_rule).collect::<Vec<_>>() {
            self.rule_block(&mut block, Table::new());
            self.report_block(&block, "");
        }
    }

    /// In Dovecot 2.4, the blocks around a script are the conditions of its rule.
    fn rule_block(&mut self, block: &mut Block, mut entry: Table) {
        match block.kind.as_str() {
            "mailbox" => entry.put("mailbox", self.mailbox_name(&block.name)),
            "imapsieve_from" => entry.put("from", self.mailbox_name(&block.name)),
            "sieve_script" => {
                entry.put("causes", causes(&block.take_list("cause")));
                entry.put_some(
                    if block.take("type").is_some_and(|place| place == "after") { "after" } else { "before" },
                    self.script_block(block),
                );
                return self.out.push("sieve.imap", entry);
            }
            _ => return,
        }

        for inner in &mut block.blocks {
            self.rule_block(inner, entry.clone());
        }
    }

    fn antispam(&mut self) {
        if !self.has_plugin("antispam") {
            return self.drop_unused("antispam");
        }

        for (old, new) in MAIL_BACKEND {
            if let Some(value) = self.conf.take(&format!("antispam_mail_{old}")) {
                self.conf.set(&format!("antispam_pipe_program{new}"), value);
            }
        }

        let appends = self.conf.take_flag("antispam_allow_append_to_spam") == Some(true);
        let mut list = |name: &str| -> Vec<String> {
            let mut take =
                |ending: &str| self.conf.take(&format!("antispam_{name}{ending}")).unwrap_or_default();
            let exact = [take(""), take("s"), take("_pattern")].join(";");
            let spellings = |name: &str| {
                let (first, rest) = name.split_at_checked(1).unwrap_or_default();
                [name.to_owned(), name.to_lowercase(), first.to_uppercase() + &rest.to_lowercase()]
            };
            let any_case: Vec<String> = take("_pattern_ignorecase").split(';').flat_map(spellings).collect();
            exact.split(';').map(str::to_owned).chain(any_case).filter(|word| !word.is_empty()).collect()
        };

        let [program, arguments, to_spam, to_ham] =
            ["", "_arg", "_spam_arg", "_notspam_arg"].map(|ending| list(&format!("pipe_program{ending}")));
        let [spam, trash] = [list("spam"), list("trash")]
            .map(|names| names.iter().map(|name| self.mailbox_name(name)).collect::<Vec<_>>());
        if program.is_empty() && self.conf.get("antispam_backend").is_none() {
            // The plugin then does nothing.
            return self.drop_unused("antispam");
        }
        if program.is_empty() {
            return self.unsupported(
                "antispam_backend",
                "the spam filter is not trained; only the pipe backend is translated",
            );
        }

        for name in &spam {
            for (key, own, has_append) in [("mailbox", &to_spam, appends), ("from", &to_ham, false)] {
                let mut entry = table([(key, name.as_str())]);
                entry.put("causes", if has_append { vec!["APPEND", "COPY"] } else { vec!["COPY"] });
                entry.put("command", [&program[..], &arguments, own].concat());
                entry.put_some("except", (key == "from").then(|| [&spam[..], &trash].concat()));
                self.out.push("sieve.imap", entry);
            }
        }
    }
}

/// A rule without causes has them all.
fn causes(listed: &[String]) -> Vec<&'static str> {
    ["APPEND", "COPY", "FLAG"]
        .into_iter()
        .filter(|cause| listed.is_empty() || listed.iter().any(|one| one.eq_ignore_ascii_case(cause)))
        .collect()
}
