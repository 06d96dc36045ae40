//! `[quota]`: default limits, warnings and the policy service's answers.

use crate::check::check_command;
use crate::file::Reader;
use crate::key::{Copied, Reload};
use crate::section::{Tables, section};
use crate::value::{QuotaResource, Size};

section! {
    /// `[quota]`
    Quota requires [] {
        /// The name that `roost doveadm quota get` prints.
        name: String = "User quota".to_owned(),
        /// Maximum bytes per account. "0" means no limit. Dovecot's quota_rule field in the user database
        /// overrides it.
        #[key(reload = Reload::Live)]
        storage: Size = Size(0),
        /// Maximum messages per account. 0 means no limit. The user database can override it.
        #[key(reload = Reload::Live)]
        messages: u32 = 0,
        /// Percentage by which the last delivered message may exceed the storage quota.
        #[key(reload = Reload::Live)]
        grace_percent: u32 = 10,
        /// Whether delivery to a full account fails temporarily (452), so that the MTA retries, instead of
        /// bouncing (552).
        #[key(reload = Reload::Live)]
        full_tempfail: bool = false,
        /// With `false`, delivered mail is stored even in a full account. Clients still cannot add any.
        #[key(reload = Reload::Live)]
        limits_deliveries: bool = true,
        /// The grace as a size. It replaces grace_percent.
        #[key(reload = Reload::Live)]
        grace: Option<Size> = None,
        /// Defaults for the fields quota_rule, quota_rule2 and so on, such as "Trash:storage=+100M".
        #[key(reload = Reload::Live)]
        rules: Vec<String> = Vec::new(),
        /// The field of the user database that has the limits of a user's quota_group, such as Dovecot's quota2_rule.
        /// A user without it gets quota_group_rule.
        #[key(reload = Reload::Live)]
        group_rule_field: String = "quota_group_rule".to_owned(),
        /// The dictionary that receives priv/quota/storage and priv/quota/messages after each change.
        #[key(copied = Copied::AtFirst)]
        report_to: Option<String> = None,
        /// Whether to keep the file maildirsize up to date, for panels that read it.
        maildirsize: bool = false,
        /// The policy service's action for a message that fits.
        #[key(reload = Reload::Live)]
        policy_success: String = "DUNNO".to_owned(),
        /// Its action for an unknown recipient.
        #[key(reload = Reload::Live)]
        policy_nouser: String = "DUNNO".to_owned(),
        /// Its action for a full account.
        #[key(reload = Reload::Live)]
        policy_overquota: String = "552 5.2.2 Mailbox is full".to_owned(),
        /// Its action for a message that is larger than the whole quota. Defaults to policy_overquota.
        #[key(reload = Reload::Live)]
        policy_toolarge: Option<String> = None,
        /// Programs to run when usage crosses a threshold. Only the first entry that a change crosses runs.
        #[key(copied = Copied::AtFirst)]
        warning: Tables<QuotaWarning> = Tables::default(),
    }
}

section! {
    /// `[[quota.warning]]`
    QuotaWarning requires ["percent", "command"] {
        /// The threshold, as a percentage of the account's limit.
        percent: u32 = 0,
        /// "storage" or "messages".
        resource: QuotaResource = QuotaResource::Storage,
        /// If `true`, the program runs when usage falls below the threshold.
        below: bool = false,
        /// The program's absolute path and its arguments, which may contain %u, %n and %d.
        command: Vec<String> = Vec::new(),
    }
}

pub(super) fn check(quota: &Quota, reader: &mut Reader<'_>) {
    for (index, warning) in quota.warning.iter().enumerate() {
        check_command(&warning.command, &format!("quota.warning[{index}].command"), reader);
    }

    let mut actions = [&quota.policy_success, &quota.policy_nouser, &quota.policy_overquota]
        .into_iter()
        .chain(&quota.policy_toolarge);
    if actions.any(|action| action.is_empty() || action.contains(char::is_control)) {
        reader.complain_at("quota", "each policy action must be one line, such as \"DUNNO\"");
    }
}
