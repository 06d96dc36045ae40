//! Computes each user's quota. Dovecot-style fields in the user database override `[quota]`. If `[quota]`
//! sets no limit, the limits from the previous server's `maildirsize` take its place.
//!
//! Invariants:
//! - A limit that a user's rules do not mention keeps its default. An invalid rule for the account defers
//!   new mail, but the user can still read and delete. One for a mailbox only loses its allowance.
//! - The user database is read on every login, delivery or command for the account. The result applies from
//!   the next message, in all sessions.

pub mod ledger;
pub mod reports;
mod rule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use account::snapshot::quota::{GroupQuota, MailboxAllowance, Quota, QuotaAmount, QuotaLimits};
use config::Config;
use model::user_pattern::ascii_domain;
use model::{AccountId, MailboxName};
use parking_lot::Mutex;
use store::dovecot::MaildirQuota;

use crate::accounts::Account;
use ledger::{RestOfGroup, UsageLedger};
use rule::{Limit, QuotaValue, Rule};

/// Optional prefix of user database fields.
const PREFIX: &str = "userdb_";
const GROUP: &str = "quota_group";
const GROUP_RULE: &str = "quota_group_rule";
/// Maximum rules per user: `quota_rule`, `quota_rule2` and so on.
const RULES_MAX: usize = 100;

/// The default quota settings.
pub struct Quotas {
    all: Quota,
    grace_percent: u32,
    grace_bytes: Option<u64>,
    /// `quota.rules`, under the names of the fields that override them.
    rules: BTreeMap<String, String>,
    /// `quota.group_rule_field`.
    group_rule_field: String,
}

/// One account's limits.
pub struct AccountQuota {
    pub limits: Arc<QuotaLimits>,
    /// False until the limits are the user's.
    is_applied: AtomicBool,
    /// The rule errors that were last logged.
    logged_errors: Mutex<Vec<String>>,
    reported: Mutex<Option<(QuotaAmount, MaildirQuota)>>,
}

impl AccountQuota {
    pub(super) fn new(ledger: Arc<UsageLedger>, account: AccountId) -> Self {
        Self {
            limits: Arc::new(QuotaLimits::new(Box::new(RestOfGroup { ledger, account }))),
            is_applied: AtomicBool::new(false),
            logged_errors: Mutex::default(),
            reported: Mutex::default(),
        }
    }
}

impl Quotas {
    pub fn new(config: &Config) -> Self {
        let quota = &config.quota;
        let all = Quota {
            bytes: limit(quota.storage.0),
            messages: limit(quota.messages.into()),
            ..Quota::default()
        };
        let name =
            |number: usize| if number == 1 { "quota_rule".to_owned() } else { format!("quota_rule{number}") };
        let rules = (1..).map(name).zip(quota.rules.iter().cloned()).collect();
        Self {
            all,
            grace_percent: quota.grace_percent,
            grace_bytes: quota.grace.map(|size| size.0),
            rules,
            group_rule_field: quota.group_rule_field.clone(),
        }
    }

    /// The errors in `quota.rules`.
    pub fn rule_errors(&self) -> Vec<String> {
        self.resolve(&BTreeMap::new(), None).1
    }

    /// How far the last delivery may exceed this storage limit.
    pub fn grace(&self, limit: Option<u64>) -> u64 {
        limit.map_or(0, |limit| self.grace_bytes.unwrap_or_else(|| percent(limit, self.grace_percent.into())))
    }

    /// Updates an account's quota from its user database `fields`. Called whenever the account is looked up
    /// for use.
    pub fn apply(&self, account: &Account, user: &str, fields: &BTreeMap<String, String>) {
        let legacy = account.snapshot().and_then(|snapshot| snapshot.metadata.legacy.quota());
        let own = &account.quota;
        let (quota, errors) = self.resolve(fields, legacy);
        let has_changed = *own.limits.current() != quota;
        if has_changed {
            own.limits.set(quota);
            account.report_usage();
        }

        let is_first = !own.is_applied.swap(true, Ordering::AcqRel);
        if has_changed || is_first {
            // The guard keeps the owner from counting a later snapshot first.
            account.snapshot.borrow().iter().for_each(|snapshot| account.count_usage(snapshot));
        }

        let mut told = own.logged_errors.lock();
        if *told != errors {
            for error in &errors {
                tracing::warn!(user, "invalid quota rule in the user database: {error}");
            }
            *told = errors;
        }
    }

