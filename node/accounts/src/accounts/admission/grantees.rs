//! Finds out whom the names in a change of an ACL stand for.

use std::sync::Arc;

use account::Refused;
use account::api::acl::Grant;
use auth::UserName;
use model::MailboxName;
use model::rights::{AclSubject, Identifier};

use crate::accounts::Account;
use crate::volume::io_pool::{IoClass, Whose};

impl Account {
    /// Repeats each grant to an alias for the account's own name, under which rights are checked.
    pub(super) async fn resolve_grantees(
        &self,
        mailbox: &MailboxName,
        grants: &mut Vec<Grant>,
    ) -> Result<(), Refused> {
        for grant in grants.clone() {
            let Identifier { subject, is_negative } = Identifier::of_stored(&grant.identifier);
            let AclSubject::User(name) = &subject else { continue };
            self.import_deletion(name).await?;

            let user = match self.shared.auth.lookup(name).await {
                Ok(Some(found)) if found.user.as_str() != name && found.account != self.key => found.user,
                Ok(_) => continue,
                // A share can be revoked even if its user's entry is broken.
                Err(_) if self.is_in_acl(mailbox, &subject) => continue,
                Err(why) => return Err(Refused::Unavailable(why.to_string())),
            };

            // A user named `anyone` must not stand for everybody.
            let subject = AclSubject::User(user.to_string());
            if Identifier::of_stored(user.as_str()).subject == subject {
                self.import_deletion(user.as_str()).await?;
                grants.push(Grant { identifier: Identifier { subject, is_negative }.to_string(), ..grant });
            }
        }
        Ok(())
    }

    fn is_in_acl(&self, mailbox: &MailboxName, subject: &AclSubject) -> bool {
        let Some(snapshot) = self.snapshot() else { return false };
        let list = snapshot.by_name(mailbox).and_then(|entry| snapshot.access.get(entry.view.as_ref()?.id));
        list.is_some_and(|list| {
            list.iter().any(|(listed, _)| Identifier::of_stored(listed).subject == *subject)
        })
    }

    /// A deletion by release 0.2.0 is found only by name. If it were found after the grant, it would end the share.
    async fn import_deletion(&self, name: &str) -> Result<(), Refused> {
        let Ok(user) = UserName::parse(name, None) else { return Ok(()) };
        let directory = Arc::clone(&self.shared.directory);
        let import = move || -> nfs_compat::Result<()> {
            let known = directory.catalog.read().named(&user);
            if directory.complete(known.clone())?.record != known.record {
                directory.recover(known)?;
            }
            Ok(())
        };

        let imported = self.shared.threads.run(Whose::Node, IoClass::Site, import).await;
        let imported = imported.map_err(|why| Refused::Unavailable(why.to_string()))?;
        imported.map_err(|error| Refused::Unavailable(error.to_string()))
    }
}
