//! Hides the IMAP capabilities that the operator had turned off, and those whose arrival would cost clients their state.

use std::collections::BTreeSet;

use codec::imap::capability;

use crate::Importer;
use crate::output::Put as _;

const SETTING: &str = "imap_capability";
/// The capabilities that change the spelling of mailbox names, each with the setting that turns it on in Dovecot 2.4.
const RESPELLING: [(&str, &str); 2] =
    [("UTF8=ACCEPT", "mail_utf8_extensions"), ("IMAP4rev2", "imap4rev2_enable")];
/// Starts of names that need no translation: other keys decide them, or no client misses them.
const IGNORED: [&str; 7] =
    ["IMAP4", "SPECIAL-USE", "AUTH=", "STARTTLS", "LOGINDISABLED", "LOGIN-REFERRALS", "LITERAL-"];

impl Importer {
    pub(crate) fn capabilities(&mut self) {
        let mut hidden = BTreeSet::new();
        for (name, setting) in RESPELLING {
            if !self.take_imap_flag(setting) {
                hidden.insert(name);
            }
        }

        // A list replaces Dovecot's own, unless it starts with a plus sign.
        let list = self.conf.take(SETTING).unwrap_or_default();
        if !list.is_empty() && !list.starts_with('+') {
            hidden.extend(capability::optional());
        }
        for name in list.replace(',', " ").split_whitespace() {
            self.offer(name.trim_start_matches('+'), &mut hidden);
        }

        // Dovecot 2.4 can also switch single names.
        for (name, value) in self.conf.take_pairs(SETTING) {
            if value.eq_ignore_ascii_case("no") {
                hidden.extend(capability::find(&name));
            } else {
                self.offer(&name, &mut hidden);
            }
        }

        for name in hidden {
            self.out.push("quirks.hidden_capabilities", name);
        }
    }

    /// A value in `protocol imap` overrides the global one.
    fn take_imap_flag(&mut self, setting: &str) -> bool {
        let global = self.conf.take_flag(setting);
        let imap = self.conf.blocks.iter_mut().find(|block| block.kind == "protocol" && block.name == "imap");
        imap.and_then(|block| block.take_flag(setting)).or(global).unwrap_or(false)
    }

    fn offer(&mut self, name: &str, hidden: &mut BTreeSet<&'static str>) {
        let name = name.to_ascii_uppercase();
        // Dovecot lists the same rights in another order.
        let name = if name.starts_with("RIGHTS=") { "RIGHTS=kxte" } else { &name };
        if let Some(known) = capability::find(name) {
            hidden.remove(known);
        } else if !name.is_empty() && !IGNORED.iter().any(|start| name.starts_with(start)) {
            self.unsupported(SETTING, format!("Roost does not offer {name}"));
        }
    }
}
