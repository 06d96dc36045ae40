//! `[[auth.passdb]]` and `[[auth.userdb]]`: one user database, and the keys of each driver.

use std::collections::BTreeMap;

use auth::Scheme;
use auth::passdb::{PasswdFilesOptions, SecretText};
use auth::scheme::StoredPassword;
use auth::variables::Template;

use crate::file::Reader;
use crate::named::{CaFile, SecretFile, UsersFile};
use crate::section::{Section as _, section};
use crate::value::{DatabaseUrl, Driver, Mechanism, ShownSecret};

section! {
    /// `[[auth.passdb]]` and `[[auth.userdb]]`
    PassdbEntry requires ["driver"] {
        /// "passwd-file", "static", "sql", "ldap", "pam", "passwd", "oauth2", "http", "dict" or "lua".
        driver: Driver = Driver::PasswdFile,
        /// passwd-file: the file, in Dovecot's syntax: user:{SCHEME}hash:uid:gid::home::extra. lua: the script.
        path: Option<UsersFile> = None,
        /// passwd-file: instead of path, a file for each domain (%d) or service (%s), as in
        /// "/etc/domains/%d/passwd". A name without a domain belongs to its file's domain.
        path_pattern: Option<String> = None,
        /// The scheme of hashes without a {SCHEME} prefix. Defaults to CRYPT, which detects the
        /// algorithm from the hash.
        default_scheme: Option<String> = None,
        /// static: the password of all users, in plain text or as {SCHEME}hash, or "file:PATH" or "env:NAME".
        password: Option<ShownSecret> = None,
        /// static: the list of users. If unset, any user name is accepted.
        users: Option<Vec<String>> = None,
        /// If `true`, the users of this passdb may log in as any user, but not as themselves.
        master: Option<bool> = None,
        /// With master: if `true`, they cannot log in as a user whom the other passdbs refuse, as with nologin.
        check_user: Option<bool> = None,
        /// If `true`, the users of this passdb cannot log in, whatever the other passdbs say.
        deny: Option<bool> = None,
        /// If `true`, a login that this passdb rejects is tried against the next one.
        continue_on_failure: Option<bool> = None,
        /// If `true`, app passwords work although this passdb cannot show whether a user is locked.
        unchecked_app_passwords: Option<bool> = None,
        /// The mechanisms whose logins this passdb checks. By default, "oauth2" checks tokens, and the
        /// others check passwords.
        mechanisms: Option<Vec<Mechanism>> = None,
        /// The names that this database is asked for, as patterns such as "*@example.org". "!" excludes. By default, all.
        username_filter: Option<Vec<String>> = None,
        /// Rewrites the name for this database only. "%n" drops the domain.
        username_format: Option<String> = None,
        /// Fields for users who lack them, such as { home = "/var/vmail/%d/%n" }.
        default_fields: BTreeMap<String, String> = BTreeMap::new(),
        /// Fields that replace those in the database.
        override_fields: BTreeMap<String, String> = BTreeMap::new(),
        /// static userdb: if `true`, every name is a user. Otherwise a passdb must have the user.
        allow_all_users: Option<bool> = None,
        /// sql, ldap, oauth2, dict: a Dovecot 2.3 file such as dovecot-sql.conf.ext.
        /// The keys below override its settings.
        dovecot_file: Option<SecretFile> = None,
        /// The servers, in order of preference: postgres://, mysql://, sqlite:PATH, ldap://, ldaps://,
        /// https://, redis:// or proxy:SOCKET:NAME. "file:PATH" and "env:NAME" read the URL from there.
        url: Option<Vec<DatabaseUrl>> = None,
        /// sql: the query for a user's password and login restrictions.
        password_query: Option<String> = None,
        /// sql: the query for a user's home, mail location and quota. Defaults to password_query.
        user_query: Option<String> = None,
        /// sql: the query that lists all users.
        iterate_query: Option<String> = None,
        /// ldap: the DN below which users are searched.
        base: Option<String> = None,
        /// ldap: the DN to search as. If unset, searches are anonymous.
        dn: Option<String> = None,
        /// ldap: with auth_bind, the user's DN, which saves the search.
        auth_bind_userdn: Option<String> = None,
        /// ldap: the filter for logins, such as "(mail=%u)".
        pass_filter: Option<String> = None,
        /// ldap: the fields for logins, such as "mail=user,userPassword=password".
        pass_attrs: Option<String> = None,
        /// ldap: the filter for a user's settings. Defaults to pass_filter.
        user_filter: Option<String> = None,
        /// ldap: the fields for a user's settings, such as "homeDirectory=home".
        user_attrs: Option<String> = None,
        /// ldap: the filter that lists all users.
        iterate_filter: Option<String> = None,
        /// ldap: the field that names a listed user, such as "mail=user".
        iterate_attrs: Option<String> = None,
        /// ldap: the password of dn, or "file:PATH" or "env:NAME".
        dnpass: Option<SecretText> = None,
        /// ldap: if `true`, a password is checked by binding as the user.
        auth_bind: Option<bool> = None,
        /// ldap: if `true`, ldap:// connections require STARTTLS.
        tls: Option<bool> = None,
        /// ldap, oauth2, http: the PEM file of the CA that signed the server's certificate.
        /// Defaults to the system's CAs.
        tls_ca_cert_file: Option<CaFile> = None,
        /// oauth2, http: the name that the server's certificate must have. Defaults to the host in the URL.
        tls_server_name: Option<String> = None,
        /// pam: the file in /etc/pam.d. Defaults to "roost".
        service: Option<String> = None,
        /// oauth2: the provider's signing keys, to verify tokens without a request for each login.
        jwks_url: Option<String> = None,
        /// oauth2: the accepted values of the iss claim. Required with jwks_url.
        issuers: Option<Vec<String>> = None,
        /// oauth2: the accepted values of the aud claim. Required. With "*", a token that the provider has issued to
        /// any other application opens the user's mail too.
        audience: Option<Vec<String>> = None,
        /// Any other setting that a dovecot_file could have, such as { scope = "email" }. Values may be
        /// "file:PATH" or "env:NAME". The drivers passwd-file and static have none.
        settings: BTreeMap<String, SecretText> = BTreeMap::new(),
    }
}

