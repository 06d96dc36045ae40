//! `[mail]`: where and how mail is stored.

mod mailbox;
mod objects;
mod virtual_mailbox;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use toml::de::DeValue;

use crate::check::{are_nested, check_duration};
use crate::duration::MailPeriod;
use crate::file::Reader;
use crate::key::{Copied, Scope};
use crate::location::MailLocation;
use crate::named::SecretFile;
use crate::section::{Tables, section};
use crate::user_path::UserPath;
use crate::value::{Adoption, Compression, Durability, FileOwner, MailFormat, MissingHome, Value};

pub use mailbox::Mailbox;
pub use objects::Objects;
pub use virtual_mailbox::VirtualMailbox;

section! {
    /// `[mail]`
    Mail requires [] {
        /// Root of the mail tree, on a local disk or NFS. All nodes of the site must use the same tree.
        #[key(scope = Scope::Node)]
        root: PathBuf = "/srv/mail".into(),
        /// Format of new accounts: "maildir", "mdbox" (many messages per file), "sdbox" (one message per file) or
        /// "objects" (in [mail.objects]). Accounts that already have mail keep their format until `roost convert`.
        /// Only Maildir allows other programs to deliver directly.
        #[key(copied = Copied::AtFirst)]
        format: MailFormat = MailFormat::Maildir,
        /// Compression of new mail: "none", "zstd", "lz4" or "gz". Stored mail is read in any of these.
        #[key(copied = Copied::AtFirst)]
        compression: Compression = Compression::None,
        /// Template for an account's home directory, relative to root. The variables are {domain}, {local},
        /// {user} and {hash:N} (N hexadecimal digits).
        #[key(copied = Copied::AtFirst)]
        account_dir: String = "{domain}/{local}".to_owned(),
        /// A cheaper volume to which `roost altmove` moves old mail of mdbox and sdbox accounts. It has the
        /// same directory layout as root. The path must be the same on all nodes of the site.
        /// With "objects", old mail moves to [mail.objects] instead.
        #[key(copied = Copied::AtFirst)]
        alternative: Option<Alternative> = None,
        /// Dovecot's mail_location, needed only if existing stores are not in the default places. Supports
        /// LAYOUT=, ALT=, INBOX=, INDEX=, CONTROL= and LISTINDEX=, as in "mdbox:~/store:ALT=/old/%d/%n". It applies to accounts that have a store
        /// at that location and have never had mail in another store.
        /// For mbox files, write "mbox:~/mail:INBOX=/var/mail/%u".
        #[key(copied = Copied::AtFirst)]
        location: Option<MailLocation> = None,
        /// Whether a new account's Maildir is created at location too, instead of in its home.
        #[key(copied = Copied::AtFirst)]
        create_at_location: bool = false,
        /// Dovecot's mail_attachment_dir, for the mdbox and sdbox stores that have attachments there.
        #[key(copied = Copied::AtFirst)]
        attachment_dir: Option<UserPath> = None,
        /// The file of Dovecot's mail_attribute_dict, such as "~/attributes". Its METADATA is adopted with the mailboxes.
        #[key(copied = Copied::AtFirst)]
        attribute_file: Option<UserPath> = None,
        /// The escape character of Dovecot's listescape plugin, usually a backslash. With it, the names in a
        /// Maildir can contain dots. Must be the same on all nodes of a site.
        #[key(copied = Copied::AtFirst)]
        name_escape: Option<String> = None,
        /// In mail that is received from this day on, such as "2030-12-31", markers like "AW:" and "SV:" count as
        /// "Re:" for thread ids. Choose a day that has not begun, set it at all sites, and never change it.
        reply_markers_from: Option<crate::Day> = None,
        /// With "automatic", another server's store is adopted when its account is first used. With "manual", it
        /// is left alone until `roost adopt`, and its user's logins and mail are deferred.
        #[key(copied = Copied::AtFirst)]
        adopt: Adoption = Adoption::Automatic,
        /// With "run_as", all mail belongs to node.run_as. With "userdb", an account's files are used with the uid
        /// and groups that the user database gives its user. The node must then be started as root.
        #[key(scope = Scope::NodeButEqual)]
        owner: FileOwner = FileOwner::RunAs,
        /// With owner = "userdb", users with a lower uid are not served, and the node cannot take such a uid.
        #[key(scope = Scope::NodeButEqual)]
        first_valid_uid: u32 = 500,
        /// With "fsync", an acknowledged change is on stable storage. With "relaxed", it may be lost if the
        /// machine crashes.
        #[key(copied = Copied::AtFirst)]
        durability: Durability = Durability::Fsync,
        /// What happens when an account's home has been removed. With "offline", the account waits for a repair
        /// or a deletion. With "delete", it is deleted, and the peer sites keep their copies for mail.hold.
        missing_home: MissingHome = MissingHome::Offline,
        /// How soon idle clients are notified of changes that other programs make to their selected Maildir.
        /// With "0s", changes are detected only when the client asks, so idle sessions put no load on the
        /// file server.
        #[key(copied = Copied::AtFirst)]
        observe: Duration = Duration::from_secs(10),
        /// How long deleted mailboxes and the messages of a mass removal are retained for `roost undo`. They use
        /// space on the volume but do not count towards the quota. "0s" disables retention.
        hold: MailPeriod = MailPeriod::of(Duration::from_hours(7 * 24)),
        /// How long `roost account undelete` can bring a deleted account back. Its mail uses space for this long.
        /// With "0s", a deletion destroys the mail at once.
        keep_deleted: MailPeriod = MailPeriod::of(Duration::from_hours(7 * 24)),
        /// How long expunged messages are retained for `roost undelete`. If users download and delete their
        /// mail, all of it uses space for this long. When the volume is nearly full, an account's retained
        /// messages are removed the next time it is used. "0s" disables retention.
        hold_expunged: MailPeriod = MailPeriod::of(Duration::ZERO),
        /// Whether to reclaim the space of expunged messages in mdbox and sdbox stores adopted from Dovecot.
        /// Enable it only when Dovecot will never open those stores again. After that, `roost release` is the
        /// only way to return to Dovecot.
        #[key(copied = Copied::AtFirst)]
        purge_adopted: bool = false,
        /// Separator between user and detail in a recipient address, as in user+detail. An empty string
        /// disables subaddressing.
        recipient_delimiter: String = "+".to_owned(),
        /// Encryption at rest, in the format of Dovecot's mail_crypt.
        #[key(copied = Copied::AtFirst)]
        encryption: Encryption = Encryption::default(),
        /// Object storage with the S3 API. Must be the same on all nodes of a site.
        objects: Objects = Objects::default(),
        /// Settings for a named mailbox in every account, like Dovecot's mailbox { } block.
        mailbox: Tables<Mailbox> = Tables::default(),
        /// A mailbox in every account that shows the matching messages of other mailboxes. Must be the same on
        /// all nodes of a site.
        r#virtual: Tables<VirtualMailbox> = Tables::default(),
    }
}