    /// Returns a user's quota and the errors in their rules.
    pub fn resolve(
        &self,
        fields: &BTreeMap<String, String>,
        legacy: Option<MaildirQuota>,
    ) -> (Quota, Vec<String>) {
        let mut quota = self.all.clone();
        let mut errors = Vec::new();
        if !quota.is_limited()
            && let Some(legacy) = legacy
        {
            quota.bytes = limit(legacy.bytes);
            quota.messages = limit(legacy.messages);
        }

        let mut shares: BTreeMap<MailboxName, Vec<Limit>> = BTreeMap::new();
        for (key, text) in quota_fields(fields, &self.rules) {
            match Rule::parse(&key, text) {
                Ok(Rule { mailbox: Some(mailbox), limits }) => {
                    shares.entry(mailbox).or_default().extend(limits)
                }
                Ok(Rule { mailbox: None, limits }) => {
                    for limit in &limits {
                        limit_all(&mut quota, limit);
                    }
                }
                Err(why) => {
                    let error = format!("{key}={text}: {why}");
                    if !rule::names_mailbox(text) {
                        quota.invalid_rule = Some(error.clone());
                    }
                    errors.push(error);
                }
            }
        }

        quota.grace_bytes = self.grace(quota.bytes);
        // Per-mailbox percentages depend on the final account limits.
        quota.mailboxes = shares.into_iter().map(|(name, limits)| share(&quota, name, &limits)).collect();

        if let Err(error) = self.join_group(&mut quota, fields) {
            quota.invalid_rule = Some(error.clone());
            errors.push(error);
        }
        (quota, errors)
    }

    /// A group whose rule is invalid still counts the account.
    fn join_group(&self, quota: &mut Quota, fields: &BTreeMap<String, String>) -> Result<(), String> {
        let value = |key: &str| field(fields, key).map(|text| text.trim()).filter(|text| !text.is_empty());
        let Some(name) = value(GROUP) else { return Ok(()) };
        let group =
            quota.group.insert(GroupQuota { name: ascii_domain(name).into(), ..GroupQuota::default() });

        let keys = [self.group_rule_field.as_str(), GROUP_RULE];
        let Some((key, text)) = keys.into_iter().find_map(|key| Some((key, value(key)?))) else {
            return Ok(());
        };
        let rule = Rule::parse(key, text).map_err(|why| format!("{key}={text}: {why}"))?;
        if rule.mailbox.is_some() {
            return Err(format!(
                "{key}={text}: the rule of a group is for all mailboxes, so write * before the colon"
            ));
        }

        let mut shared = Quota::default();
        for limit in &rule.limits {
            limit_all(&mut shared, limit);
        }
        group.bytes = shared.bytes;
        group.messages = shared.messages;
        group.grace_bytes = self.grace(shared.bytes);
        Ok(())
    }
}

/// In Dovecot, 0 means unlimited.
fn limit(number: u64) -> Option<u64> {
    (number > 0).then_some(number)
}

fn percent(of: u64, percent: u64) -> u64 {
    let part = u128::from(of) * u128::from(percent) / 100;
    u64::try_from(part).unwrap_or(u64::MAX)
}

fn field<'a>(fields: &'a BTreeMap<String, String>, key: &str) -> Option<&'a String> {
    fields.get(&format!("{PREFIX}{key}")).or_else(|| fields.get(key))
}

