//! Settings that are valid, but probably do not do what their author meant.

use crate::{Config, Driver, Key, NodeRole, OnRole};

impl Key {
    /// The warning for a node that has this key in its file, and ignores it.
    pub fn warning_on(&self, role: NodeRole) -> Option<String> {
        if self.properties.on_role(role) != OnRole::Ignored {
            return None;
        }

        let advice = if self.properties.scope.is_own() {
            "remove it from this file"
        } else {
            "the full nodes enforce their own value, so set it there and remove it from this file"
        };
        Some(format!("{} has no effect on an {}: {advice}", self.name, role.name()))
    }
}

impl Config {
    /// For `config check` and the log at the start.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.ambiguous_periods();
        for (index, passdb) in self.auth.passdb.iter().enumerate() {
            let has_audience = passdb.audience.is_some() || passdb.settings.contains_key("audience");
            if passdb.driver == Driver::Oauth2 && passdb.url.is_some() && !has_audience {
                warnings.push(format!(
                    "auth.passdb[{index}] has no audience, so a token that the provider issued to any other application \
                     opens the user's mail"
                ));
            }
        }
        warnings.extend(self.unserved_sources());
        warnings
    }

    /// The virtual mailboxes that lack the messages of another one.
    pub fn unserved_sources(&self) -> Vec<String> {
        let all = &self.mail.r#virtual;
        let warning = |mailbox: &crate::VirtualMailbox| {
            let source = &mailbox.flattened(all).virtual_source(all)?.name;
            Some(format!(
                "the virtual mailbox {} lacks the messages of {source}: a virtual source must be the only one",
                mailbox.name
            ))
        };
        all.iter().filter_map(warning).collect()
    }

    /// The periods that destroy mail after some minutes, where months may be meant. The verdict shows these too.
    pub fn ambiguous_periods(&self) -> Vec<String> {
        let mut periods = vec![
            ("mail.hold".to_owned(), self.mail.hold),
            ("mail.hold_expunged".to_owned(), self.mail.hold_expunged),
            ("mail.keep_deleted".to_owned(), self.mail.keep_deleted),
        ];
        for (index, mailbox) in self.mail.mailbox.iter().enumerate() {
            periods.push((format!("mail.mailbox[{index}].autoexpunge"), mailbox.autoexpunge));
        }
        for (index, rule) in self.retention.iter().enumerate() {
            periods.push((format!("retention[{index}].keep"), rule.keep));
        }

        let warning = |key, number| {
            format!(
                "{key}: \"{number}m\" keeps mail for {number} minutes: write \"{number} months\" or \"{number}min\""
            )
        };
        periods
            .into_iter()
            .filter_map(|(key, period)| Some(warning(key, period.ambiguous_minutes?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn warnings(text: &str) -> Vec<String> {
        let users = "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n";
        crate::load(&format!("{users}{text}"), Path::new("/etc/roost.toml")).unwrap().warnings()
    }

    #[test]
    fn minutes_that_may_mean_months_get_a_warning() {
        for text in [
            "[[retention]]\nkeep = \"@\"",
            "[mail]\nhold = \"@\"",
            "[mail]\nhold_expunged = \"@\"",
            "[[mail.mailbox]]\nname = \"Trash\"\nautoexpunge = \"@\"",
        ] {
            for ambiguous in ["6m", "1y6m", "1y 6M"] {
                let found = warnings(&text.replace('@', ambiguous));
                assert!(matches!(&found[..], [one] if one.contains("for 6 minutes")), "{found:?}");
            }
            for plain in ["6min", "6 months", "30 days", "1w"] {
                assert_eq!(warnings(&text.replace('@', plain)), [""; 0]);
            }
        }
    }

    #[test]
    fn tokens_without_an_audience_get_a_warning() {
        let oauth = "[[auth.passdb]]\ndriver = \"oauth2\"\nurl = \"https://id.example.org/introspect\"\n";
        assert!(warnings(oauth)[0].contains("no audience"));
        assert_eq!(warnings(&format!("{oauth}audience = [\"mail\"]")), [""; 0]);
    }
}
