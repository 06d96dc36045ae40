//! The session resource, and the capabilities that it announces (RFC 8620 §2, RFC 8621 §1.3).

use account::api::scripts::SCRIPTS_MAX;
use account::snapshot::scripts::SCRIPT_NAME_BYTES_MAX;
use model::name::NAME_LEVELS_MAX;
use serde_json::{Value, json};

use crate::email::SORT_PROPERTIES;
use crate::limits::{
    CALLS_MAX, CONCURRENT_REQUESTS_MAX, CONCURRENT_UPLOADS_MAX, OBJECTS_MAX, REQUEST_BYTES_MAX,
};
use crate::standard::query::COLLATIONS;
use crate::{Object, Options};

pub(crate) const CORE: &str = "urn:ietf:params:jmap:core";
const MAIL: &str = "urn:ietf:params:jmap:mail";
pub(crate) const SUBMISSION: &str = "urn:ietf:params:jmap:submission";
const VACATION: &str = "urn:ietf:params:jmap:vacationresponse";
const QUOTA: &str = "urn:ietf:params:jmap:quota";
const SIEVE: &str = "urn:ietf:params:jmap:sieve";
const VAPID: &str = "urn:ietf:params:jmap:webpush-vapid";

/// What a Maildir folder at the top level can always hold. Its whole path must fit into one file name.
const MAILBOX_NAME_BYTES: usize = 100;

/// The methods of each type, and the capability that a request needs for them.
const METHODS: [(&str, &str, &str); 14] = [
    ("Core", "echo", CORE),
    ("Blob", "copy", CORE),
    ("PushSubscription", "get set", CORE),
    ("Mailbox", "get changes query queryChanges set", MAIL),
    ("Thread", "get changes", MAIL),
    ("Email", "get changes query queryChanges set copy import parse", MAIL),
    ("SearchSnippet", "get", MAIL),
    // Clients ask for their identities when they connect, whether or not they can send.
    ("Identity", "get changes set", MAIL),
    ("Identity", "get changes set", SUBMISSION),
    ("EmailSubmission", "get changes query queryChanges set", SUBMISSION),
    // A client that leaves the capability out does not notice that nothing was sent.
    ("EmailSubmission", "get changes query queryChanges set", MAIL),
    ("VacationResponse", "get set", VACATION),
    ("Quota", "get changes query queryChanges", QUOTA),
    ("SieveScript", "get changes query queryChanges set validate", SIEVE),
];

/// Whether a request with these capabilities has the method.
pub(crate) fn has_method(using: &[String], method: &str) -> bool {
    let Some((kind, verb)) = method.split_once('/') else { return false };
    METHODS.iter().any(|(known, verbs, capability)| {
        *known == kind
            && verbs.split(' ').any(|one| one == verb)
            && using.iter().any(|used| used == capability)
    })
}

/// An account in a session.
pub struct Listed {
    pub id: String,
    pub name: String,
    pub is_read_only: bool,
}

/// A user's session.
pub struct Session<'a> {
    pub options: &'a Options,
    /// The URL of the listener, without a final slash.
    pub base: &'a str,
    pub own: Listed,
    pub shared: Vec<Listed>,
    pub state: String,
}

impl Options {
    pub(crate) fn capabilities(&self) -> Vec<&'static str> {
        let optional =
            [(SUBMISSION, self.can_submit), (VACATION, self.can_reply), (VAPID, self.push_key.is_some())];
        [CORE, MAIL, QUOTA, SIEVE]
            .into_iter()
            .chain(optional.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name))
            .collect()
    }

    /// Changes with the settings, and with the names of the accounts that may be shared with the user.
    pub fn session_state(&self, user: &str, sharers: &[String]) -> String {
        crate::state::digest_of(&(user, sharers, self.capabilities(), self.message_bytes_max, &self.push_key))
    }
}

impl Session<'_> {
    /// The JSON text. The user's own account comes first, because some clients open the first one.
    pub fn encode(&self) -> String {
        let names = self.options.capabilities();
        let mut capabilities: Object = names.iter().map(|name| ((*name).to_owned(), json!({}))).collect();
        capabilities[CORE] = json!({
            "maxSizeUpload": self.options.message_bytes_max,
            "maxConcurrentUpload": CONCURRENT_UPLOADS_MAX,
            "maxSizeRequest": REQUEST_BYTES_MAX,
            "maxConcurrentRequests": CONCURRENT_REQUESTS_MAX,
            "maxCallsInRequest": CALLS_MAX,
            "maxObjectsInGet": OBJECTS_MAX,
            "maxObjectsInSet": OBJECTS_MAX,
            "collationAlgorithms": COLLATIONS,
        });

        capabilities[SIEVE] = json!({ "implementation": concat!("Roost ", env!("CARGO_PKG_VERSION")) });
        if let Some(key) = &self.options.push_key {
            capabilities[VAPID] = json!({ "applicationServerKey": key });
        }

        let member = |account: &Listed| format!("{}:{}", json!(account.id), self.describe(account));
        let others = self.shared.iter().filter(|account| account.id != self.own.id);
        let accounts: Vec<String> = [&self.own].into_iter().chain(others).map(member).collect();

        let primary: Object =
            names.iter().map(|name| ((*name).to_owned(), self.own.id.clone().into())).collect();
        let base = self.base;
        let rest = json!({
            "capabilities": capabilities,
            "primaryAccounts": primary,
            "username": self.own.name,
            "apiUrl": format!("{base}/jmap/api"),
            "downloadUrl": format!("{base}/jmap/download/{{accountId}}/{{blobId}}/{{name}}?type={{type}}"),
            "uploadUrl": format!("{base}/jmap/upload/{{accountId}}"),
            "eventSourceUrl": format!("{base}/jmap/events?types={{types}}&closeafter={{closeafter}}&ping={{ping}}"),
            "state": self.state,
        });
        // An `Object` would sort the accounts by id.
        rest.to_string().replacen('{', &format!("{{\"accounts\":{{{}}},", accounts.join(",")), 1)
    }

    fn describe(&self, account: &Listed) -> Value {
        let is_personal = account.id == self.own.id;
        let details = |name: &str| match name {
            MAIL => json!({
                "maxMailboxesPerEmail": null,
                "maxMailboxDepth": NAME_LEVELS_MAX,
                "maxSizeMailboxName": MAILBOX_NAME_BYTES,
                // Base64 adds a third.
                "maxSizeAttachmentsPerEmail": self.options.message_bytes_max / 10 * 7,
                "emailQuerySortOptions": SORT_PROPERTIES,
                "mayCreateTopLevelMailbox": is_personal,
            }),
            SUBMISSION => json!({ "maxDelayedSend": 0, "submissionExtensions": {} }),
            SIEVE => json!({
                "maxSizeScriptName": SCRIPT_NAME_BYTES_MAX,
                "maxSizeScript": self.options.sieve.script_bytes_max,
                "maxNumberScripts": SCRIPTS_MAX,
                "maxNumberRedirects": self.options.sieve.redirects_max,
                "sieveExtensions": self.options.sieve.extensions,
                "notificationMethods": ["mailto"],
                "externalLists": null,
            }),
            _ => json!({}),
        };

        let names =
            self.options.capabilities().into_iter().filter(|name| is_personal || [CORE, MAIL].contains(name));
        let capabilities: Object = names.map(|name| (name.to_owned(), details(name))).collect();
        json!({
            "name": account.name,
            "isPersonal": is_personal,
            "isReadOnly": account.is_read_only,
            "accountCapabilities": capabilities,
        })
    }
}