impl Driver {
    /// The keys that this driver uses, besides those that all drivers have.
    pub(crate) fn keys(self) -> &'static [&'static str] {
        match self {
            Self::PasswdFile => &["path", "path_pattern", "default_scheme"],
            Self::Lua => &["path", "default_scheme"],
            Self::Static => &["password", "users"],
            Self::Pam => &["service"],
            Self::Passwd => &[],
            Self::Http => &["url", "tls_ca_cert_file", "tls_server_name"],
            Self::Dict => &["default_scheme", "dovecot_file", "url"],
            Self::Oauth2 => &[
                "dovecot_file",
                "url",
                "jwks_url",
                "issuers",
                "audience",
                "tls_ca_cert_file",
                "tls_server_name",
            ],
            Self::Sql => {
                &["default_scheme", "dovecot_file", "url", "password_query", "user_query", "iterate_query"]
            }
            Self::Ldap => &[
                "default_scheme",
                "dovecot_file",
                "url",
                "base",
                "dn",
                "auth_bind_userdn",
                "pass_filter",
                "pass_attrs",
                "user_filter",
                "user_attrs",
                "iterate_filter",
                "iterate_attrs",
                "dnpass",
                "auth_bind",
                "tls",
                "tls_ca_cert_file",
            ],
        }
    }
}

