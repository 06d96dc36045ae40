//! Finds the mail root and the users' homes.
//!
//! Dovecot has no single setting for either. They can also be in static fields, in a passwd-file, in the
//! text of a query, or only in a database.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use auth::passdb::Lookup;
use auth::variables::Template;
use config::{MailFormat, MailLayout, MailLocation};
use nix::sys::statfs::{NFS_SUPER_MAGIC, statfs};
use toml::Table;

use crate::mail::without_user_field;
use crate::output::{Put as _, render, table};
use crate::{Importer, read_file};

const SAMPLE_USERS: usize = 20;

/// A user's fields by name. In a row without `user`, the values are templates for all users.
pub(crate) type Row = auth::passdb::UserFields;

pub(crate) fn is_on_nfs(directory: &Path) -> bool {
    statfs(directory).is_ok_and(|found| found.filesystem_type() == NFS_SUPER_MAGIC)
}

impl Importer {
    /// Returns the location of the users' mail, if one is known.
    pub(crate) fn homes(&mut self, location: Option<String>) -> Option<MailLocation> {
        let mut global = self.global_fields();
        global.extend(location.clone().map(|text| ("mail".to_owned(), text)));

        let mut rows: Vec<Row> = self.userdbs().flat_map(|entry| known_rows(entry)).collect();
        let has = |name: &str| rows.iter().chain([&global]).any(|row| row.contains_key(name));
        let is_incomplete = !has("uid") || !has("home");
        let sample = self.sample_users().unwrap_or_default();
        let users: Vec<&Row> = rows.iter().filter(|row| row.contains_key("user")).chain(&sample).collect();
        let users = if users.is_empty() { rows.iter().collect() } else { users };
        // The global location then applies to nobody, and may be a distribution's default.
        let usual = users.iter().map(|row| row.get("mail")).collect::<Option<Vec<_>>>();
        let usual = usual.and_then(|all| MailLocation::of_user(all.first()?).ok());
        if is_incomplete {
            rows.extend(sample);
        }

        let parsed = location.as_ref().and_then(|text| self.check_location(text));
        let own =
            rows.iter().filter_map(|row| self.check_location(row.get("mail")?)).collect::<Vec<_>>().pop();

        // An invalid location keeps the node from starting. Without it, a store could be adopted without its indexes.
        let mut location = location;
        let store = location
            .as_ref()
            .and_then(|text| text.split(':').nth(1))
            .filter(|path| path.starts_with('/'))
            .map(str::to_owned);

        let homes: Vec<(&String, Option<&String>)> = rows
            .iter()
            .chain([&global])
            .filter_map(|row| Some((row.get("home")?, row.get("user"))))
            .collect();
        // Roost keeps each account's journal in its home, so users cannot share one or do without one.
        let is_shared = store.as_ref().is_some_and(|store| {
            !homes.is_empty() && !homes.iter().any(|(home, user)| is_own_home(home, *user, store))
        });
        let default = if is_shared { store.as_ref() } else { global.get("home").or(store.as_ref()) };

        let stores = parsed.as_ref().or(own.as_ref());
        let directories = homes.iter().map(|(home, user)| root_above(home, *user, stores));
        let common = if is_shared { None } else { common_root(directories.filter(|path| path.is_dir())) };
        let root = common
            .or(default.or(homes.first().map(|(home, _)| *home)).map(|path| root_above(path, None, stores)));
        let root = root.or_else(|| self.root_of_scripts());
        let root = if self.has_own_uids(&rows, root.as_deref()) {
            Some(self.use_own_uids(&global, root.as_deref()))
        } else {
            let owner = self.run_as(&rows, &global, root.as_deref());
            root.filter(|root| root.parent().is_some())
                .or(owner.map(|user| user.dir).filter(|home| home.is_dir() && home.parent().is_some()))
        };
        self.put_root(root.as_deref());

        let pattern =
            default.filter(|home| root == Some(fixed_part(home, None))).and_then(|home| account_dir(home));
        let pattern = pattern.filter(|pattern| {
            !pattern.contains('%') && (pattern.contains("{user}") || pattern.contains("{domain}"))
        });
        if default.is_some_and(|home| Template::of_user(home).is_none()) {
            self.unsupported(
                "mail_home",
                "it has a variable that Roost does not know, so its users cannot log in",
            );
        }
        if let Some(home) = default
            && (is_shared || pattern.is_none() || self.has_bare_names(&rows))
        {
            let key = if is_shared { "override_fields.home" } else { "default_fields.home" };
            for entry in self.userdbs().filter(|entry| is_shared || entry.at(key).is_none()) {
                entry.put(key, home.as_str());
            }
        }

        if !is_shared && !homes.is_empty() && homes.iter().all(|(home, _)| lacks_domain(home)) {
            // The same local part in any domain leads to one home, so it must be one account.
            for entry in self.userdbs().filter(|entry| ignores_domain(entry)) {
                entry.put("default_fields.user", "%n");
            }
        }
        self.out.put("mail.account_dir", pattern.as_deref().unwrap_or("{user}"));

        if let Some(store) = &store
            && let Some(relative) = store_from_home(&homes, store)
        {
            location = location.map(|text| relative_to_home(&text, store, relative));
        } else if let Some((store, parsed)) = store.zip(parsed.as_ref())
            && !is_shared
            && homes.iter().any(|(home, user)| !contains(home, &store, *user))
        {
            self.stores_outside_homes(parsed);
        }

        self.out.put_some("mail.create_at_location", location.as_ref().map(|_| true));
        self.out.put_some("mail.location", location);
        usual.or(parsed).or(own)
    }