section! {
    /// `[mail.encryption]`
    Encryption requires [] {
        /// An EC or RSA public key in PEM. If it is set, new mail and this node's caches are encrypted.
        public_key: Option<SecretFile> = None,
        /// The private keys of all public keys that stored mail may be encrypted for, in PEM without a password.
        private_keys: Vec<SecretFile> = Vec::new(),
    }
}

/// Where `roost altmove` puts old mail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alternative {
    pub(crate) path: PathBuf,
    /// True for the word "objects". Without a bucket it is a relative path, as in earlier releases.
    names_objects: bool,
}

impl Value for Alternative {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        Ok(Self {
            path: PathBuf::read(value, base)?,
            names_objects: String::read(value, base)?.trim().eq_ignore_ascii_case("objects"),
        })
    }

    fn toml(&self) -> Option<String> {
        if self.names_objects { "objects".to_owned().toml() } else { self.path.toml() }
    }
}

impl Mail {
    /// The patterns of mailbox names that have `autoexpunge`, each with its age.
    pub fn autoexpunge(&self) -> Vec<(String, Duration)> {
        let rule = |mailbox: &Mailbox| {
            let name = model::MailboxName::new(&mailbox.name);
            (name.map_or_else(|_| mailbox.name.clone(), |name| name.to_string()), mailbox.autoexpunge.length)
        };
        self.mailbox.iter().filter(|mailbox| !mailbox.autoexpunge.length.is_zero()).map(rule).collect()
    }

