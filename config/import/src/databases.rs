//! Translates `passdb` and `userdb` blocks.
//!
//! A database with a setting that Roost cannot follow is left out, because it could admit more users than it
//! did before.

use std::collections::BTreeSet;
use std::net::{IpAddr, TcpListener};

use auth::passdb::{PasswdFilesOptions, autoexpunge_mailbox};
use auth::variables::{Template, VariableSource};
use dovecot_conf::Block;
use toml::Table;

use crate::homes::{dovecot_file, passwd_text};
use crate::logins::changes_names;
use crate::output::{Put as _, table};
use crate::values::{pairs, words};
use crate::{Impact, Importer};

/// The static fields that Roost uses or can do without.
const FIELDS: &str = "home mail mail_path mail_driver uid gid user username domain sieve acl_groups allow_nets \
    allow_real_nets nologin nodelay fail quota_storage_size quota_message_count quota2_rule";

impl Importer {
    pub(crate) fn databases(&mut self) {
        for kind in ["passdb", "userdb"] {
            let blocks = self.conf.take_blocks(kind);
            let last = blocks.len().saturating_sub(1);
            for (index, mut block) in blocks.into_iter().enumerate() {
                block.name = block.take("driver").unwrap_or(block.name).to_ascii_lowercase();
                let label = format!("{kind} {}", block.name);

                let entry = self.database(&mut block, index < last);
                match entry {
                    // The other userdb has the same fields. Without one, the passdb answers.
                    _ if block.name == "prefetch" => self.report(Impact::NotNeeded, &label, ""),
                    Err(why) => self.unsupported(&label, format!("{why}; the database is left out")),
                    Ok(_) if self.report_block(&block, "") => self.unsupported(
                        &label,
                        "the database is left out, so it neither admits nor refuses its users",
                    ),
                    Ok(entry) => self.out.push(&format!("auth.{kind}"), entry),
                }
            }
        }

        self.inline_oauth2();
        self.master_rights();
        self.ldap_defaults();
        self.ldap_identities();
        self.system_uids();
        self.director();
    }

    pub(crate) fn database_entries(&mut self) -> impl Iterator<Item = &mut Table> {
        let auth = self.out.get_mut("auth").and_then(|auth| auth.as_table_mut()).into_iter().flatten();
        let lists = auth.filter(|(key, _)| ["passdb", "userdb"].contains(&key.as_str()));
        lists.filter_map(|(_, list)| list.as_array_mut()).flatten().filter_map(|entry| entry.as_table_mut())
    }