/// A user's quota fields, in the order in which they apply.
fn quota_fields<'a>(
    fields: &'a BTreeMap<String, String>,
    defaults: &'a BTreeMap<String, String>,
) -> Vec<(String, &'a str)> {
    let field = |key: String| {
        let text = field(fields, &key).or_else(|| defaults.get(&key))?;
        Some((key, text.as_str()))
    };

    // Numbered rules end at the first gap.
    let further = (2..=RULES_MAX).map_while(|number| field(format!("quota_rule{number}")));
    let rules = field("quota_rule".to_owned()).into_iter().chain(further);
    let settings = [rule::STORAGE_SIZE, rule::MESSAGE_COUNT].into_iter();
    let all = rules.chain(settings.filter_map(|key| field(key.to_owned())));
    all.filter(|(_, text)| !text.trim().is_empty()).collect()
}

fn limit_all(quota: &mut Quota, of: &Limit) {
    match of {
        Limit::Bytes(number) => quota.bytes = limit(number.resolve(quota.bytes)),
        Limit::Messages(number) => quota.messages = limit(number.resolve(quota.messages)),
        Limit::Ignored => {
            quota.bytes = None;
            quota.messages = None;
        }
    }
}

/// A mailbox's extra allowance on top of the account's limits.
fn share(quota: &Quota, name: MailboxName, limits: &[Limit]) -> (MailboxName, MailboxAllowance) {
    let mut more = QuotaAmount::default();
    for limit in limits {
        match limit {
            Limit::Bytes(number) => more.bytes = number.resolve(quota.bytes),
            Limit::Messages(number) => more.messages = number.resolve(quota.messages),
            Limit::Ignored => return (name, MailboxAllowance::Exempt),
        }
    }
    (name, MailboxAllowance::More(more))
}