    pub fn moves_to_objects(&self) -> bool {
        self.objects.url.is_some()
            && self.alternative.as_ref().is_some_and(|alternative| alternative.names_objects)
    }

    pub fn alternative_volume(&self) -> Option<&PathBuf> {
        if self.moves_to_objects() {
            return None;
        }
        self.alternative.as_ref().map(|alternative| &alternative.path)
    }
}

pub(super) fn check(mail: &Mail, reader: &mut Reader<'_>) {
    let is_escape = |text: &str| text.len() == 1 && "\\^#=+!".contains(text);
    if mail.name_escape.as_deref().is_some_and(|text| !is_escape(text)) {
        reader.complain_at("mail.name_escape", "write one of the characters \\ ^ # = + !");
    }

    if mail.alternative_volume().is_some_and(|other| are_nested(other, &mail.root)) {
        let advice = "mail.alternative and mail.root must not contain each other; choose a directory on \
             another volume";
        reader.complain_at("mail.alternative", advice);
    }

    if let Err(advice) = account_dir(&mail.account_dir) {
        reader.complain_at("mail.account_dir", advice);
    }
    if !mail.observe.is_zero() {
        check_duration(
            reader,
            "mail.observe",
            mail.observe,
            Duration::from_millis(100),
            Duration::from_secs(3600),
        );
    }

    let delimiter = &mail.recipient_delimiter;
    if delimiter
        .chars()
        .any(|c| !c.is_ascii_punctuation() || matches!(c, '@' | '.' | '"' | '\\' | '/' | '<' | '>'))
    {
        reader.complain_at(
            "mail.recipient_delimiter",
            "write punctuation such as \"+\" or \"-\", or \"\" for none",
        );
    }

    mailbox::check(mail, reader);
    virtual_mailbox::check(mail, reader);
    objects::check(mail, reader);
}

/// Checks that the template gives every account its own directory below `mail.root`.
fn account_dir(template: &str) -> Result<(), String> {
    let mut names = HashSet::new();
    let mut rest = template;
    let mut literal = String::new();
    while let Some((before, after)) = rest.split_once('{') {
        literal.push_str(before);
        literal.push('x');
        let (name, after) = after.split_once('}').ok_or_else(|| "a { has no }".to_owned())?;
        let hash = name.strip_prefix("hash:").and_then(|digits| digits.parse::<u8>().ok());
        if !matches!(name, "domain" | "local" | "user")
            && !hash.is_some_and(|digits| (1..=8).contains(&digits))
        {
            return Err(format!(
                "unknown {{{name}}}; use {{domain}}, {{local}}, {{user}} or {{hash:N}} with N \
                 from 1 to 8"
            ));
        }
        names.insert(name);
        rest = after;
    }
    literal.push_str(rest);

    if literal.contains('}') || literal.chars().any(char::is_control) {
        return Err(
            "braces may only enclose a variable name, and control characters are not allowed".to_owned()
        );
    }
    let parts = literal.split('/');
    if parts.into_iter().any(|part| part.is_empty() || part.starts_with('.')) {
        return Err("write a relative path whose parts are not empty and do not start with a dot".to_owned());
    }

    let unique = names.contains("user") || (names.contains("local") && names.contains("domain"));
    if unique {
        return Ok(());
    }
    Err("two accounts would share a directory; write {user}, or both {domain} and {local}".to_owned())
}
