//! The S3 client, which uploads and deletes in the ways that all S3-compatible services accept.

use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::{StreamExt as _, TryStreamExt as _};
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path as Key;
use object_store::{BackoffConfig, ClientOptions, Error, ObjectStore as _, Result, RetryConfig};
use reqwest::header::{HeaderMap, HeaderValue};
use tls_trust::{Authorities, Check};

use crate::{Access, TIMEOUT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes stores with different settings. They share their connections, so making one is cheap.
#[derive(Clone)]
pub(crate) struct S3Client(AmazonS3Builder);

#[derive(Debug)]
struct SharedConnections(HttpClient);

impl HttpConnector for SharedConnections {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(self.0.clone())
    }
}

impl S3Client {
    pub(crate) fn new(bucket: &str, access: &Access) -> io::Result<Self> {
        let private = match &access.ca_pem {
            Some(pem) => {
                Authorities::from_pem(pem).ok_or_else(|| io::Error::other("ca has no PEM certificate"))?
            }
            None => Authorities::default(),
        };
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(
                private.with_system().client(Check::IssuerAndName).with_no_client_auth(),
            )
            .user_agent("roost")
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only()
            .build()
            .map_err(io::Error::other)?;

        let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(access.region.trim())
            .with_access_key_id(access.access_key.trim())
            .with_secret_access_key(access.secret_key.trim())
            .with_allow_http(true)
            .with_http_connector(SharedConnections(HttpClient::new(http)))
            .with_retry(RetryConfig { backoff, max_retries: 4, retry_timeout: TIMEOUT });
        if let Some(endpoint) = &access.endpoint {
            builder = builder.with_endpoint(endpoint.trim());
        }
        Ok(Self(builder))
    }

    pub(crate) fn store(&self) -> Result<AmazonS3> {
        self.0.clone().build()
    }

    /// Object Lock requires a checksum. It is `Content-MD5`, because some services refuse `x-amz-checksum-*`.
    pub(crate) fn store_for_upload(&self, bytes: &[u8]) -> io::Result<AmazonS3> {
        let checksum =
            HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(bytes))).map_err(io::Error::other)?;
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", checksum);

        let options = ClientOptions::new().with_allow_http(true).with_default_headers(headers);
        Ok(self.0.clone().with_client_options(options).build()?)
    }

    /// Services without `DeleteObjects` refuse it in many ways, so any failure leads to one request for each key.
    pub(crate) async fn delete(self, keys: Vec<Key>) -> Result<()> {
        let keys = futures::stream::iter(keys);
        let bulk =
            self.0.clone().with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() }).build()?;
        if bulk.delete_stream(keys.clone().map(Ok).boxed()).try_collect::<Vec<_>>().await.is_ok() {
            return Ok(());
        }

        let mut results = self.0.with_disable_bulk_delete(true).build()?.delete_stream(keys.map(Ok).boxed());
        while let Some(result) = results.next().await {
            if !result.as_ref().is_err_and(is_absent) {
                result?;
            }
        }
        Ok(())
    }
}

/// A proxy or a missing bucket also gives status 404, so the status does not prove that an object is absent.
pub(crate) fn is_absent(error: &Error) -> bool {
    matches!(error, Error::NotFound { source, .. } if source.to_string().contains("NoSuchKey"))
}

/// Whether the server has answered that the request may succeed later. The library has only a text for the status.
pub(crate) fn is_busy(error: &Error) -> bool {
    let text = error.to_string();
    [429, 500, 502, 503, 504].iter().any(|status| text.contains(&format!("status code: {status}")))
}
