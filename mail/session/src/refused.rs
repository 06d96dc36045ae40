//! Maps account errors to the responses of each protocol.
//!
//! The matches have no `_` arm, so a new error does not compile until every protocol handles it. `Unknown`
//! has no response in IMAP, POP3 or ManageSieve, because either success or failure could be wrong. Those
//! sessions disconnect. LMTP replies 451, which promises nothing (L-CM2).

use account::Refused;
use account::api::metadata::{AnnotationRefused, VALUE_BYTES_MAX};
use account::api::scripts::ScriptRefused;
use codec::imap::Code;
use codec::{managesieve, pop3};

/// The code and text of a tagged IMAP `NO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImapNo {
    pub code: Option<Code>,
    pub text: String,
}

/// An LMTP failure: reply code, enhanced status code (RFC 3463) and text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LmtpReply {
    pub code: u16,
    pub enhanced: &'static str,
    pub text: String,
}

/// The extended code (RFC 2449, RFC 3206) and text of a POP3 `-ERR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pop3Err {
    pub code: Option<pop3::Code>,
    pub text: String,
}

/// The code and text of a ManageSieve `NO` (RFC 5804 §1.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManageSieveNo {
    pub code: Option<managesieve::Code>,
    pub text: String,
}

/// The response text for a full volume.
pub const NO_SPACE: &str = "The server's disk is full, nothing was done";

/// The IMAP response, with a code from RFC 5530 §3, or `None` if the session must disconnect. With
/// `is_target`, a missing mailbox is the destination of messages and gets TRYCREATE (RFC 3501 §7.1).
pub fn imap(refused: &Refused, is_target: bool) -> Option<ImapNo> {
    let (code, text) = match refused {
        Refused::NoMailbox(_) if is_target => (Some(Code::TryCreate), "Mailbox does not exist".to_owned()),
        Refused::NoMailbox(_) => (Some(Code::Nonexistent), "Mailbox does not exist".to_owned()),
        Refused::MailboxGone => (Some(Code::Nonexistent), "Mailbox was deleted or renumbered".to_owned()),
        Refused::MailboxExists(_) => (Some(Code::AlreadyExists), "Mailbox exists already".to_owned()),
        Refused::CannotDo { why, .. } => (Some(Code::Cannot), (*why).to_owned()),
        Refused::BadName(error) => (Some(Code::Cannot), error.to_string()),
        Refused::Limit { .. } => (Some(Code::Limit), refused.to_string()),
        Refused::Annotation(AnnotationRefused::TooLarge) => {
            (Some(Code::MetadataMaxSize(VALUE_BYTES_MAX as u64)), refused.to_string())
        }
        Refused::Annotation(AnnotationRefused::TooMany) => (Some(Code::MetadataTooMany), refused.to_string()),
        Refused::Script(_) | Refused::Access(_) => (Some(Code::Cannot), refused.to_string()),
        Refused::OverQuota { .. } => (Some(Code::OverQuota), "Quota exceeded".to_owned()),
        // There is no code for a full disk. Clients show OVERQUOTA to the user, who can then delete mail.
        Refused::NoSpace(_) => (Some(Code::OverQuota), NO_SPACE.to_owned()),
        Refused::NotOwner => {
            (Some(Code::Unavailable), "Account has moved to another node, try again".to_owned())
        }
        Refused::NoMajority => {
            (Some(Code::Unavailable), "Read-only for now, nothing was done, try again".to_owned())
        }
        Refused::NotStored(_) => (Some(Code::Unavailable), "Storage failed, nothing was done".to_owned()),
        Refused::Unavailable(_) => (Some(Code::Unavailable), "Account is not available now".to_owned()),
        Refused::Unknown => return None,
    };
    Some(ImapNo { code, text })
}

