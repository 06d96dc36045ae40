//! Translates the mail location, the namespaces, and the settings of delivery, IMAP and POP3.

use config::{MailFormat, MailLayout, MailLocation};
use dovecot_conf::Block;

use crate::Importer;
use crate::output::{Put as _, table};
use crate::values::{flag, size, text};

/// Dovecot 2.4's settings for what 2.3 writes as options of `mail_location`.
const LOCATION_OPTIONS: [(&str, &str); 6] = [
    ("mailbox_list_index_prefix", "LISTINDEX"),
    ("mailbox_list_layout", "LAYOUT"),
    ("mail_index_path", "INDEX"),
    ("mail_index_private_path", "INDEXPVT"),
    ("mail_control_path", "CONTROL"),
    ("mail_alt_path", "ALT"),
];
const INBOX_PATH: &str = "mail_inbox_path";
/// The mailboxes of `@mailbox_defaults = english`. Each is named after its special use.
const ENGLISH_MAILBOXES: [&str; 4] = ["Drafts", "Junk", "Sent", "Trash"];

impl Importer {
    pub(crate) fn mail(&mut self) {
        let mut namespaces = self.conf.take_blocks("namespace");
        let is_inbox = |block: &mut Block| block.take_flag("inbox").unwrap_or(block.name == "inbox");
        let mut inbox = namespaces.extract_if(.., is_inbox).next().unwrap_or_default();

        self.mailbox_defaults(&mut inbox);
        // In Dovecot 2.4, a namespace can override single parts of the global location.
        let parts =
            LOCATION_OPTIONS.map(|(key, _)| key).into_iter().chain(["mail_driver", "mail_path", INBOX_PATH]);
        for key in parts {
            if let Some(value) = inbox.remove(key) {
                self.conf.set(key, value);
            }
        }

        let location = location(&mut inbox).or(location(&mut self.conf));
        let location = self.homes(location);
        let is_dotted = location.as_ref().is_none_or(|at| {
            at.driver == MailFormat::Maildir
                && at.mbox_inbox.is_none()
                && at.layout.is_none_or(|layout| layout == MailLayout::MaildirPlusPlus)
        });
        if inbox.get("separator").is_none()
            && location.as_ref().is_some_and(|at| at.layout == Some(MailLayout::Index))
        {
            self.unsupported(
                "separator",
                "with LAYOUT=index it was \"~\"; clients may treat nested folders as new",
            );
        }
        self.out.put_some("mail.format", location.map(|at| at.driver.name()));

        if self.out.at("mail.format").is_none() && inbox.get("separator").is_none() {
            self.note("separator", "the mail format is not known, so clients see \".\" as with Maildir; for mdbox or sdbox, set quirks.imap_separator = \"/\"");
        }
        let separator =
            inbox.take("separator").unwrap_or_else(|| if is_dotted { "." } else { "/" }.to_owned());
        self.out.put("quirks.imap_separator", separator.as_str());
        if inbox.get("prefix") == Some(&format!("INBOX{separator}")) {
            inbox.remove("prefix");
            self.out.put("quirks.imap_below_inbox", true);
        }

        for mut mailbox in [inbox.take_blocks("mailbox"), self.conf.take_blocks("mailbox")].concat() {
            self.mailbox(&mut mailbox);
            self.conf.blocks.push(mailbox);
        }
        self.conf.blocks.extend(inbox.take_blocks("imapsieve_from"));
        self.conf.blocks.push(inbox);

        self.out.put("acl.enabled", false);
        for namespace in namespaces {
            self.other_namespace(namespace, &separator);
        }

        self.name_escape();
        self.attribute_file();
        self.protocol_settings();
        self.storage();
    }

    /// Writes out Dovecot's own group of special uses. A mailbox's own setting comes first, even an empty one.
    fn mailbox_defaults(&mut self, inbox: &mut Block) {
        const KEY: &str = "@mailbox_defaults";
        if inbox.get(KEY).or(self.conf.get(KEY)) != Some("english") {
            return;
        }
        inbox.remove(KEY);
        self.conf.remove(KEY);

        for name in ENGLISH_MAILBOXES {
            let is_global =
                self.conf.blocks.iter().any(|block| block.kind == "mailbox" && block.name == name);
            let mailbox = if is_global { &mut self.conf } else { &mut *inbox }.child("mailbox", name);
            if mailbox.get("special_use").is_none() {
                mailbox.set("special_use", format!("\\{name}"));
            }
        }
    }