    /// `mail.create_at_location` creates only a Maildir++. A user's own field `mail` creates an mdbox or sdbox too.
    fn stores_outside_homes(&mut self, location: &MailLocation) {
        let is_plain = location.layout.is_none_or(|layout| layout == MailLayout::MaildirPlusPlus);
        // A default for `mail` would win over these fields of Dovecot 2.4.
        let has_own_paths = self.userdbs().any(|entry| {
            format!("{entry} {} {}", database_text(entry), passwd_text(entry)).contains("mail_path")
        });

        match location.driver {
            MailFormat::Maildir if is_plain => {}
            MailFormat::Mdbox | MailFormat::Sdbox if !has_own_paths => {
                for entry in self.userdbs().filter(|entry| entry.at("default_fields.mail").is_none()) {
                    entry.put("default_fields.mail", location.text());
                }
            }
            MailFormat::Maildir | MailFormat::Mdbox | MailFormat::Sdbox | MailFormat::Objects => self.note(
                "mail.location",
                "it applies to existing stores. A new user's mail goes to the home, so allow for space there",
            ),
        }
    }

    /// The settings that apply to a user whose entry lacks the field.
    fn global_fields(&mut self) -> Row {
        let field = |name: &str| {
            Some((name.to_owned(), without_user_field(&self.conf.take(&format!("mail_{name}"))?)?))
        };
        ["home", "uid", "gid"].into_iter().filter_map(field).collect()
    }

    fn put_root(&mut self, root: Option<&Path>) {
        if root.is_none() {
            self.note(
                "mail.root",
                "the users' homes are not known; set mail.root to a directory on their volume",
            );
        }
        if root.is_some_and(is_on_nfs) {
            self.note(
                "mail.root",
                "it is on NFS. Servers that share it must be the nodes of one site; see docs/setup/cluster.md, and \
                 \"Several backends\" in docs/migrate/several-servers.md",
            );
        }
        self.out.put_some("mail.root", root.map(|root| root.display().to_string()));
    }

    /// The databases that answer user lookups.
    pub(crate) fn userdbs(&mut self) -> impl Iterator<Item = &mut Table> {
        let kind = if self.out.at("auth.userdb").is_some() { "userdb" } else { "passdb" };
        self.entries_of(kind).filter(|entry| !entry.contains_key("master") && !entry.contains_key("deny"))
    }

    /// If only the database knows the homes, the path of users' scripts often shows where they are.
    fn root_of_scripts(&self) -> Option<PathBuf> {
        Some(fixed_part(self.conf.get("sieve")?.trim_start_matches("file:"), None))
            .filter(|path| path.is_absolute() && path.is_dir())
    }

    /// `{domain}` in `mail.account_dir` fails for a name without a domain.
    fn has_bare_names(&self, rows: &[Row]) -> bool {
        self.out.at("auth.username_format").is_some()
            || rows.iter().any(|row| row.get("user").is_some_and(|user| !user.contains('@')))
    }

    fn sample_users(&self) -> Option<Vec<Row>> {
        let config = config::load(
            &render(&table([("auth", self.out.get("auth")?.clone())])),
            Path::new("/roost.toml"),
        )
        .ok()?;
        let runtime = tokio::runtime::Runtime::new().ok()?;
        let _context = runtime.enter();

        config.auth_options([0; 32]).userdbs.into_iter().find_map(|(driver, _)| {
            let auth::PassdbOptions::External(options) = driver else { return None };
            let source = userdb::open(&options, &read_file, None).ok()?;
            let fetch = |listed: &Row| {
                let user = auth::UserName::parse(
                    listed.get("user").or(listed.get("username"))?,
                    listed.get("domain").map(String::as_str),
                )
                .ok()?;
                let mut row = source.fetch(&Lookup::internal(user.clone())).ok()??.fields;
                row.insert("user".to_owned(), user.to_string());
                row.retain(|_, value| !value.is_empty());
                Some(row)
            };
            Some(source.list().ok()?.iter().take(SAMPLE_USERS).filter_map(fetch).collect())
        })
    }
}