    /// `kind` is `passdb` or `userdb`.
    pub(crate) fn entries_of(&mut self, kind: &str) -> impl Iterator<Item = &mut Table> + use<'_> {
        let entries = self.out.get_mut("auth").and_then(|auth| auth.get_mut(kind)?.as_array_mut());
        entries.into_iter().flatten().filter_map(|entry| entry.as_table_mut())
    }

    /// Writes out the defaults of Dovecot 2.3 that differ from Roost's.
    fn ldap_defaults(&mut self) {
        let has_static = self.userdbs().any(|entry| entry.text_at("driver") == Some("static"));
        for entry in self.database_entries().filter(|entry| entry.text_at("driver") == Some("ldap")) {
            let file = dovecot_file(entry);
            let lacks = |entry: &Table, key: &str| entry.at(key).is_none() && file.get(key).is_none();
            // A static userdb finds its recipients through this search.
            if has_static
                && !lacks(entry, "auth_bind_userdn")
                && entry.text_at("base").or(file.get("base")).is_some_and(|base| !base.is_empty())
                && lacks(entry, "pass_filter")
            {
                entry.put("pass_filter", "(&(objectClass=posixAccount)(uid=%u))");
            }
            if entry.contains_key("dovecot_file")
                && lacks(entry, "user_attrs")
                && !lacks(entry, "user_filter")
            {
                entry.put("user_attrs", "homeDirectory=home,uidNumber=uid,gidNumber=gid");
            }
        }
    }

    /// Often only Dovecot's own user may read the key. Root reads a file that the entry names for the node.
    fn ldap_identities(&mut self) {
        for entry in self.database_entries().filter(|entry| entry.text_at("driver") == Some("ldap")) {
            let file = dovecot_file(entry);
            for key in ["tls_cert", "tls_key"] {
                let path = file.get(&format!("{key}_file")).filter(|path| !path.is_empty());
                entry.put_some(&format!("settings.{key}"), path.map(|path| format!("file:{path}")));
            }
        }
    }

    /// Dovecot applies `first_valid_uid` to the uid that the userdb returns, and Roost's drivers to the system user's.
    /// So they get the limit only where the two uids are the same.
    fn system_uids(&mut self) {
        let first = self.conf.get("first_valid_uid").map(str::to_owned);
        let limit = |applies: bool| if applies { first.as_deref() } else { Some("1") };
        // Without a userdb, the passdbs say who gets mail. Their default keeps the users of daemons out.
        if self.out.at("auth.userdb").is_none() {
            return;
        }

        let is_first_by_system = self.userdbs().next().is_some_and(|userdb| returns_system_uid(userdb));
        for passdb in self.entries_of("passdb").filter(|passdb| is_of_system(passdb)) {
            passdb.put_some("settings.first_valid_uid", limit(is_first_by_system));
        }
        for userdb in self.entries_of("userdb").filter(|userdb| is_of_system(userdb)) {
            userdb.put_some("settings.first_valid_uid", limit(returns_system_uid(userdb)));
            if !returns_system_uid(userdb) && userdb.at("override_fields.home").is_none() {
                userdb.put("settings.system_homes", "yes");
            }
        }
    }

    /// A director only forwards, which an edge or a load balancer does instead.
    fn director(&mut self) {
        self.is_director = self.conf.get("director_servers").is_some() && self.passdbs().next().is_none();
        if self.is_director {
            self.unsupported(
                "director_servers",
                "this is a director, which has no mail. Import on a backend, and make this host an edge with \
                 `roost invite edge`; see \"Several backends\" in docs/migrate/several-servers.md",
            );
        }
    }

    pub(crate) fn passdbs(&self) -> impl Iterator<Item = &Table> {
        let entries = self.out.at("auth.passdb").and_then(|entries| entries.as_array());
        entries.into_iter().flatten().filter_map(|entry| entry.as_table())
    }

    fn master_rights(&mut self) {
        let acts_as_user = ["acl_user", "master_user"].iter().any(|key| self.conf.get(key).is_some());
        if self.has_plugin("acl") && !acts_as_user && self.passdbs().any(|entry| entry.contains_key("master"))
        {
            self.unsupported(
                "passdb: master",
                "a master user now has all of the user's rights, whatever the ACLs say",
            );
        }
    }

    /// Backends often share a query with their proxies. Of the addresses in it, this host's are its own.
    pub(crate) fn local_hosts(&mut self) {
        let text_of = |entry: &Table| {
            let file = dovecot_file(entry);
            format!("{entry} {} {}", file.get("password_query").unwrap_or_default(), passwd_text(entry))
        };
        let texts: Vec<String> =
            self.passdbs().map(text_of).filter(|text| text.contains("proxy_maybe")).collect();

        let words =
            texts.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_hexdigit() && !".:".contains(c)));
        let addresses: BTreeSet<IpAddr> = words.filter_map(|word| word.parse().ok()).collect();
        for address in addresses.into_iter().filter(|address| !address.is_unspecified()) {
            if TcpListener::bind((address, 0)).is_ok() {
                self.out.push("auth.local_hosts", address.to_string());
            }
        }
    }

    fn database(&mut self, block: &mut Block, has_next: bool) -> Result<Table, String> {
        let mut entry = table([("driver", block.name.as_str())]);
        let args = block.take("args").unwrap_or_default();
        let mut fields = Block { settings: block.take_pairs("fields"), ..Block::default() };

        if self.is_2_4
            && block.kind == "passdb"
            && ["passwd-file", "sql", "ldap"].contains(&block.name.as_str())
        {
            let scheme = block
                .take("default_password_scheme")
                .or(self.conf.get("passdb_default_password_scheme").map(str::to_owned));
            entry.put(
                "default_scheme",
                scheme.as_deref().unwrap_or(if block.name == "passwd-file" { "CRYPT" } else { "PLAIN" }),
            );
        }

        match block.name.as_str() {
            "passwd-file" => self.passwd_file(block, &args, &mut entry)?,
            "sql" | "ldap" | "oauth2" | "dict" if !args.is_empty() => {
                entry.put("dovecot_file", self.absolute(&args))
            }
            "sql" => self.inline_sql(block, &mut entry)?,
            "ldap" => self.inline_ldap(block, &mut fields, &mut entry),
            "pam" | "passwd" => self.system_users(block, &args, &mut entry)?,
            "shadow" => {
                self.note("passdb shadow", "PAM checks these passwords now, with /etc/pam.d/roost");
                entry.put("driver", "pam");
                self.system_users(block, &args, &mut entry)?
            }
            "static" => {
                fields.settings.extend(pairs(&args));
                if block.kind == "passdb" {
                    let password =
                        fields.take("password").or(block.take_any(&["password", "static_password"]));
                    entry.put("password", password.ok_or("a static passdb needs a password")?);
                }
                entry.put_some(
                    "allow_all_users",
                    fields
                        .take_flag("allow_all_users")
                        .or(block.take_flag("allow_all_users"))
                        .or(block.take_flag("static_allow_all_users")),
                );
            }
            "lua" => self.lua_users(block, &args, &mut entry)?,
            "checkpassword" => {
                return Err("its users cannot log in; serve them with driver = \"http\"".to_owned());
            }
            _ => return Err("Roost has no such driver, so its users cannot log in".to_owned()),
        }

        self.fields(block, fields, &mut entry)?;
        entry.put_some(
            "username_format",
            block.take("auth_username_format").filter(|format| changes_names(format)),
        );
        entry.put_some(
            "username_filter",
            Some(block.take_list("username_filter")).filter(|list| !list.is_empty()),
        );
        if block.kind == "passdb" {
            passdb_rules(block, has_next, &mut entry)?;
        }
        Ok(entry)
    }

    fn passwd_file(&self, block: &mut Block, args: &str, entry: &mut Table) -> Result<(), String> {
        let mut path = block
            .take_any(&["passwd_file_path", "path"])
            .or(self.conf.get("passwd_file_path").map(str::to_owned));
        for word in words(args) {
            match word.split_once('=') {
                Some(("scheme", scheme)) => entry.put("default_scheme", scheme),
                Some(("username_format", format)) => block.set("auth_username_format", format),
                Some(_) | None => path = Some(word),
            }
        }
        let path = self.absolute(&path.ok_or("it names no file")?);
        if !path.contains('%') {
            entry.put("path", path);
            return Ok(());
        }

        PasswdFilesOptions::new(&path, auth::Scheme::Crypt).ok_or("its path can have only %d and %s")?;
        // A domain's file has names with or without that domain.
        let has_domain = Template::parse(&path)
            .is_ok_and(|path| path.sources().any(|source| *source == VariableSource::User));
        if block.take("auth_username_format").is_some_and(|format| changes_names(&format)) && !has_domain {
            return Err("with %s in its path, Roost cannot follow its username_format".to_owned());
        }
        entry.put("path_pattern", path);
        Ok(())
    }

    fn system_users(&mut self, block: &mut Block, args: &str, entry: &mut Table) -> Result<(), String> {
        block.settings.extend(pairs(args).into_iter().filter(|(key, _)| args.contains(&format!("{key}="))));
        if block.name == "pam" {
            let service = block
                .take_any(&["service_name", "pam_service_name"])
                .or(words(args).into_iter().find(|word| !word.contains('=')));
            if service.as_ref().is_some_and(|service| service.contains(['%', '*'])) {
                return Err("Roost uses one PAM service for all protocols".to_owned());
            }
            entry.put("service", service.as_deref().unwrap_or("dovecot"));
        }
        Ok(())
    }

    fn fields(&mut self, block: &mut Block, mut fields: Block, entry: &mut Table) -> Result<(), String> {
        let defaults = pairs(&block.take("default_fields").unwrap_or_default());
        fields.settings.splice(0..0, defaults.into_iter().map(|(name, value)| (name + ":default", value)));
        fields.settings.extend(pairs(&block.take("override_fields").unwrap_or_default()));

        for (name, value) in fields.settings {
            let (name, is_default) =
                name.strip_suffix(":default").map_or((&*name, block.name == "static"), |name| (name, true));
            let bare = name.trim_start_matches("userdb_");
            if FIELDS.split(' ').any(|known| known == bare)
                || bare.starts_with("quota_rule")
                || autoexpunge_mailbox(bare).is_some()
            {
                entry.put(
                    &format!("{}_fields.{bare}", if is_default { "default" } else { "override" }),
                    value,
                );
            } else if block.kind == "passdb" && bare == name {
                return Err(format!("Roost cannot obey the field {name}"));
            } else {
                self.report_setting(&format!("{} {}: ", block.kind, block.name), bare, &value);
            }
        }
        Ok(())
    }
}