    fn name_escape(&mut self) {
        let escape = self.conf.take_any(&["listescape_char", "mailbox_list_storage_escape_char"]);
        let has_plugin = self.has_plugin("listescape");
        if has_plugin || self.is_2_4 {
            self.out.put_some("mail.name_escape", escape.or_else(|| has_plugin.then(|| "\\".to_owned())));
        }
    }

    fn attribute_file(&mut self) {
        if let Some(path) = self.conf.get("mail_attribute_dict").and_then(|uri| uri.strip_prefix("file:")) {
            self.out.put("mail.attribute_file", path);
            self.conf.remove("mail_attribute_dict");
        }

        let attributes = self.conf.blocks.iter_mut().filter(|block| block.kind == "mail_attribute");
        let files = attributes.flat_map(|block| &mut block.blocks).filter(|dict| dict.name == "file");
        let path = files.filter_map(|dict| dict.take_any(&["path", "file_path"])).next();
        self.out.put_some("mail.attribute_file", path);
    }

    /// Converts a mailbox name as clients see it to Roost's own form.
    pub(crate) fn mailbox_name(&self, name: &str) -> String {
        let name = name.replace(self.out.text_at("quirks.imap_separator").unwrap_or("/"), "/");
        if self.out.at("quirks.imap_below_inbox").is_some()
            && let Some(inner) = name.strip_prefix("INBOX/")
        {
            return inner.to_owned();
        }
        name
    }

    /// Parses a location, and reports it if Roost cannot serve it in full.
    pub(crate) fn check_location(&mut self, text: &str) -> Option<MailLocation> {
        let setting = if self.is_2_4 { "mail_driver and mail_path" } else { "mail_location" };
        let location = MailLocation::of_user(text)
            .map_err(|why| self.unsupported(setting, format!("existing mail is not shown: {why}")))
            .ok()?;
        if location.mbox_inbox.is_some() {
            self.note(
                setting,
                "mail is copied from the mbox files, which Roost never shrinks; see docs/migrate/adopting.md",
            );
        }
        Some(location)
    }

    fn mailbox(&mut self, block: &mut Block) {
        let mut entry = table([("name", self.mailbox_name(&block.name))]);
        let purpose =
            block.get("special_use").unwrap_or_default().trim_start_matches('\\').to_ascii_lowercase();
        if ["archive", "drafts", "junk", "sent", "trash"].contains(&purpose.as_str()) {
            block.remove("special_use");
            entry.put("special_use", purpose);
        }

        let auto = block.take("auto").map(|value| value.to_ascii_lowercase()).filter(|value| value != "no");
        entry.put_some("subscribe", auto.as_ref().filter(|value| *value == "create").map(|_| false));
        entry.put_some("create", auto.map(|_| true));
        for key in ["autoexpunge", "mailbox_autoexpunge"] {
            if let Some(age) = block.get(key).and_then(crate::values::mail_period) {
                block.remove(key);
                entry.put("autoexpunge", age);
            }
        }

        if entry.len() > 1 {
            self.out.push("mail.mailbox", entry);
        }
    }

    fn other_namespace(&mut self, mut block: Block, separator: &str) {
        if block.take_flag("disabled") == Some(true) {
            return self.drop_block(&block);
        }

        let prefix = block.get("prefix").unwrap_or_default();
        let label = format!("namespace {} with prefix {prefix:?}", block.name);
        if let Some(location) =
            location(&mut block.clone()).as_deref().and_then(|location| location.strip_prefix("virtual:"))
        {
            return self.virtual_namespace(block, location, &label);
        }

        match block.get("type") {
            Some("shared") => self.shared_namespace(block, separator, &label),
            Some("public") => self.public_namespace(block, separator, &label),
            _ => self.unsupported(&label, "its mailboxes are not shown; Roost has one private namespace"),
        }
    }

