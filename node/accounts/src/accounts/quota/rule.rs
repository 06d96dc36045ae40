//! Parses quota rules in Dovecot's syntax: `*:storage=1G:messages=1000`, `Trash:storage=+10%%`,
//! `Spam:ignore`.

use model::MailboxName;

/// Dovecot 2.4 expresses the same limits with these two settings.
pub(super) const STORAGE_SIZE: &str = "quota_storage_size";
pub(super) const MESSAGE_COUNT: &str = "quota_message_count";

pub(super) struct Rule {
    /// `None` for the whole account.
    pub(super) mailbox: Option<MailboxName>,
    pub(super) limits: Vec<Limit>,
}

#[derive(Clone, Copy)]
pub(super) enum Limit {
    Bytes(QuotaValue),
    Messages(QuotaValue),
    /// Usage is not counted.
    Ignored,
}

#[derive(Clone, Copy)]
pub(super) enum QuotaValue {
    Plain(u64),
    /// A percentage of the account's limit.
    Percent(u64),
}

impl Rule {
    /// Parses the value of the user database field `key`.
    pub(super) fn parse(key: &str, text: &str) -> Result<Self, String> {
        let text = text.trim();
        let setting = |number: Result<QuotaValue, String>, limit: fn(QuotaValue) -> Limit| {
            number.map(|number| Self { mailbox: None, limits: vec![limit(number)] })
        };
        match key {
            STORAGE_SIZE => return setting(size(text), Limit::Bytes),
            MESSAGE_COUNT => return setting(size(text), Limit::Messages),
            _ => {}
        }

        let (mailbox, limits) =
            text.split_once(':').ok_or("write MAILBOX:LIMIT, with * for all mailboxes")?;
        let mailbox = match mailbox {
            "*" | "?" => None,
            name if name.contains(['*', '?']) => {
                return Err("the wildcards * and ? are not supported in mailbox names".to_owned());
            }
            name => Some(MailboxName::new(name).map_err(|error| error.to_string())?),
        };
        if let Some(definition) = limits.strip_prefix("backend=") {
            let limits = definition.split(',').map(Limit::of_maildir);
            return Ok(Self { limits: limits.collect::<Result<_, _>>()?, mailbox });
        }

        // A query gives a limit without a value for a user whose column is empty.
        let limits =
            limits.split(':').map(str::trim).filter(|limit| !limit.is_empty() && !limit.ends_with('='));
        let limits = limits.map(|limit| Limit::parse(limit, mailbox.is_some()));
        Ok(Self { limits: limits.collect::<Result<_, _>>()?, mailbox })
    }
}

/// Whether a rule, valid or not, is for some mailboxes only.
pub(super) fn names_mailbox(text: &str) -> bool {
    text.split_once(':')
        .is_some_and(|(mailbox, _)| !matches!(mailbox.trim(), "" | "*" | "?") && !mailbox.contains('='))
}

impl Limit {
    /// Parses a part of a Maildir++ quota definition, such as `1000S` or `10C`.
    fn of_maildir(text: &str) -> Result<Self, String> {
        match text.strip_suffix('C') {
            Some(count) => parse_number(count, 1, false).map(Self::Messages),
            None => parse_number(text.strip_suffix('S').unwrap_or(text), 1, false).map(Self::Bytes),
        }
    }

    /// Parses one limit. `is_more` is true in a mailbox rule, where the value is an extra allowance.
    fn parse(text: &str, is_more: bool) -> Result<Self, String> {
        let (name, number) = text.split_once('=').unwrap_or((text, ""));
        let number = |unit| match number.strip_prefix('+') {
            Some(_) if !is_more => Err("+ is allowed only in a rule for a single mailbox".to_owned()),
            more => parse_number(more.unwrap_or(number), unit, is_more),
        };
        match name.to_ascii_lowercase().as_str() {
            "ignore" => Ok(Self::Ignored),
            "storage" => number(1 << 10).map(Self::Bytes),
            "bytes" => number(1).map(Self::Bytes),
            "messages" => number(1).map(Self::Messages),
            name => Err(format!("unknown limit {name:?}: use storage, bytes, messages or ignore")),
        }
    }
}

/// Parses the value of a Dovecot 2.4 setting.
fn size(text: &str) -> Result<QuotaValue, String> {
    if text.eq_ignore_ascii_case("unlimited") {
        Ok(QuotaValue::Plain(0))
    } else {
        parse_number(text, 1, false)
    }
}

/// Parses a number with an optional suffix. Without one, the number is multiplied by `unit`.
fn parse_number(text: &str, unit: u64, or_percent: bool) -> Result<QuotaValue, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, suffix) = text.split_at(digits);
    let wrong = || format!("{text:?} is not a number with an optional suffix B, K, M, G or T");
    let number: u64 = number.parse().map_err(|_| wrong())?;

    let unit = match suffix.trim().to_ascii_uppercase().as_str() {
        "" => unit,
        "B" => 1,
        "K" | "KB" | "KIB" => 1 << 10,
        "M" | "MB" | "MIB" => 1 << 20,
        "G" | "GB" | "GIB" => 1 << 30,
        "T" | "TB" | "TIB" => 1 << 40,
        // Dovecot's configuration files escape % by doubling it.
        "%" | "%%" if or_percent => return Ok(QuotaValue::Percent(number)),
        "%" | "%%" => return Err("a percentage is allowed only in a rule for a single mailbox".to_owned()),
        _ => return Err(wrong()),
    };
    number.checked_mul(unit).map(QuotaValue::Plain).ok_or_else(|| format!("{text:?} is too large"))
}