fn is_of_system(entry: &Table) -> bool {
    matches!(entry.text_at("driver"), Some("pam" | "passwd"))
}

pub(crate) fn returns_system_uid(userdb: &Table) -> bool {
    userdb.text_at("driver") == Some("passwd") && userdb.at("override_fields.uid").is_none()
}

fn passdb_rules(block: &mut Block, has_next: bool, entry: &mut Table) -> Result<(), String> {
    let [is_master, denies] = ["master", "deny"].map(|key| block.take_flag(key).filter(|is_on| *is_on));
    entry.put_some("master", is_master);
    entry.put_some("deny", denies);
    if is_master.is_some() {
        let continues = block.get("result_success") == Some("continue");
        if continues {
            block.remove("result_success");
        }
        if block.take_flag("pass") == Some(true) || continues {
            entry.put("check_user", true);
        }
    }

    match block.take("result_failure").as_deref().unwrap_or("continue") {
        "continue" | "continue-fail" => {
            entry.put_some("continue_on_failure", (has_next && denies.is_none()).then_some(true))
        }
        "return" | "return-fail" if !has_next => {}
        _ => return Err("Roost cannot follow its result_failure".to_owned()),
    }

    let names = [block.take_list("mechanisms"), block.take_list("mechanisms_filter")].concat();
    let known: Vec<&str> =
        names.iter().filter_map(|name| auth::Mechanism::from_name(name)).map(auth::Mechanism::name).collect();
    if known.is_empty() && !names.is_empty() {
        return Err("Roost has none of its mechanisms".to_owned());
    }
    entry.put_some("mechanisms", Some(known).filter(|known| !known.is_empty()));
    Ok(())
}