pub(super) fn check(entry: &PassdbEntry, path: &str, reader: &mut Reader<'_>) {
    let is_userdb = path.starts_with("auth.userdb");
    let is_general = |key: &str| match key {
        "deny" | "continue_on_failure" | "mechanisms" | "unchecked_app_passwords" => !is_userdb,
        "check_user" => entry.master == Some(true),
        "username_filter" => true,
        "settings" => !matches!(entry.driver, Driver::PasswdFile | Driver::Static),
        _ => ["driver", "master", "username_format", "default_fields", "override_fields"].contains(&key),
    };
    let is_static_userdb = entry.driver == Driver::Static && is_userdb && entry.password.is_none();
    let needed = if is_static_userdb { &["allow_all_users"] } else { entry.driver.keys() };

    if needed.contains(&"url")
        && entry.url.is_none()
        && entry.dovecot_file.is_none()
        && entry.jwks_url.is_none()
        && entry.settings.is_empty()
    {
        reader.complain_at(
            &format!("{path}.url"),
            format!("{} needs url or dovecot_file", entry.driver.name()),
        );
    }

    for &key in PassdbEntry::KEYS.iter().filter(|key| !is_general(key)) {
        let place = format!("{path}.{key}");
        if reader.has(&place) && !needed.contains(&key) {
            reader.complain_at(
                &place,
                format!("driver {} does not use this key; remove it", entry.driver.name()),
            );
        }
    }

    if let Some(pattern) = &entry.path_pattern {
        check_pattern(entry, pattern, &format!("{path}.path_pattern"), reader);
    } else if needed.contains(&"path") && entry.path.is_none() && !reader.has_error(&format!("{path}.driver"))
    {
        reader.complain_at(&format!("{path}.path"), format!("{} needs path = \"...\"", entry.driver.name()));
    }
    if entry.default_scheme.as_ref().is_some_and(|name| Scheme::from_name(name).is_none()) {
        let known = Scheme::all().map(Scheme::name).collect::<Vec<_>>().join(", ");
        reader.complain_at(
            &format!("{path}.default_scheme"),
            format!("unknown scheme; expected one of {known}"),
        );
    }
    if entry.username_format.as_deref().is_some_and(|format| Template::of_user(format).is_none()) {
        reader.complain_at(&format!("{path}.username_format"), "use only %u, %n and %d");
    }

    let checks_only_passwords = matches!(entry.driver, Driver::Pam | Driver::Oauth2 | Driver::Http);
    if entry.deny == Some(true) && (checks_only_passwords || entry.master == Some(true)) {
        reader.complain_at(
            &format!("{path}.deny"),
            "this passdb cannot be a deny list; use a separate passwd-file",
        );
    }
    if is_userdb && entry.driver == Driver::Oauth2 {
        reader.complain_at(&format!("{path}.driver"), "oauth2 can only be a passdb");
    }

    if needed.contains(&"password") && entry.deny != Some(true) {
        let password = format!("{path}.password");
        match entry.password.as_ref().map_or(Some(""), ShownSecret::inline) {
            None => {}
            Some("") => reader.complain_at(&password, "static needs password = \"...\""),
            Some(text) => {
                if let Err(error) = StoredPassword::parse(text, Scheme::Plain) {
                    reader.complain_at(&password, error.to_string());
                }
            }
        }
    }
}

fn check_pattern(entry: &PassdbEntry, pattern: &str, place: &str, reader: &mut Reader<'_>) {
    if entry.path.is_some() || entry.username_format.is_some() {
        reader.complain_at(place, "this key excludes path and username_format; remove them");
    }
    if PasswdFilesOptions::new(pattern, Scheme::Crypt).is_none() {
        reader.complain_at(place, "write an absolute path whose only variables are %d and %s");
    }
}

impl PassdbEntry {
    pub(crate) fn scheme(&self) -> Scheme {
        self.default_scheme.as_deref().and_then(Scheme::from_name).unwrap_or(Scheme::Crypt)
    }

    /// The files of `path_pattern`.
    pub fn passwd_files(&self) -> Option<PasswdFilesOptions> {
        PasswdFilesOptions::new(self.path_pattern.as_deref()?, self.scheme())
    }
}
