//! Blobs: messages, their parts, and uploads (RFC 8620 §6).
//!
//! An id is `M` and a message id, `U` and a random number, or `S` and the hash of a Sieve script. Each `-N` after it
//! selects a part. An upload is a file in the account's directory, encrypted like mail, so any node of the site finds it. It is not replicated.

use std::time::{Duration, SystemTime};

use account::{MessageView, ReadError, Reader};
use futures::future::BoxFuture;
use model::rights::Right;
use model::{MailboxId, MessageId};
use nfs_compat::publish::publish;
use store::uploads;

use crate::email::{decoded, leaves, parse_message};
use crate::standard::{email_id, parse_id};
use crate::{Account, Error, Files, Host, Result, Work};

/// The depth of messages within messages that an id can reach.
const LEVELS_MAX: usize = 8;
/// Beyond these limits, a user's oldest uploads go first.
const UPLOADS_MAX: usize = 1000;
const LARGEST_UPLOADS_MAX: u64 = 8;

pub(crate) fn message_blob(id: MessageId) -> String {
    format!("M{id}")
}

/// With CRLF line ends. Blocking.
pub(crate) fn read_message(
    reader: &Reader,
    mailbox: MailboxId,
    message: &MessageView,
) -> std::result::Result<Vec<u8>, ReadError> {
    let size = usize::try_from(message.wire_size).unwrap_or(usize::MAX);
    let wire = reader.open(mailbox, message)?.read_all(size)?;
    if wire.len() == size { Ok(wire) } else { Err(ReadError::Gone) }
}

/// Follows the part numbers of a blob id.
fn descend(mut content: Vec<u8>, path: &[usize]) -> Option<Vec<u8>> {
    for number in path {
        let wire = if message::wire::is_wire(&content) { content } else { message::wire::convert(&content) };
        content = decoded(leaves(&parse_message(&wire)).get(number.checked_sub(1)?)?, &wire);
    }
    Some(content)
}

impl Account {
    /// Only the user who made an upload can name it, also in a shared account.
    fn upload_prefix(&self) -> String {
        format!("{}{}-", uploads::PREFIX, &blake3::hash(self.user().as_bytes()).to_hex()[..32])
    }

    /// Returns `None` if the user has no such blob in this account.
    pub fn download<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>>> {
        Box::pin(async move {
            if id.starts_with(crate::sieve::BLOB_PREFIX) && !self.is_visited() {
                return Ok(crate::sieve::blob(&*self.host.snapshot()?, id));
            }

            let mut levels = id.split('-');
            let base = levels.next().unwrap_or_default();
            let path: Option<Vec<usize>> =
                levels.take(LEVELS_MAX + 1).map(|number| number.parse().ok()).collect();
            let Some(path) = path.filter(|path| path.len() <= LEVELS_MAX) else { return Ok(None) };

            if let Some(number) = base.strip_prefix('U').filter(|number| parse_id(number).is_some()) {
                let name = format!("{}{number}", self.upload_prefix());
                let bytes_max = self.options.message_bytes_max;
                let read = move |host: &dyn Host| {
                    Ok(host.files().read(&name, bytes_max)?.and_then(|content| descend(content, &path)))
                };
                return self.blocking(Work::Lookup, read).await;
            }

            let Some(id) = base.strip_prefix('M').and_then(email_id) else { return Ok(None) };
            let source = self.with_index(move |_, scope, index| {
                Ok(index.emails.email(id).and_then(|email| email.source(scope)))
            });
            let Some((mailbox, message)) = source.await? else { return Ok(None) };
            self.blocking(Work::Read(message.wire_size), move |host| {
                match read_message(&host.reader()?, mailbox, &message) {
                    Ok(wire) => Ok(descend(wire, &path)),
                    Err(ReadError::Gone) => Ok(None),
                    Err(error @ (ReadError::Failed(_) | ReadError::Unavailable(_))) => Err(error.into()),
                }
            })
            .await
        })
    }

    /// Stores the content durably, and returns its blob id.
    pub fn upload(&self, content: Vec<u8>) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move {
            self.check_size(content.len())?;
            let scope = self.scope()?;
            if !scope.nodes().any(|(id, _)| scope.rights(id).contains(Right::Insert)) {
                return Err(Error::no_right());
            }

            let number = format!("{:032x}", rand::random::<u128>());
            let id = format!("U{number}");
            let prefix = self.upload_prefix();
            let room = (LARGEST_UPLOADS_MAX * self.options.message_bytes_max as u64)
                .saturating_sub(content.len() as u64);
            self.blocking(Work::Lookup, move |host| {
                let files = host.files();
                files.create_directory()?;
                remove_uploads(host, &prefix, UPLOADS_MAX - 1, room)?;

                let name = format!("{prefix}{number}");
                let sealed = files.encoding.seal(&files.directory.join(&name), &content)?;
                Ok(publish(&*files.fs, &files.directory, &name, &sealed)?)
            })
            .await?;
            Ok(id)
        })
    }
}

/// Of the uploads with this prefix, keeps the newest that are within the limits and have not expired.
fn remove_uploads(host: &dyn Host, prefix: &str, count_max: usize, bytes_max: u64) -> nfs_compat::Result<()> {
    let Files { fs, directory, .. } = host.files();
    let expiry = (SystemTime::UNIX_EPOCH + Duration::from_micros(host.now().unix_us)) - uploads::KEPT_FOR;

    let mut uploads = Vec::new();
    for entry in fs.read_dir(&directory)? {
        let name = entry.name.to_string_lossy();
        let path = directory.join(&entry.name);
        if name.starts_with(prefix)
            && let Ok(metadata) = fs.metadata(&path)
        {
            uploads.push((std::cmp::Reverse(metadata.modified), metadata.length, path));
        }
    }
    uploads.sort();

    let mut bytes = 0;
    for (position, (modified, length, path)) in uploads.into_iter().enumerate() {
        bytes += length;
        if position >= count_max || bytes > bytes_max || modified.0 < expiry {
            // A concurrent upload may have removed it.
            fs.unlink_auxiliary(&path)
                .or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })?;
        }
    }
    Ok(())
}