/// What a database's settings and files say about its users.
fn known_rows(entry: &Table) -> Vec<Row> {
    let fields = |key: &str| -> Row {
        let pairs = entry.get(key).and_then(|fields| fields.as_table()).into_iter().flatten();
        pairs.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
    };
    let text = passwd_text(entry);

    let of_line = |line: &str| -> Row {
        let columns = ["user", "", "uid", "gid", "", "home"].into_iter().zip(line.split(':').map(str::trim));
        let extra = line
            .splitn(8, ':')
            .nth(7)
            .unwrap_or_default()
            .split(' ')
            .filter_map(|field| field.strip_prefix("userdb_")?.split_once('='));
        columns
            .chain(extra)
            .filter(|(name, value)| !name.is_empty() && !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    };

    let mut rows: Vec<Row> =
        text.lines().filter(|line| line.contains(':') && !line.starts_with('#')).map(of_line).collect();
    if rows.is_empty() {
        let file = dovecot_file(entry);
        rows.push(constants(
            entry
                .text_at("user_query")
                .or(file.get("user_query"))
                .or(file.get("password_query"))
                .unwrap_or_default(),
        ));
    }

    rows.into_iter()
        .map(|row| fields("default_fields").into_iter().chain(row).chain(fields("override_fields")).collect())
        .collect()
}

/// What a database's settings say about the fields that it returns, in lower case.
pub(crate) fn database_text(entry: &Table) -> String {
    let file = dovecot_file(entry);
    let value = |key: &&str| entry.text_at(key).or(file.get(key)).unwrap_or_default().to_ascii_lowercase();
    let texts = ["user_query", "password_query", "user_attrs", "pass_attrs"].iter().map(value);
    // What follows the columns only chooses the row.
    texts.map(|text| text.split(" from ").next().unwrap_or_default().to_owned() + "\n").collect()
}

/// The lines of a passwd-file, or of the first domains' files.
pub(crate) fn passwd_text(entry: &Table) -> String {
    let paths = passwd_paths(entry);
    let texts = paths.iter().filter_map(|path| dovecot_conf::read_text(path, &read_file).ok());
    texts.collect::<Vec<_>>().join("\n")
}

pub(crate) fn passwd_paths(entry: &Table) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = entry.text_at("path").map(PathBuf::from).into_iter().collect();
    let pattern = entry.text_at("path_pattern").and_then(Template::of_user);
    if let Some(pattern) = pattern {
        let path = |domain: &str| pattern.expand(|variable| variable.filtered(format!("user@{domain}")));
        let directory = fixed_part(&path("%"), None);
        let domains = std::fs::read_dir(directory).into_iter().flatten().flatten().take(SAMPLE_USERS);
        paths.extend(domains.map(|domain| path(&domain.file_name().to_string_lossy()).into()));
    }
    paths
}

/// Whether a database finds a user by the local part alone.
fn ignores_domain(entry: &Table) -> bool {
    let file = dovecot_file(entry);
    let query = ["username_format", "user_filter", "user_query"]
        .iter()
        .find_map(|key| entry.text_at(key).or(file.get(key)));
    query.and_then(Template::of_user).is_some_and(|query| {
        !query.expand(|variable| variable.filtered("a@{domain}".to_owned())).contains("{domain}")
    })
}

pub(crate) fn dovecot_file(entry: &Table) -> dovecot_conf::Block {
    entry
        .text_at("dovecot_file")
        .and_then(|path| dovecot_conf::read_extension(path.as_ref(), &read_file).ok())
        .unwrap_or_default()
}

/// The columns of a query that are constants, such as `5000 AS uid` and `'/var/vmail/%d/%n' AS home`.
fn constants(query: &str) -> Row {
    let words = crate::values::words(&query.replace(',', " , "));
    let constant = |window: &[String]| {
        let [before, value, keyword, name] = window else { return None };
        let text = dovecot_conf::unquote(value);
        let is_column =
            (before == "," || before.eq_ignore_ascii_case("select")) && keyword.eq_ignore_ascii_case("as");
        let is_constant = (text != *value && !text.contains(['\'', '"'])) || value.parse::<u32>().is_ok();
        (is_column && is_constant && name != "user")
            .then(|| (name.trim_start_matches("userdb_").to_owned(), text))
    };
    words.windows(4).filter_map(constant).collect()
}

/// Whether a home is for one user, and does not lie in a directory that Dovecot never needed to create.
fn is_own_home(home: &str, user: Option<&String>, store: &str) -> bool {
    let is_personal = account_dir(home).is_some() || user.is_some_and(|user| home.contains(local_part(user)));
    let has_mail = fixed_part(store, None).metadata().is_ok_and(|found| found.uid() != 0);
    is_personal && (!has_mail || fixed_part(home, user).exists())
}