    fn protocol_settings(&mut self) {
        self.out.put("quirks.pop3_lock", false);
        self.out.put("quirks.pop3_sets_seen", self.conf.take_flag("pop3_no_flag_updates") != Some(true));
        // Dovecot has no limit of its own, and leaves it to the MTA.
        self.out.put("limits.message_size", "256M");
        self.copy(&[
            ("pop3_lock_session", "quirks.pop3_lock", flag),
            ("pop3_uidl_format", "quirks.pop3_uidl_format", |format| text(&uidl_format(format))),
            ("imap_max_line_length", "limits.imap_line", size),
            ("quota_max_mail_size", "limits.message_size", size),
            ("quota_mail_size", "limits.message_size", size),
            ("lmtp_save_to_detail_mailbox", "lmtp.detail_mailbox", flag),
            ("lda_original_recipient_header", "lmtp.original_recipient_header", text),
            ("lda_mailbox_autocreate", "lmtp.create_mailboxes", flag),
            ("lda_mailbox_autosubscribe", "lmtp.subscribe_mailboxes", flag),
        ]);

        self.out
            .put_some("lmtp.detail_mailbox_for_deliver", self.out.at("lmtp.detail_mailbox").map(|_| false));
        if self.out.at("lmtp.create_mailboxes").is_some() && !self.lmtp_creates_mailboxes {
            self.out.put("lmtp.create_detail_mailboxes", false);
        }

        if let Some(delimiters) = self.conf.remove("recipient_delimiter") {
            self.out.put("mail.recipient_delimiter", delimiters.chars().take(1).collect::<String>());
            if delimiters.len() > 1 {
                self.unsupported(
                    "recipient_delimiter",
                    "only the first delimiter is recognized, so mail that uses another one bounces",
                );
            }
        }

        if let Some(limit) =
            self.conf.take("mail_max_userip_connections").and_then(|limit| limit.parse::<u16>().ok())
        {
            self.out
                .put("limits.connections_per_user", if limit == 0 { 10_000 } else { u32::from(limit) * 5 });
            self.note(
                "mail_max_userip_connections",
                "Roost counts all of a user's addresses together, so its limit is five times as high",
            );
        }

        self.out.push("lmtp.headers", "Return-Path");
        if self.conf.take("lmtp_hdr_delivery_address").is_none_or(|which| which != "none") {
            self.out.push("lmtp.headers", "Delivered-To");
        }
        if self.conf.take_flag("lmtp_add_received_header") != Some(false) {
            self.out.push("lmtp.headers", "Received");
        }
    }
}

/// The location in the syntax of Dovecot 2.3.
pub(crate) fn location(block: &mut Block) -> Option<String> {
    block.take_any(&["mail_location", "location"]).or_else(|| {
        let driver = block.take("mail_driver").and_then(|driver| without_user_field(&driver))?;
        let inbox = block.remove(INBOX_PATH).and_then(|inbox| without_user_field(&inbox));
        let layout = block.get("mailbox_list_layout").and_then(without_user_field);

        let mut take = |key: &str| block.take(key).and_then(|value| without_user_field(&value));
        let directory = driver.replace("maildir", "Maildir").replace("mbox", "mail");
        let path = take("mail_path").unwrap_or_else(|| format!("~/{directory}"));
        let options = LOCATION_OPTIONS.iter().filter_map(|(key, option)| {
            Some(format!(":{option}={}", take(key).filter(|value| value != ".")?))
        });
        let options: String = options.collect();

        let inbox = inbox.and_then(|inbox| inbox_path(&inbox, &driver, layout.as_deref(), &path));
        Some(format!(
            "{driver}:{path}{options}{}",
            inbox.map(|inbox| format!(":INBOX={inbox}")).unwrap_or_default()
        ))
    })
}

/// Where `mail_inbox_path` puts INBOX, unless that is the usual place. An empty value is not the default: it stores
/// INBOX like any other mailbox.
fn inbox_path(setting: &str, driver: &str, layout: Option<&str>, root: &str) -> Option<String> {
    let name = match (setting, driver, layout) {
        ("", "maildir", Some("fs")) | ("", "mbox", _) => "INBOX",
        ("", "maildir", layout) if layout != Some("index") => ".INBOX",
        ("" | ".", ..) => return None,
        _ if setting.starts_with(['/', '~', '%']) => return Some(setting.to_owned()),
        _ => setting,
    };
    Some(format!("{}/{name}", root.trim_end_matches('/')))
}

/// Replaces `%{userdb:NAME | default(VALUE)}` by the value. Roost applies a user's own fields by itself.
pub(crate) fn without_user_field(text: &str) -> Option<String> {
    let Some(expression) = text.strip_prefix("%{userdb:").and_then(|rest| rest.strip_suffix('}')) else {
        return Some(text.to_owned());
    };
    let value = expression.split_once('|')?.1.trim().strip_prefix("default(")?.strip_suffix(')')?;
    Some(dovecot_conf::unquote(value.trim()))
}

fn uidl_format(format: &str) -> String {
    let spellings = [
        ("%{uid|hex(8)}", "%08Xu"),
        ("%{uidvalidity|hex(8)}", "%08Xv"),
        ("%{uid}", "%u"),
        ("%{uidvalidity}", "%v"),
        ("%{filename}", "%f"),
        ("%{guid}", "%g"),
    ];
    spellings.iter().fold(format.replace(' ', ""), |format, (long, short)| format.replace(long, short))
}