/// The LMTP reply: 4xx if the message may be accepted later, otherwise 5xx (RFC 5321 §4.2.1). After an
/// unknown outcome the MTA retries, and the delivery key prevents a duplicate (L-CM2).
pub fn lmtp(refused: &Refused) -> LmtpReply {
    let (code, enhanced, text) = match refused {
        Refused::NoMailbox(_) => (550, "5.2.0", "No such mailbox".to_owned()),
        Refused::MailboxGone => (450, "4.2.0", "Mailbox was deleted, try again".to_owned()),
        Refused::MailboxExists(_) => (450, "4.2.0", "Mailbox exists already, try again".to_owned()),
        Refused::CannotDo { why, .. } => (550, "5.2.0", (*why).to_owned()),
        Refused::BadName(error) => (553, "5.1.3", error.to_string()),
        Refused::Limit { .. } => (452, "4.2.2", refused.to_string()),
        Refused::Script(_) | Refused::Annotation(_) | Refused::Access(_) => {
            (550, "5.2.0", refused.to_string())
        }
        Refused::OverQuota { .. } => (552, "5.2.2", "Quota exceeded".to_owned()),
        Refused::NoSpace(_) => (452, "4.3.1", "No space left for mail".to_owned()),
        Refused::NotOwner => (451, "4.3.2", "Account has moved to another node, try again".to_owned()),
        Refused::NoMajority => (451, "4.3.2", "Read-only for now, try again".to_owned()),
        Refused::NotStored(_) => (451, "4.3.0", "Storage failed, try again".to_owned()),
        Refused::Unavailable(_) => (451, "4.2.1", "Account is not available now, try again".to_owned()),
        Refused::Unknown => (451, "4.3.0", "Not known to be stored, try again".to_owned()),
    };
    LmtpReply { code, enhanced, text }
}

impl LmtpReply {
    /// Rebuilds a reply received from another node. An unrecognized enhanced code becomes 4.0.0 or 5.0.0.
    pub fn from_remote(code: u16, enhanced: &str, text: String) -> Self {
        const KNOWN: [&str; 12] = [
            "4.2.0", "4.2.1", "4.2.2", "4.3.0", "4.3.1", "4.3.2", "5.1.1", "5.1.3", "5.2.0", "5.2.2",
            "5.3.4", "5.7.1",
        ];
        let known = KNOWN.into_iter().find(|known| *known == enhanced);
        let class = if code / 100 == 5 { "5.0.0" } else { "4.0.0" };
        Self { code, enhanced: known.filter(|known| known[..1] == class[..1]).unwrap_or(class), text }
    }
}

/// The POP3 response, with `SYS/TEMP` if a retry can help (RFC 3206 §4), or `None` if the session must
/// disconnect.
pub fn pop3(refused: &Refused) -> Option<Pop3Err> {
    let (code, text) = match refused {
        Refused::NoMailbox(_) | Refused::MailboxGone => {
            (Some(pop3::Code::SysPerm), "There is no INBOX".to_owned())
        }
        Refused::MailboxExists(_) => (Some(pop3::Code::SysTemp), "Mailbox exists already".to_owned()),
        Refused::CannotDo { why, .. } => (Some(pop3::Code::SysPerm), (*why).to_owned()),
        Refused::BadName(error) => (Some(pop3::Code::SysPerm), error.to_string()),
        Refused::Limit { .. } => (Some(pop3::Code::SysTemp), refused.to_string()),
        Refused::Script(_) | Refused::Annotation(_) | Refused::Access(_) => {
            (Some(pop3::Code::SysPerm), refused.to_string())
        }
        Refused::OverQuota { .. } => (Some(pop3::Code::SysPerm), "Quota exceeded".to_owned()),
        Refused::NoSpace(_) => (Some(pop3::Code::SysTemp), "No space left, nothing was removed".to_owned()),
        Refused::NotOwner => {
            (Some(pop3::Code::SysTemp), "Account has moved to another node, try again".to_owned())
        }
        Refused::NoMajority => {
            (Some(pop3::Code::SysTemp), "Read-only for now, nothing was removed, try again".to_owned())
        }
        Refused::NotStored(_) => {
            (Some(pop3::Code::SysTemp), "Storage failed, nothing was removed".to_owned())
        }
        Refused::Unavailable(_) => (Some(pop3::Code::SysTemp), "Account is not available now".to_owned()),
        Refused::Unknown => return None,
    };
    Some(Pop3Err { code, text })
}

