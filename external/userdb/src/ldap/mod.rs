//! Users in an LDAP directory. A login either reads the user's hash, or binds as the user (`auth_bind`).
//!
//! Invariants:
//! - Binds have their own connections, so a search never runs with a user's rights.
//! - An empty password is never sent, because that bind is anonymous and succeeds (RFC 4513 §5.1.2).

mod attributes;
mod gssapi;
mod server;

use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use auth::variables::Template;
use auth::{Scheme, Unavailable, UserName};
use ldap3::adapters::{Adapter, EntriesOnly, PagedResults};
use ldap3::{DerefAliases, Ldap, LdapError, Scope, SearchEntry, SearchOptions, dn_escape, ldap_escape};

use crate::pool::{LIST_TIMEOUT, LOOKUP_TIMEOUT, Pool, unavailable};
use crate::settings::Settings;
use crate::{ReadFile, SettingsError};
use attributes::AttributeMap;
use server::LdapServer;

/// Result codes of RFC 4511 §4.1.9.
const NO_SUCH_OBJECT: u32 = 32;
const INAPPROPRIATE_AUTHENTICATION: u32 = 48;
const INVALID_CREDENTIALS: u32 = 49;
/// Active Directory returns at most 1000 entries in one page.
const PAGE_ENTRIES: i32 = 500;
const POSIX_FILTER: &str = "(&(objectClass=posixAccount)(uid=%u))";

pub(crate) struct LdapUsers {
    searches: Pool<LdapServer>,
    /// Set if passwords are checked by a bind.
    binds: Option<Pool<LdapServer>>,
    /// The user's DN, if a bind needs no search.
    user_dn: Option<Template>,
    has_pass_filter: bool,
    base: Template,
    scope: Scope,
    deref: DerefAliases,
    password: UserSearch,
    user: UserSearch,
    iterate: Option<UserSearch>,
    scheme: Scheme,
    /// Stands in for the user when all users are listed.
    anyone: Lookup,
}

struct UserSearch {
    filter: Template,
    attributes: AttributeMap,
}

impl LdapUsers {
    pub(crate) fn new(
        settings: &mut Settings,
        purposes: &[LookupPurpose],
        read: ReadFile<'_>,
    ) -> Result<Self, SettingsError> {
        let binds_users = settings.flag("auth_bind")?;
        let servers = LdapServer::all(settings, read, binds_users)?;
        settings.ignore(&["debug_level", "blocking", "ldap_version", "userdb_warning_disable"]);
        let anyone = Lookup::internal(
            UserName::parse("user@domain", None).map_err(|error| SettingsError::invalid("base", error))?,
        );

        let pass_filter = settings.take("pass_filter");
        let user_filter = settings.take("user_filter");
        let iterate_filter = settings.take("iterate_filter");
        let mut search = |key, filter: Option<&String>, attributes_key, default| {
            let filter = template(key, &without_spaces(filter.map_or(POSIX_FILTER, String::as_str)))?;
            ldap3::parse_filter(filter.expand(|_| "x".to_owned()))
                .map_err(|()| SettingsError::invalid(key, "it is not a valid LDAP filter"))?;
            let attributes = AttributeMap::parse(attributes_key, &settings.take_or(attributes_key, default))?;
            Ok::<_, SettingsError>(UserSearch { filter, attributes })
        };

        let password =
            search("pass_filter", pass_filter.as_ref(), "pass_attrs", "uid=user,userPassword=password")?;
        let user = search(
            "user_filter",
            user_filter.as_ref().or(pass_filter.as_ref()),
            "user_attrs",
            "homeDirectory=home",
        )?;
        let iterate = search("iterate_filter", iterate_filter.as_ref(), "iterate_attrs", "uid=user")?;

        let user_dn = settings.take("auth_bind_userdn");
        let base = settings.take("base");
        let is_searched =
            user_dn.is_none() || pass_filter.is_some() || purposes.contains(&LookupPurpose::User);
        if base.is_none() && is_searched {
            return Err(SettingsError::Missing("base"));
        }

        let has_base = base.is_some();
        let base = template("base", &base.unwrap_or_default())?;
        let can_list = has_base && iterate.filter.sources().chain(base.sources()).next().is_none();
        let derefs = [
            ("never", DerefAliases::Never),
            ("searching", DerefAliases::Searching),
            ("finding", DerefAliases::Finding),
            ("always", DerefAliases::Always),
        ];

        Ok(Self {
            binds: binds_users.then(|| Pool::new(servers.iter().map(LdapServer::anonymous))),
            searches: Pool::new(servers),
            user_dn: user_dn.map(|dn| template("auth_bind_userdn", &dn)).transpose()?,
            has_pass_filter: pass_filter.is_some(),
            base,
            scope: settings.choice(
                "scope",
                &[("subtree", Scope::Subtree), ("onelevel", Scope::OneLevel), ("base", Scope::Base)],
            )?,
            deref: settings.choice("deref", &derefs)?,
            password,
            user,
            iterate: can_list.then_some(iterate),
            scheme: settings.scheme("CRYPT")?,
            anyone,
        })
    }

    fn search_for(&self, purpose: LookupPurpose) -> &UserSearch {
        match purpose {
            LookupPurpose::Password => &self.password,
            LookupPurpose::User => &self.user,
        }
    }