fn local_part(user: &str) -> &str {
    user.split('@').next().unwrap_or(user)
}

/// The directory above the first level that depends on the user.
fn fixed_part(home: &str, user: Option<&String>) -> PathBuf {
    let levels: Vec<&str> = home.trim_end_matches('/').split('/').collect();
    let variable = levels.iter().position(|level| level.contains('%'));
    let named = user.and_then(|user| {
        user.rsplit('@')
            .chain([user.as_str()])
            .find_map(|part| levels.iter().rposition(|level| *level == part))
    });
    levels[..variable.or(named).unwrap_or(levels.len() - 1)].join("/").into()
}

/// The mail root that a home suggests. A home with a store for each of several users is a root itself.
fn root_above(home: &str, user: Option<&String>, location: Option<&MailLocation>) -> PathBuf {
    let store = |user| location?.root.expand(home.as_ref(), user).filter(|store| store.starts_with(home));
    if home.contains('%') || store("one@domain") == store("other@domain") {
        fixed_part(home, user)
    } else if let Some(store) =
        store("%u@%d").filter(|_| Path::new(home).metadata().is_ok_and(|found| found.uid() == 0))
    {
        // The node could not write to such a home, which may be an SFTP jail.
        fixed_part(&store.to_string_lossy(), None)
    } else {
        home.into()
    }
}

/// The deepest directory that contains all the others, unless it belongs to root. Then it is the first one.
fn common_root(mut directories: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    let first = directories.next()?;
    let common = directories.fold(first.as_path(), |common, other| {
        common.ancestors().find(|above| other.starts_with(above)).unwrap_or(common)
    });
    Some(if common.metadata().is_ok_and(|found| found.uid() != 0) { common.to_owned() } else { first })
}

/// The part of a template below [`fixed_part`], in the syntax of `mail.account_dir`, with `%` for a variable
/// that has no equivalent. `None` unless it depends on the user's local part.
fn account_dir(home: &str) -> Option<String> {
    let below = Path::new(home).strip_prefix(fixed_part(home, None)).ok()?;
    let pattern = Template::of_user(&below.to_string_lossy())?.expand(|variable| {
        match variable.filtered("{local}@{domain}".to_owned()).as_str() {
            "{local}@{domain}" => "{user}".to_owned(),
            part @ ("{local}" | "{domain}") => part.to_owned(),
            _ => "%".to_owned(),
        }
    });
    (pattern.contains("{user}") || pattern.contains("{local}")).then_some(pattern)
}

/// Whether a home depends on the user's local part alone.
fn lacks_domain(home: &str) -> bool {
    account_dir(home).is_some_and(|pattern| !pattern.contains("{user}") && !pattern.contains("{domain}"))
}

/// An alias has the home of its user, and must get that user's store too. Returns the store as seen from each home.
fn store_from_home(homes: &[(&String, Option<&String>)], store: &str) -> Option<&'static str> {
    let holds_for_all = |relation: fn(&str, &str, Option<&String>) -> bool| {
        let related: BTreeSet<_> =
            homes.iter().filter(|(home, user)| relation(home, store, *user)).map(|(home, _)| home).collect();
        !related.is_empty() && homes.iter().all(|(home, _)| related.contains(home))
    };
    if holds_for_all(is_inside) {
        return Some("~/..");
    }

    let has_alias = homes.iter().any(|(home, user)| !is_store(home, store, *user));
    (has_alias && holds_for_all(is_store)).then_some("~")
}

/// Writes a location's store as `relative`, which begins with `~`.
fn relative_to_home(location: &str, store: &str, relative: &str) -> String {
    let inbox = format!("INBOX={}/", store.trim_end_matches('/'));
    location.replacen(store, relative, 1).replace(&inbox, &format!("INBOX={relative}/"))
}

/// Whether a user's home is that user's store.
fn is_store(home: &str, store: &str, user: Option<&String>) -> bool {
    path_of(home, user).zip(path_of(store, user)).is_some_and(|(home, store)| home == store)
}

/// Whether a user's home is directly inside that user's store.
fn is_inside(home: &str, store: &str, user: Option<&String>) -> bool {
    path_of(home, user).zip(path_of(store, user)).is_some_and(|(home, store)| home.parent() == Some(&store))
}

/// Whether a user's store is the home, or lies below it.
fn contains(home: &str, store: &str, user: Option<&String>) -> bool {
    path_of(home, user).zip(path_of(store, user)).is_none_or(|(home, store)| store.starts_with(home))
}

/// Expands a path for a user, or for an example of one.
fn path_of(template: &str, user: Option<&String>) -> Option<PathBuf> {
    let user = user.map_or("local@domain", String::as_str);
    Some(Template::of_user(template)?.expand(|variable| variable.filtered(user.to_owned())).into())
}
