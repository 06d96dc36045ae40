//! A private S3 server for a fixture. The archive holds the objects as plain files, so it does not depend on the
//! server's version.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use jepsen::external::run_ok;
use testkit::databases::DatabaseProcess;

use crate::deployment::{Deployment, TIMEOUT};

const COPY: &str = "data/bucket";
const CURL_OPTIONS: &str = "-fsS --create-dirs --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 --user roost:roost-secret \
    --header x-amz-content-sha256:UNSIGNED-PAYLOAD";

pub(super) struct Bucket(DatabaseProcess);

impl Bucket {
    pub(super) fn start() -> Result<Self> {
        DatabaseProcess::minio(false).map(Self).context("this fixture needs MinIO")
    }

    fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.0.port).into()
    }

    pub(super) fn settings(&self) -> String {
        testkit::storage::bucket_keys(self.address())
    }

    pub(super) fn download(&self, deployment: &Deployment) -> Result<()> {
        let files = files_below(self.0.path("data/mail").as_ref())?;
        // MinIO makes a directory with this file for each object.
        for key in files.lines().filter_map(|file| file.strip_suffix("/xl.meta")) {
            self.transfer("--output", deployment, key)?;
        }
        Ok(())
    }

    pub(super) fn upload(&self, deployment: &Deployment) -> Result<()> {
        for key in files_below(&deployment.path(COPY))?.lines() {
            self.transfer("--upload-file", deployment, key)?;
        }
        Ok(())
    }

    fn transfer(&self, option: &str, deployment: &Deployment, key: &str) -> Result<()> {
        let file = deployment.path(COPY).join(key).display().to_string();
        let url = format!("http://{}/mail/{key}", self.address());
        let arguments: Vec<&str> = CURL_OPTIONS.split(' ').chain([option, &file, &url]).collect();
        run_ok("curl", &arguments, TIMEOUT).map(drop)
    }
}

/// One relative path on each line.
fn files_below(directory: &Path) -> Result<String> {
    let directory = directory.display().to_string();
    let found = run_ok("find", &[directory.as_str(), "-type", "f", "-printf", "%P\n"], TIMEOUT)?;
    ensure!(!found.stdout.is_empty(), "{directory} has no objects");
    Ok(String::from_utf8(found.stdout)?)
}