/// The ManageSieve response, with `TRYLATER` if a retry can help, or `None` if the session must disconnect.
pub fn managesieve(refused: &Refused) -> Option<ManageSieveNo> {
    use managesieve::Code;
    let (code, text) = match refused {
        Refused::Script(why) => return Some(script(*why)),
        Refused::NoMailbox(_)
        | Refused::MailboxGone
        | Refused::MailboxExists(_)
        | Refused::CannotDo { .. }
        | Refused::BadName(_)
        | Refused::Annotation(_)
        | Refused::Access(_) => (None, refused.to_string()),
        Refused::Limit { .. } | Refused::OverQuota { .. } => (Some(Code::Quota), refused.to_string()),
        Refused::NoSpace(_) => (Some(Code::Quota), NO_SPACE.to_owned()),
        Refused::NotOwner => {
            (Some(Code::TryLater), "Account has moved to another node, try again".to_owned())
        }
        Refused::NoMajority => {
            (Some(Code::TryLater), "Read-only for now, nothing was done, try again".to_owned())
        }
        Refused::NotStored(_) => (Some(Code::TryLater), "Storage failed, nothing was done".to_owned()),
        Refused::Unavailable(_) => (Some(Code::TryLater), "Account is not available now".to_owned()),
        Refused::Unknown => return None,
    };
    Some(ManageSieveNo { code, text })
}

/// The ManageSieve response for a refused script operation.
pub fn script(why: ScriptRefused) -> ManageSieveNo {
    use managesieve::Code;
    let code = match why {
        ScriptRefused::Missing => Some(Code::NonExistent),
        ScriptRefused::Exists => Some(Code::AlreadyExists),
        ScriptRefused::Active => Some(Code::Active),
        ScriptRefused::TooLarge => Some(Code::QuotaMaxSize),
        ScriptRefused::TooMany => Some(Code::QuotaMaxScripts),
        ScriptRefused::TooMuch => Some(Code::Quota),
        ScriptRefused::Name(_) => None,
    };
    ManageSieveNo { code, text: why.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_neither_success_nor_refusal() {
        assert_eq!(imap(&Refused::Unknown, false), None);
        assert_eq!(lmtp(&Refused::Unknown).code, 451);
        assert_eq!(pop3(&Refused::Unknown), None);
    }

    #[test]
    fn retryable_errors_are_temporary_in_every_protocol() {
        let full = Refused::NoSpace(String::new());
        for refused in [Refused::NotOwner, Refused::NoMajority, Refused::NotStored(String::new()), full] {
            let code = imap(&refused, true).unwrap().code;
            let is_full = matches!(refused, Refused::NoSpace(_));
            assert_eq!(code, Some(if is_full { Code::OverQuota } else { Code::Unavailable }));
            assert_eq!(lmtp(&refused).code / 100, 4);
            assert_eq!(pop3(&refused).unwrap().code, Some(pop3::Code::SysTemp));
        }
    }

    #[test]
    fn a_reply_from_another_node_keeps_known_codes() {
        let ours = lmtp(&Refused::OverQuota { what: "bytes", used: 1, limit: 1, more: 1 });
        assert_eq!(LmtpReply::from_remote(ours.code, ours.enhanced, ours.text.clone()), ours);
        assert_eq!(LmtpReply::from_remote(450, "9.9.9", String::new()).enhanced, "4.0.0");
        assert_eq!(LmtpReply::from_remote(550, "4.2.0", String::new()).enhanced, "5.0.0");
    }

    #[test]
    fn a_missing_destination_gets_trycreate() {
        let refused = Refused::NoMailbox(model::MailboxName::inbox());
        assert_eq!(imap(&refused, true).unwrap().code, Some(Code::TryCreate));
        assert_eq!(imap(&refused, false).unwrap().code, Some(Code::Nonexistent));
    }
}
