//! Verifies the signature and the lifetime of a JSON Web Token (RFC 7519).

use std::path::{Path, PathBuf};
use std::time::Duration;

use auth::Unavailable;
use base64::Engine as _;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{DecodingKey, Header, Validation};
use nfs_compat::{DiskFs, Fs as _};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::SettingsError;
use crate::http_service::{HttpRequest, HttpService};
use crate::json::{self, JsonObject};
use crate::pool::unavailable;

/// How long a key is trusted after the provider has withdrawn it.
const KEYS_AGE_MAX: Duration = Duration::from_secs(600);
/// Tokens with unknown key IDs cause at most one download in this time.
const DOWNLOAD_INTERVAL: Duration = Duration::from_secs(2);
const CLOCK_TOLERANCE_S: u64 = 5;
const KEY_BYTES_MAX: u64 = 64 << 10;

pub(super) enum SigningKeys {
    /// A JWK Set (RFC 7517) that the provider publishes.
    Published(Box<PublishedKeys>),
    /// Files named `AZP/ALG/KID`, as in Dovecot's `local_validation_key_dict`.
    Directory(PathBuf),
}

pub(super) struct PublishedKeys {
    service: HttpService,
    keys: Mutex<Option<(Instant, Vec<Jwk>)>>,
    /// The end and the result of the last download. The lock is held during a download.
    download: Mutex<Option<(Instant, Result<(), String>)>>,
}

impl SigningKeys {
    pub(super) fn new(
        jwks: Option<HttpService>,
        key_dict: Option<String>,
    ) -> Result<Option<Self>, SettingsError> {
        if let Some(service) = jwks {
            return Ok(Some(Self::Published(Box::new(PublishedKeys {
                service,
                keys: Mutex::default(),
                download: Mutex::default(),
            }))));
        }
        let invalid = || {
            SettingsError::invalid(
                "local_validation_key_dict",
                "write fs:posix:prefix=DIRECTORY, or use jwks_url",
            )
        };
        key_dict
            .map(|uri| {
                uri.strip_prefix("fs:posix:prefix=")
                    .map(|path| Self::Directory(path.into()))
                    .ok_or_else(invalid)
            })
            .transpose()
    }

    /// Returns the claims of a valid token. The library refuses an algorithm that does not fit the key.
    pub(super) fn verify(&self, token: &str) -> Result<Option<JsonObject>, Unavailable> {
        let Ok(header) = jsonwebtoken::decode_header(token).inspect_err(log_unknown_algorithm) else {
            return Ok(None);
        };
        let keys = match self {
            Self::Published(published) => published.keys_for(&header)?,
            Self::Directory(directory) => read_key(directory, &header, token)?.into_iter().collect(),
        };

        let mut validation = Validation::new(header.alg);
        // The caller checks the audience.
        validation.validate_aud = false;
        validation.validate_nbf = true;
        validation.leeway = CLOCK_TOLERANCE_S;

        let claims = keys
            .iter()
            .find_map(|key| jsonwebtoken::decode::<JsonObject>(token, key, &validation).ok())
            .map(|token| token.claims);
        // The library ignores an `nbf` that is not a number.
        Ok(claims.filter(|claims| claims.get("nbf").is_none_or(serde_json::Value::is_number)))
    }
}

/// The client only sees a wrong password.
fn log_unknown_algorithm(error: &jsonwebtoken::errors::Error) {
    let text = error.to_string();
    if let Some(algorithm) = text.split("unknown variant `").nth(1).and_then(|rest| rest.split('`').next()) {
        let algorithm: String = algorithm.chars().take(20).collect();
        tracing::warn!(?algorithm, "a token is signed with an algorithm that is not supported");
    }
}

impl PublishedKeys {
    fn keys_for(&self, header: &Header) -> Result<Vec<DecodingKey>, Unavailable> {
        if self.cached(header).is_empty() {
            let mut download = self.download.lock();
            download.take_if(|(ended, _)| ended.elapsed() >= DOWNLOAD_INTERVAL);
            let (_, result) = download.get_or_insert_with(|| {
                let result =
                    self.refresh().map_err(|error| format!("cannot download the signing keys: {error}"));
                (Instant::now(), result)
            });
            result.clone().map_err(Unavailable)?;
        }
        Ok(self.cached(header))
    }

    fn cached(&self, header: &Header) -> Vec<DecodingKey> {
        let keys = self.keys.lock();
        let keys =
            keys.iter().filter(|(fetched, _)| fetched.elapsed() < KEYS_AGE_MAX).flat_map(|(_, keys)| keys);
        keys.filter(|key| header.kid.is_none() || key.common.key_id == header.kid)
            .filter_map(|key| DecodingKey::from_jwk(key).ok())
            .collect()
    }

    fn refresh(&self) -> Result<(), Unavailable> {
        let set = json::object(&self.service.send(&HttpRequest::default(), &[])?.unwrap_or_default())?;
        let keys = set
            .get("keys")
            .and_then(|keys| keys.as_array())
            .ok_or_else(|| unavailable("the reply is not a JWK Set"))?;
        let keys = keys.iter().filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
        // Anybody could sign with a published symmetric key.
        let keys = keys.filter(|key| !matches!(key.algorithm, AlgorithmParameters::OctetKey(_)));
        *self.keys.lock() = Some((Instant::now(), keys.collect()));
        Ok(())
    }
}

fn read_key(directory: &Path, header: &Header, token: &str) -> Result<Option<DecodingKey>, Unavailable> {
    let payload =
        base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default());
    let unverified: JsonObject = serde_json::from_slice(&payload.unwrap_or_default()).unwrap_or_default();

    let algorithm = format!("{:?}", header.alg);
    let names = [unverified.get("azp").and_then(json::text), Some(algorithm.clone()), header.kid.clone()];
    let names =
        names.map(|name| name.as_deref().unwrap_or("default").replace('%', "%25").replace('/', "%2f"));
    if names.iter().any(|name| {
        !(1..256).contains(&name.len()) || name.starts_with('.') || name.contains(char::is_control)
    }) {
        return Ok(None);
    }

    let bytes = match DiskFs::new().read(&directory.join(names.join("/")), KEY_BYTES_MAX) {
        Err(error) if error.is_not_found() => return Ok(None),
        Ok(bytes) if bytes.trim_ascii().is_empty() => return Ok(None),
        bytes => bytes.map_err(unavailable)?,
    };

    let key = match &algorithm[..2] {
        "HS" => DecodingKey::from_base64_secret(String::from_utf8_lossy(&bytes).trim()),
        "ES" => DecodingKey::from_ec_pem(&bytes),
        "Ed" => DecodingKey::from_ed_pem(&bytes),
        _ => DecodingKey::from_rsa_pem(&bytes),
    };
    key.map(Some).map_err(unavailable)
}
