//! `[mail.objects]`: the site's S3 bucket.

use auth::passdb::SecretText;

use super::Mail;
use crate::check::is_url;
use crate::file::Reader;
use crate::key::{Copied, Scope};
use crate::named::CaFile;
use crate::section::section;
use crate::value::{AccessKeyId, MailFormat, Size};

section! {
    /// `[mail.objects]`
    #[key(copied = Copied::WithinSite)]
    Objects requires [] {
        /// The site's bucket, as "s3://BUCKET" or "s3://BUCKET/PREFIX".
        url: Option<String> = None,
        /// The https:// or http:// address of the server. The default is AWS.
        endpoint: Option<String> = None,
        /// The region that requests are signed for.
        region: String = "us-east-1".to_owned(),
        /// The id of the access key, or "file:PATH" or "env:NAME".
        access_key: Option<AccessKeyId> = None,
        /// The secret of the access key, or "file:PATH" or "env:NAME".
        secret_key: Option<SecretText> = None,
        /// A CA for the server's certificate, in addition to the system's.
        ca: Option<CaFile> = None,
        /// The space for copies of recently used objects, in node.state_dir.
        #[key(scope = Scope::SiteOrNode)]
        cache: Size = Size::mebibytes(10 << 10),
    }
}

pub(super) fn check(mail: &Mail, reader: &mut Reader<'_>) {
    let objects = &mail.objects;
    if mail.format == MailFormat::Objects && objects.url.is_none() {
        reader.complain_at("mail.format", "this format needs mail.objects.url");
    }

    if objects.url.as_ref().is_some_and(|url| !is_url(url, &["s3"])) {
        reader.complain_at("mail.objects.url", "write it as \"s3://BUCKET/PREFIX\"");
    }
    if objects.endpoint.as_ref().is_some_and(|url| !is_url(url, &["http", "https"])) {
        reader.complain_at("mail.objects.endpoint", "write an https:// or http:// address");
    }
    if objects.url.is_some() && (objects.access_key.is_none() || objects.secret_key.is_none()) {
        reader.complain_at("mail.objects.url", "a bucket needs access_key and secret_key");
    }
}