    async fn search(
        &self,
        ldap: &mut Ldap,
        search: &UserSearch,
        lookup: &Lookup,
        is_paged: bool,
    ) -> Result<Vec<SearchEntry>, LdapError> {
        let filter = search.filter.expand(|variable| ldap_escape(variable.value(lookup)).into_owned());
        let mut adapters: Vec<Box<dyn Adapter<_, _>>> = vec![Box::new(EntriesOnly::new())];
        if is_paged {
            adapters.push(Box::new(PagedResults::new(PAGE_ENTRIES)));
        }

        let ldap = ldap.with_search_options(SearchOptions::new().deref(self.deref));
        let base = dn(&self.base, lookup);
        let mut stream = ldap
            .streaming_search_with(adapters, &base, self.scope, &filter, search.attributes.names())
            .await?;
        let mut entries = Vec::new();
        while let Some(entry) = stream.next().await? {
            entries.push(SearchEntry::construct(entry));
        }

        let result = stream.finish().await;
        // A base with variables is missing for an unknown domain. A missing fixed base is a fault.
        if result.rc != NO_SUCH_OBJECT || self.base.sources().next().is_none() {
            result.success()?;
        }
        Ok(entries)
    }
}

impl UserSource for LdapUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let binds = if lookup.purpose == LookupPurpose::Password { self.binds.as_ref() } else { None };
        if let Some((binds, user_dn)) = binds.zip(self.user_dn.as_ref())
            && !(self.has_pass_filter && lookup.password().is_empty())
        {
            // A failed bind does not show whether the user exists, so later databases are still tried.
            let is_right = bind(binds, &dn(user_dn, lookup), lookup.password())?;
            return Ok(is_right.then(|| UserRow::verified(UserFields::new())));
        }

        let search = self.search_for(lookup.purpose);
        let mut entries = self.searches.run(LOOKUP_TIMEOUT, async |ldap| {
            self.search(ldap, search, lookup, false).await.map_err(unavailable)
        })?;
        if entries.len() > 1 {
            return Err(Unavailable(format!(
                "the LDAP filter matches {} entries for {}",
                entries.len(),
                lookup.user
            )));
        }
        let Some(entry) = entries.pop() else { return Ok(None) };

        let is_verified = binds.map(|binds| bind(binds, &entry.dn, lookup.password())).transpose()?;
        if binds.is_some() && self.user_dn.is_some() {
            // The login reads no attributes, and a delivery must reach the same account.
            return Ok(Some(UserRow { fields: UserFields::new(), is_verified }));
        }
        Ok(Some(UserRow { fields: search.attributes.fields(entry, lookup), is_verified }))
    }

    fn cache_key(&self, lookup: &Lookup) -> Option<String> {
        let search = self.search_for(lookup.purpose);
        let templates = || [&self.base, &search.filter].into_iter().chain(search.attributes.templates());
        let is_bind = self.binds.is_some() && lookup.purpose == LookupPurpose::Password;
        let expand = |template: &Template| template.expand(|variable| variable.value(lookup) + "\n");
        (!is_bind && !templates().any(Template::uses_password)).then(|| templates().map(expand).collect())
    }

    fn needs_password(&self) -> bool {
        self.binds.is_some() && self.user_dn.is_some()
    }

    fn finds_all_users(&self) -> bool {
        self.has_pass_filter || !self.needs_password()
    }

    fn equates(&self, login: &Lookup, other: &UserName) -> Result<bool, Unavailable> {
        let search = if self.finds_all_users() { &self.password } else { &self.user };
        let dns = |lookup: &Lookup| {
            self.searches.run(LOOKUP_TIMEOUT, async |ldap| {
                let entries = self.search(ldap, search, lookup, false).await.map_err(unavailable)?;
                Ok(entries.into_iter().map(|entry| entry.dn).collect::<Vec<_>>())
            })
        };

        let found = match dns(login) {
            // A passdb that only binds may have no right to search.
            Err(_) if !self.finds_all_users() => return Ok(false),
            found => found?,
        };
        Ok(found.len() == 1 && found == dns(&login.about(other))?)
    }

    fn list(&self) -> Result<Vec<UserFields>, Unavailable> {
        let Some(search) = &self.iterate else { return Ok(Vec::new()) };
        let entries = self.searches.run(LIST_TIMEOUT, async |ldap| {
            self.search(ldap, search, &self.anyone, true).await.map_err(unavailable)
        })?;
        Ok(entries.into_iter().map(|entry| search.attributes.fields(entry, &self.anyone)).collect())
    }

    fn ping(&self) -> Result<(), Unavailable> {
        self.searches.run(LOOKUP_TIMEOUT, async |ldap| {
            ldap.search("", Scope::Base, "(objectClass=*)", [attributes::NONE])
                .await
                .map(drop)
                .map_err(unavailable)
        })
    }

    fn default_scheme(&self) -> Scheme {
        self.scheme
    }
}

fn bind(pool: &Pool<LdapServer>, dn: &str, password: &str) -> Result<bool, Unavailable> {
    if password.is_empty() {
        return Ok(false);
    }
    pool.run(LOOKUP_TIMEOUT, async |ldap| {
        let result = ldap.simple_bind(dn, password).await.map_err(unavailable)?;
        match result.rc {
            INVALID_CREDENTIALS | INAPPROPRIATE_AUTHENTICATION | NO_SUCH_OBJECT => Ok(false),
            _ => result.success().map(|_| true).map_err(unavailable),
        }
    })
}

fn dn(template: &Template, lookup: &Lookup) -> String {
    template.expand(|variable| dn_escape(variable.value(lookup)).into_owned())
}

fn template(key: &'static str, text: &str) -> Result<Template, SettingsError> {
    Template::parse(text).map_err(|error| SettingsError::invalid(key, error))
}

/// Removes the spaces between the terms of a filter, which OpenLDAP's client library tolerates.
fn without_spaces(filter: &str) -> String {
    let terms = filter.split('(').map(str::trim).collect::<Vec<_>>().join("(");
    terms.split(')').map(str::trim_start).collect::<Vec<_>>().join(")")
}
