//! Checks OAuth 2 bearer tokens, by asking the provider (RFC 7662) or by verifying a signed JWT.
//!
//! A token is accepted only for the user whom it names, and only if it passes every configured condition.

mod jwt;

use auth::Unavailable;
use auth::passdb::{Lookup, UserFields, UserRow, UserSource};
use auth::variables::Template;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode};

use crate::http_service::{HttpRequest, HttpService, Transport};
use crate::json::{self, JsonObject};
use crate::settings::Settings;
use crate::{ReadFile, SettingsError};
use jwt::SigningKeys;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const ANY_AUDIENCE: &str = "*";
const NO_AUDIENCE: &str = "without it, a token that the provider has issued to any other application opens the user's \
    mail; write the aud claim of the tokens for mail, or \"*\" to accept all";

pub(crate) struct TokenUsers {
    /// A token must pass each of these. Their claims are merged.
    endpoints: Vec<(HttpService, TokenTransport)>,
    keys: Option<SigningKeys>,
    /// The client's credentials, as further fields of the form.
    client: String,
    username_attribute: String,
    username_format: Template,
    allows_unverified_email: bool,
    /// Claims, each with the values of which it must have one.
    conditions: Vec<(String, Vec<String>)>,
}

/// Where a request to the provider has the token.
#[derive(Clone, Copy)]
enum TokenTransport {
    Header,
    Url,
    Form,
}

impl TokenTransport {
    /// Whether an error reply is about the user's token, and not about Roost as the provider's client.
    fn blames_token(self, service: &HttpService, status: u16, body: &str) -> bool {
        let error = json::object(body).ok().and_then(|reply| json::text(reply.get("error")?));
        // RFC 6749 §5.2 allows these errors with status 400.
        if matches!(error.as_deref(), Some("invalid_client" | "unauthorized_client")) {
            return false;
        }

        // RFC 7662 §2.3: 401 means wrong client credentials, and an invalid token gets 200.
        let is_client_checked = match self {
            Self::Header => false,
            Self::Url => service.has_credentials,
            Self::Form => service.has_credentials || error.as_deref() != Some("invalid_token"),
        };
        status == 400 || (matches!(status, 401 | 403) && !is_client_checked)
    }
}

impl TokenUsers {
    pub(crate) fn new(settings: &mut Settings, read: ReadFile<'_>) -> Result<Self, SettingsError> {
        use TokenTransport::{Form, Header, Url};
        let servers = Transport::read(settings, read)?;
        let own_urls = std::mem::take(&mut settings.urls);
        let default = if own_urls.is_empty() { ("auth", Header) } else { ("post", Form) };
        let transport = settings.choice(
            "introspection_mode",
            &[default, ("auth", Header), ("get", Url), ("post", Form), ("local", Form)],
        )?;

        let with_client = |urls: &[String]| {
            HttpService::new(&Vec::from_iter(urls.iter().map(|url| encode_client(url))), &servers)
        };
        let introspection =
            with_client(&own_urls)?.or(with_client(settings.take("introspection_url").as_slice())?);
        let mut service = |key| HttpService::new(settings.take(key).as_slice(), &servers);
        let endpoints: Vec<_> = service("tokeninfo_url")?
            .zip(Some(Url))
            .into_iter()
            .chain(introspection.zip(Some(transport)))
            .collect();
        let jwks = service("jwks_url")?;

        let mut conditions = Vec::new();
        for (key, claim) in [("issuers", "iss"), ("audience", "aud"), ("scope", "scope")] {
            match settings.take(key) {
                Some(values) if key == "audience" && values.trim() == ANY_AUDIENCE => {}
                Some(values) => conditions
                    .push((claim.to_owned(), values.split_whitespace().map(str::to_owned).collect())),
                None if key == "audience" => return Err(SettingsError::invalid(key, NO_AUDIENCE)),
                None if jwks.is_some() && key == "issuers" => return Err(SettingsError::Missing(key)),
                None => {}
            }
        }
        let active = settings.take("active_value").unwrap_or_else(|| "true".to_owned());
        conditions.extend(settings.take("active_attribute").map(|claim| (claim, vec![active])));

        let keys = SigningKeys::new(jwks, settings.take("local_validation_key_dict"))?;
        if keys.is_none() && endpoints.is_empty() {
            return Err(SettingsError::Missing("introspection_url"));
        }

        settings.ignore(&[
            "debug",
            "blocking",
            "force_introspection",
            "timeout_msecs",
            "max_idle_time_msecs",
            "max_parallel_connections",
            "max_pipelined_requests",
            "openid_configuration_url",
            "rawlog_dir",
        ]);
        for key in ["tls_allow_invalid_cert", "use_grant_password", "send_auth_headers"] {
            settings.choice(key, &[("no", ())])?;
        }

        let field = |key| Some(format!("&{key}={}", utf8_percent_encode(&settings.take(key)?, RESERVED)));
        let client = ["client_id", "client_secret"].into_iter().filter_map(field).collect();
        let format = Template::of_user(&settings.take_or("username_format", "%u"));
        let username_format =
            format.ok_or_else(|| SettingsError::invalid("username_format", "use only %u, %n and %d"))?;

        Ok(Self {
            endpoints,
            keys,
            client,
            username_attribute: settings.take_or("username_attribute", "email"),
            username_format,
            allows_unverified_email: settings.flag("allow_unverified_email")?,
            conditions,
        })
    }