impl QuotaValue {
    /// Returns the absolute value, or the percentage of `limit`.
    fn resolve(self, limit: Option<u64>) -> u64 {
        match self {
            Self::Plain(number) => number,
            Self::Percent(part) => limit.map_or(0, |limit| percent(limit, part)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &[(&str, &str)]) -> BTreeMap<String, String> {
        text.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn quotas() -> Quotas {
        let all = Quota { bytes: Some(1000), ..Quota::default() };
        Quotas {
            all,
            grace_percent: 10,
            grace_bytes: None,
            rules: BTreeMap::new(),
            group_rule_field: "quota2_rule".into(),
        }
    }

    fn limits(text: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let (quota, errors) = quotas().resolve(&fields(text), None);
        assert_eq!(errors, Vec::<String>::new());
        (quota.bytes, quota.messages)
    }

    #[test]
    fn user_rules_override_the_configured_defaults() {
        assert_eq!(limits(&[]), (Some(1000), None));
        assert_eq!(limits(&[("userdb_quota_rule", "*:storage=1G")]), (Some(1 << 30), None));
        assert_eq!(limits(&[("quota_rule", "*:bytes=5k:messages=10")]), (Some(5120), Some(10)));
        // The default unit of `storage` is kilobytes.
        assert_eq!(limits(&[("quota_rule", "*:storage=7")]), (Some(7168), None));
        assert_eq!(limits(&[("quota_rule", "*:storage=0")]), (None, None));
        assert_eq!(limits(&[("quota_rule", "*:messages=10")]), (Some(1000), Some(10)));
        let both = [("userdb_quota_rule", "*:storage=1M"), ("userdb_quota_rule2", "*:messages=3")];
        assert_eq!(limits(&both), (Some(1 << 20), Some(3)));
        // Dovecot 2.4.
        let settings = [("userdb_quota_storage_size", "2M"), ("userdb_quota_message_count", "8")];
        assert_eq!(limits(&settings), (Some(2 << 20), Some(8)));
        assert_eq!(limits(&[("quota_storage_size", "unlimited")]), (None, None));
    }

    #[test]
    fn maildirsize_applies_only_without_other_limits() {
        let limits = |quotas: &Quotas, text| {
            let (quota, _) = quotas.resolve(&fields(text), Some(MaildirQuota { bytes: 70, messages: 0 }));
            (quota.bytes, quota.messages)
        };
        let unlimited = Quotas { all: Quota::default(), ..quotas() };
        assert_eq!(limits(&unlimited, &[]), (Some(70), None));
        assert_eq!(limits(&unlimited, &[("quota_rule", "*:storage=0")]), (None, None));
        assert_eq!(limits(&quotas(), &[]), (Some(1000), None));
    }

    #[test]
    fn mailbox_rules_add_an_allowance_or_exempt_the_mailbox() {
        let rules = [
            ("quota_rule", "Trash:storage=+10%%"),
            ("quota_rule2", "*:storage=100M"),
            ("quota_rule3", "Spam:ignore"),
            ("quota_rule4", "Sent:bytes=+5"),
            ("quota_rule5", "Sent:messages=+2"),
        ];
        let (quota, errors) = quotas().resolve(&fields(&rules), None);
        let share = |name| quota.mailboxes[&MailboxName::new(name).unwrap()];
        assert_eq!(errors, Vec::<String>::new());
        assert_eq!(share("Trash"), MailboxAllowance::More(QuotaAmount { bytes: 10 << 20, messages: 0 }));
        assert_eq!(share("Spam"), MailboxAllowance::Exempt);
        assert_eq!(share("Sent"), MailboxAllowance::More(QuotaAmount { bytes: 5, messages: 2 }));
        assert_eq!((quota.bytes, quota.grace_bytes), (Some(100 << 20), 10 << 20));
    }

    #[test]
    fn a_group_has_one_name_in_any_spelling_and_the_first_rule_that_is_set() {
        let group = |text: &[(&str, &str)]| {
            let (quota, _) = quotas().resolve(&fields(text), None);
            let group = quota.group.map(|group| (group.name.to_string(), group.bytes));
            (group, quota.invalid_rule.is_some())
        };
        let named = |bytes| Some(("xn--bro-hoa.example".to_owned(), bytes));
        let name = ("userdb_quota_group", " BÜRO.example ");

        assert_eq!(group(&[name]), (named(None), false));
        assert_eq!(group(&[name, ("quota_group_rule", "*:storage=5k")]), (named(Some(5120)), false));
        assert_eq!(
            group(&[name, ("quota_group_rule", "*:bytes=1"), ("quota2_rule", "*:bytes=2")]).0,
            named(Some(2))
        );
        assert_eq!(group(&[("quota_group", ""), ("quota_group_rule", "*:bytes=1")]), (None, false));
        for invalid in ["5G", "Trash:bytes=1", "*:bytes=lots"] {
            assert_eq!(group(&[name, ("quota_group_rule", invalid)]), (named(None), true), "{invalid}");
        }
    }

    #[test]
    fn a_limit_without_a_value_keeps_its_default() {
        for text in ["", " ", "*:storage=", "*:bytes=:messages="] {
            assert_eq!(limits(&[("quota_rule", text)]), (Some(1000), None), "{text}");
        }
    }

    #[test]
    fn a_maildir_quota_definition_is_read() {
        assert_eq!(limits(&[("quota_rule", "*:backend=5000S,10C")]), (Some(5000), Some(10)));
    }

    #[test]
    fn an_invalid_rule_is_reported_and_stops_new_mail_unless_it_is_for_a_mailbox() {
        for text in [
            "*",
            "storage=1G",
            "*:storage=lots",
            "*:storage=1X",
            "*:storage=-1",
            "*:storage=10%",
            "*:storage=+1G",
            "*:messages=3:storage=99999999999T",
            "*:backend=1000X",
            "Trash/*:ignore",
            "Trash:storage=-10%",
            "a//b:ignore",
        ] {
            let (quota, errors) = quotas().resolve(&fields(&[("quota_rule", text)]), None);
            assert_eq!(quota.invalid_rule.is_some(), text.starts_with(['*', 's']), "{text}");
            assert_eq!((quota.bytes, quota.messages), (Some(1000), None), "{text}");
            assert!(quota.mailboxes.is_empty(), "{text}");
            assert!(errors.len() == 1 && errors[0].starts_with("quota_rule="), "{text}: {errors:?}");
        }
    }
}
