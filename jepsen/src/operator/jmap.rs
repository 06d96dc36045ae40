//! The JMAP clients. Each keeps a cache across the operator's actions, and takes it to any node of either site.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::json;
use testkit::client::Failure;
use testkit::client::jmap::Jmap;

use super::clients::{Clients, FOLDER, identify, text};
use super::model::{MessageId, Person, password};
use super::site::{PATIENCE, SiteId};

/// The ids in one page of changes.
const PAGE: usize = 20;

impl Clients {
    fn jmap(&self, site: SiteId, person: &Person) -> Result<Jmap> {
        Ok(Jmap::login(self.next_node(site).jmap, &person.address(), &password(person.id), PATIENCE)?)
    }

    pub(super) fn sync_by_jmap(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut client = self.jmap(site, person)?;
        let mut cache = self.caches.lock().remove(&person.id).unwrap_or_default();
        let verified = cache.sync(&mut client, PAGE).and_then(|_| cache.verify(&mut client));
        self.caches.lock().insert(person.id, cache);
        verified?;

        let mut found = BTreeSet::new();
        let accounts = client.session["accounts"].as_object().cloned().unwrap_or_default();
        for (account, _) in accounts {
            client.account = account;
            let emails = client.call("Email/get", json!({ "properties": ["blobId"] }))?;
            for blob in
                emails["list"].as_array().into_iter().flatten().filter_map(|email| email["blobId"].as_str())
            {
                let message = identify(&client.download(blob)?)?;
                self.model.lock().check_access(person.id, site, message)?;
                found.insert(message);
            }
        }
        Ok(found)
    }

    pub(super) fn file_by_jmap(&self, site: SiteId, person: &Person) -> Result<BTreeSet<MessageId>> {
        let mut client = self.jmap(site, person)?;
        let mailboxes = client.call("Mailbox/get", json!({}))?;
        let named = |name: &str| {
            mailboxes["list"].as_array()?.iter().find(|mailbox| mailbox["name"] == name)?["id"].as_str()
        };
        let Some(inbox) = named("INBOX") else { return Ok([].into()) };

        let message = self.model.lock().new_message(person.id, site);
        let import =
            json!({ "blobId": client.upload(text(message).as_bytes())?, "mailboxIds": { inbox: true } });
        let imported = client.call("Email/import", json!({ "emails": { "e": import } }))?;
        let id =
            imported["created"]["e"]["id"].as_str().ok_or_else(|| Failure::Refused(imported.to_string()))?;
        self.model.lock().acknowledge(message)?;

        if let Some(folder) = named(FOLDER) {
            client.call("Email/set", json!({ "update": { id: { "mailboxIds": { folder: true } } } }))?;
        }
        Ok([message].into())
    }
}
