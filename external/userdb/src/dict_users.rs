//! Users in a dictionary. The value of a user's key is a JSON object with the user's fields.

use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use auth::variables::Template;
use auth::{Scheme, Unavailable};

use crate::dict::{self, Dict, DictUser};
use crate::settings::Settings;
use crate::{SettingsError, json};

pub(crate) struct DictUsers {
    dict: Box<dyn Dict>,
    password_key: Template,
    user_key: Template,
    iterate_prefix: Option<String>,
    scheme: Scheme,
}

impl DictUsers {
    pub(crate) fn new(settings: &mut Settings) -> Result<Self, SettingsError> {
        let uri = settings.urls.pop().or(settings.take("uri")).ok_or(SettingsError::Missing("uri"))?;

        let blocks = settings.blocks.take_blocks("key");
        let mut key = |setting, objects, default| {
            let mut text = settings.take_or(setting, default);
            if let Some(name) = settings.take(objects) {
                let key = blocks.iter().find(|block| block.name == name).and_then(|block| block.get("key"));
                text = key
                    .ok_or_else(|| SettingsError::invalid(objects, "it must name exactly one key block"))?
                    .to_owned();
            }
            Template::parse(&format!("shared/{text}")).map_err(|error| SettingsError::invalid(setting, error))
        };
        let password_key = key("password_key", "passdb_objects", "passdb/%u")?;
        let user_key = key("user_key", "userdb_objects", "userdb/%u")?;
        settings.choice("value_format", &[("json", ())])?;

        // In Dovecot, this only silences the error for a missing prefix.
        settings.ignore(&["iterate_disable"]);
        let can_list = uri.starts_with("proxy:") || uri.starts_with("fs:");
        let prefix = settings.take("iterate_prefix");
        let iterate_prefix = if can_list { prefix.map(|prefix| format!("shared/{prefix}")) } else { None };

        Ok(Self {
            dict: dict::open_uri(&uri)?,
            password_key,
            user_key,
            iterate_prefix,
            scheme: settings.scheme("MD5")?,
        })
    }

    fn key(&self, lookup: &Lookup) -> &Template {
        if lookup.purpose == LookupPurpose::Password { &self.password_key } else { &self.user_key }
    }
}

impl UserSource for DictUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let key = self.key(lookup);
        let user = DictUser { name: lookup.user.to_string(), ..DictUser::default() };
        if key.uses_password() && lookup.password().is_empty() {
            return Ok(None);
        }
        let Some(value) = self.dict.get(&user, &key.render(lookup))? else { return Ok(None) };
        Ok(Some(UserRow { fields: json::fields(&json::object(&value)?), is_verified: None }))
    }

    fn cache_key(&self, lookup: &Lookup) -> Option<String> {
        Some(self.key(lookup)).filter(|key| !key.uses_password()).map(|key| key.render(lookup))
    }

    fn needs_password(&self) -> bool {
        self.password_key.uses_password()
    }

    fn list(&self) -> Result<Vec<UserFields>, Unavailable> {
        let Some(prefix) = &self.iterate_prefix else { return Ok(Vec::new()) };
        let row = |key: &String| Some([("user".to_owned(), key.strip_prefix(prefix)?.to_owned())].into());
        Ok(self.dict.keys(prefix)?.iter().filter_map(row).collect())
    }

    fn ping(&self) -> Result<(), Unavailable> {
        self.dict.ping()
    }

    fn default_scheme(&self) -> Scheme {
        self.scheme
    }
}