    /// Returns `None` if the token is not valid.
    fn claims(&self, token: &str) -> Result<Option<JsonObject>, Unavailable> {
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(None);
        }

        let verified = self.keys.as_ref().map_or(Ok(Some(JsonObject::new())), |keys| keys.verify(token))?;
        let Some(mut claims) = verified else { return Ok(None) };
        let encoded = utf8_percent_encode(token, RESERVED).to_string();
        for (service, transport) in &self.endpoints {
            let mut request = HttpRequest::default();
            match transport {
                TokenTransport::Header => request.authorization = Some(format!("Bearer {token}")),
                TokenTransport::Url => request.suffix = &encoded,
                TokenTransport::Form => {
                    request.body = Some((
                        "application/x-www-form-urlencoded",
                        format!("token={encoded}{}", self.client),
                    ));
                }
            }

            let reply = service
                .send_judging(&request, |status, body| transport.blames_token(service, status, body))
                .map_err(|error| {
                    Unavailable(format!(
                        "the OAuth provider is down, or refuses Roost's client credentials: {error}"
                    ))
                })?;
            let Some(reply) = reply else { return Ok(None) };
            claims.extend(json::object(&reply)?);
        }

        // Microsoft Entra's name for the scopes.
        if let Some(scopes) = claims.get("scp").cloned() {
            claims.entry("scope").or_insert(scopes);
        }
        Ok(Some(claims))
    }

    /// The name of a claim that rules the token out for this login.
    fn failed_claim(&self, claims: &JsonObject, lookup: &Lookup) -> Option<&str> {
        let text = |claim: &str| claims.get(claim).and_then(json::text);
        let user = text(&self.username_attribute).and_then(|name| auth::UserName::parse(&name, None).ok());
        if user.is_none() || user != self.username_format.rename(lookup.user.clone()) {
            return Some(&self.username_attribute);
        }

        // OpenID Connect Core §5.7: an address is no proof of identity, because a user may be able to choose it.
        if self.username_attribute == "email"
            && !self.allows_unverified_email
            && text("email_verified").is_some_and(|value| !value.eq_ignore_ascii_case("true") && value != "1")
        {
            return Some("email_verified");
        }
        if text("active").is_some_and(|active| active == "false") {
            return Some("active");
        }

        let holds = |claim: &str, allowed: &[String]| {
            text(claim).is_some_and(|values| {
                values.split([' ', ',']).any(|value| allowed.iter().any(|one| one == value))
            })
        };
        self.conditions
            .iter()
            .find(|(claim, allowed)| !holds(claim, allowed))
            .map(|(claim, _)| claim.as_str())
    }
}

impl UserSource for TokenUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let token = lookup.password();
        let Some(claims) = self.claims(token)? else { return Ok(None) };
        if let Some(claim) = self.failed_claim(&claims, lookup) {
            tracing::info!(
                user = lookup.user.as_str(),
                claim,
                "refused an OAuth token: a claim is missing or has another value"
            );
            return Ok(None);
        }
        Ok(Some(UserRow::verified(UserFields::new())))
    }

    fn token_user(&self, token: &str) -> Result<Option<String>, Unavailable> {
        Ok(self.claims(token)?.and_then(|claims| json::text(claims.get(&self.username_attribute)?)))
    }

    fn needs_password(&self) -> bool {
        true
    }
}

/// A provider form-decodes the client's name and secret (RFC 6749 §2.3.1), so the URL's encoding must reach it.
fn encode_client(url: &str) -> String {
    let encode = |part: &str| {
        let plain: Vec<u8> = percent_decode_str(part).collect();
        percent_encode(&plain, RESERVED).to_string().replace('%', "%25")
    };

    let Some((login, _)) = url.split('/').nth(2).and_then(|authority| authority.rsplit_once('@')) else {
        return url.to_owned();
    };
    let encoded = login.splitn(2, ':').map(encode).collect::<Vec<_>>().join(":");
    url.replacen(&format!("//{login}@"), &format!("//{encoded}@"), 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_name_and_secret_stay_encoded_for_the_provider() {
        for (login, sent) in [
            ("mail:ab%2Bcd", "mail:ab%252Bcd"),
            ("a%40b:c+d:e", "a%2540b:c%252Bd%253Ae"),
            ("a-b:c_d", "a-b:c_d"),
        ] {
            assert_eq!(encode_client(&format!("https://{login}@idp/x@y")), format!("https://{sent}@idp/x@y"));
        }
        assert_eq!(encode_client("https://idp/x@y"), "https://idp/x@y");
    }
}
