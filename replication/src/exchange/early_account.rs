//! Lets a peer's rename take a name whose account here is only the renamed user's early one.
//!
//! If the user database changes first, mail for the new name opens an account that no pattern may share. The rename
//! merges or displaces it, but a peer must not reach a private account that way. So this site's own user database has to agree.

use catalog::{AccountRecord, NamingCause};
use model::user::UserName;

use crate::error::ReplicationError;
use crate::host::Host;
use crate::peer::policy::PeerPolicy;
use crate::time;

impl PeerPolicy {
    /// Like [`Self::check_changes`], with the exception for an early account.
    pub(crate) async fn check_record(
        &self,
        host: &dyn Host,
        record: &AccountRecord,
    ) -> Result<(), ReplicationError> {
        let checked = self.check_changes(&host.catalog().read(), record, None);
        if !matches!(checked, Err(ReplicationError::NotAccepted)) {
            return checked;
        }

        let early = early_account(host, record).await?;
        self.check_changes(&host.catalog().read(), record, early.as_ref())
    }
}

/// The key of the account that the record's last rename replaces, if this site's user database has followed the rename.
async fn early_account(
    host: &dyn Host,
    record: &AccountRecord,
) -> Result<Option<UserName>, auth::Unavailable> {
    let Some(naming) = record.namings.last() else { return Ok(None) };
    let NamingCause::Renamed { from, .. } = &naming.cause else { return Ok(None) };
    let known = host.catalog().read().entry(&record.key).record;
    let holder = host.catalog().read().named(record.name()).record;
    if !known.exists()
        || known.name() != from
        || !naming.replaces(&holder.current())
        || !holder.is_early_use_by(&known, time::unix_us())
    {
        return Ok(None);
    }

    let has_old_user = host.auth().unresolved(from).await?.is_some_and(|old| old.user == *from);
    let has_new_user = host.auth().unresolved(record.name()).await?.is_some();
    Ok((has_new_user && !has_old_user).then_some(holder.key))
}
