//! Users from a web service, which receives each login or lookup as a JSON POST.

use auth::Unavailable;
use auth::passdb::{Lookup, LookupPurpose, UserRow, UserSource};
use serde_json::Value;

use crate::http_service::{HttpRequest, HttpService, Transport};
use crate::settings::Settings;
use crate::{ReadFile, SettingsError, json};

pub(crate) struct HttpUsers {
    service: HttpService,
    /// A service that only checks passwords would answer a lookup with "no", and mail would bounce.
    is_userdb: bool,
}

impl HttpUsers {
    pub(crate) fn new(
        settings: &mut Settings,
        purposes: &[LookupPurpose],
        read: ReadFile<'_>,
    ) -> Result<Self, SettingsError> {
        let servers = Transport::read(settings, read)?;
        let service = HttpService::new(&settings.urls, &servers)?.ok_or(SettingsError::Missing("url"))?;
        Ok(Self { service, is_userdb: purposes == [LookupPurpose::User] })
    }
}

impl UserSource for HttpUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let mut body = serde_json::json!({ "username": lookup.user.as_str(), "service": lookup.service, "real_rip": lookup.remote });
        // For a lookup, an error status can come from a misconfigured web server, so it never means "no such user".
        let refusals: &[u16] = match lookup.password() {
            _ if self.is_userdb => &[],
            "" => return Ok(None),
            password => {
                body["password"] = password.into();
                &[401, 403]
            }
        };

        let request =
            HttpRequest { body: Some(("application/json", body.to_string())), ..HttpRequest::default() };
        let Some(reply) = self.service.send(&request, refusals)? else { return Ok(None) };

        let mut reply = json::object(&reply)?;
        let success = reply.remove("success").as_ref().and_then(Value::as_bool);
        let success = success
            .ok_or_else(|| Unavailable("the web service's reply has no boolean `success`".to_owned()))?;
        Ok(success.then(|| UserRow::verified(json::fields(&reply))))
    }

    fn cache_key(&self, lookup: &Lookup) -> Option<String> {
        self.is_userdb.then(|| format!("{} {} {:?}", lookup.user, lookup.service, lookup.remote))
    }

    fn needs_password(&self) -> bool {
        true
    }
}
