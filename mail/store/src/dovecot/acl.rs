//! Reads and writes a mailbox's `dovecot-acl` file. Example lines: `user=bob lrs`, `-group=staff w`,
//! `anyone l :read`.
//!
//! Of the entries that match a user, Dovecot applies only the most specific kind. Roost combines all of them
//! ([`model::rights`]). On import, each entry therefore also denies the rights that only more general entries
//! grant. On export, each entry also lists the rights that more general entries grant.
//!
//! Invariants:
//! - No user gains a right by migrating in either direction. A user with both group rights and a personal
//!   entry can lose the group rights.
//! - A corrupt line is reported and the whole list is discarded, because the line might have restricted a
//!   user's rights.

use std::collections::BTreeMap;
use std::path::Path;

use model::rights::{AccessList, AclSubject, Identifier, Right, Rights};
use nfs_compat::{ErrorKind, Fs, Result};

use super::damage::DamageLog;
use super::index;
use super::legacy::Location;
use super::tree::Directory;
use crate::courier;
use crate::heal::LegacyDamage;

pub(crate) const FILE: &str = "dovecot-acl";
/// Enough for ten thousand names. A larger file is corrupt.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Prefix of group entries that take precedence over a user's own entry.
const OVERRIDE: &str = "group-override=";

/// The parsed ACL file of a mailbox, independent of which user owns the mailbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LegacyAcl {
    entries: Vec<Entry>,
    /// True if all entries that match a user are combined, as in Roost. Set for Courier's lists.
    adds_up: bool,
    /// Lines that could not be read.
    pub damage: Vec<LegacyDamage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    /// The identifier in Dovecot's syntax, such as `-user=bob`.
    name: String,
    is_override: bool,
    rights: Rights,
}

/// How specific an entry is, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Anyone,
    Authenticated,
    Group,
    User,
    Override,
}

impl Rank {
    /// Returns `None` for the mailbox's owner, whose rights do not depend on the ACL.
    fn of(subject: &AclSubject) -> Option<Self> {
        match subject {
            AclSubject::Owner => None,
            AclSubject::Anyone => Some(Self::Anyone),
            AclSubject::Authenticated => Some(Self::Authenticated),
            AclSubject::Group(_) => Some(Self::Group),
            AclSubject::User(_) => Some(Self::User),
        }
    }
}

/// Reads a mailbox's ACL and moves its damage reports into `damage`.
pub(super) fn of_mailbox(
    fs: &dyn Fs,
    at: &Location,
    directory: &Directory,
    damage: &mut DamageLog,
) -> Result<LegacyAcl> {
    let called = index::join_path(&directory.below, FILE);
    let mut access = read(fs, &at.root.join(&directory.below), &called)?;
    for line in std::mem::take(&mut access.damage) {
        damage.report_handled(line, "skipped");
    }
    Ok(access)
}

/// Reads the ACL file in a mailbox directory, falling back to Courier's. Returns an empty ACL if neither
/// exists. `name` is the file's name in damage reports.
fn read(fs: &dyn Fs, directory: &Path, name: &str) -> Result<LegacyAcl> {
    match fs.read(&directory.join(FILE), FILE_BYTES_MAX + 1) {
        Err(error) if error.is_not_found() => {
            let courier = courier::access(fs, directory)?;
            let read = |text: String| LegacyAcl { adds_up: true, ..parse(text.as_bytes(), name) };
            Ok(courier.map_or_else(LegacyAcl::default, read))
        }
        // Dovecot also denies access to other users if it cannot read the file.
        Err(error) if error.kind == ErrorKind::NotPermitted => {
            Ok(LegacyAcl { damage: vec![error.into()], ..LegacyAcl::default() })
        }
        // The unread part of the file might deny rights.
        Ok(bytes) if bytes.len() as u64 > FILE_BYTES_MAX => {
            let damage =
                vec![LegacyDamage::in_file(name, format!("it is longer than {FILE_BYTES_MAX} octets"))];
            Ok(LegacyAcl { damage, ..LegacyAcl::default() })
        }
        bytes => Ok(parse(&bytes?, name)),
    }
}

fn parse(bytes: &[u8], name: &str) -> LegacyAcl {
    let mut access = LegacyAcl::default();
    let bytes = crate::text::normalized(bytes);
    for (index, line) in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).enumerate() {
        let is_comment = line.is_empty() || line.starts_with(b"#");
        let entry = std::str::from_utf8(line).map_err(|_| "not UTF-8".to_owned()).and_then(entry);
        match entry {
            _ if is_comment => {}
            Ok(entry) => access.entries.push(entry),
            // Any line might restrict rights that other lines grant, so discard them all.
            Err(why) => {
                access.entries.clear();
                let what = format!("{why}, which invalidates the whole list");
                access.damage.push(LegacyDamage::in_line(name, index + 1, what));
                return access;
            }
        }
    }
    access
}

/// Parses a line: an identifier, right letters, and optionally a colon followed by right names.
fn entry(line: &str) -> std::result::Result<Entry, String> {
    let (name, rest) = match line.strip_prefix('"') {
        Some(quoted) => unquoted(quoted).ok_or("the quoted name has no closing quote")?,
        None => {
            line.split_once([' ', '\t']).map_or((line.to_owned(), ""), |(name, rest)| (name.to_owned(), rest))
        }
    };
    let plain = name.replacen(OVERRIDE, "group=", 1);
    Identifier::of_dovecot(&plain, "").map_err(|error| error.to_string())?;

    let (letters, words) = rest.split_once(':').unwrap_or((rest, ""));
    let letters = Rights::parse(letters.trim_matches([' ', '\t'])).map_err(|error| error.to_string())?;
    // Dovecot also ignores unknown right names.
    let words = words.split([' ', ',', '\t']).filter_map(Right::of_dovecot);
    let rights = words.fold(letters, |rights, right| rights | right.into());
    Ok(Entry { is_override: plain != name, name: plain, rights })
}

/// Returns the unescaped text up to the closing quote, and the rest of the line.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let mut name = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((name, &text[at + 1..])),
            '\\' => name.push(characters.next()?.1),
            character => name.push(character),
        }
    }
    None
}

impl LegacyAcl {
    /// Reads the ACL of the mailbox in `directory`.
    pub(crate) fn of_directory(fs: &dyn Fs, directory: &Path) -> Result<Self> {
        read(fs, directory, &directory.join(FILE).display().to_string())
    }

    /// Whether Dovecot has denied the mailbox's owner a right. Roost cannot.
    pub fn restricts_owner(&self) -> bool {
        let of = |name| self.entries.iter().filter(move |entry| entry.name == name).map(|entry| entry.rights);
        let granted = of("owner").reduce(|one, other| one | other);
        granted.is_some_and(|rights| rights != Rights::ALL)
            || of("-owner").any(|rights| rights != Rights::NONE)
    }

    /// Converts this ACL to equivalent Roost entries for a mailbox that belongs to `owner`.
    pub fn list(&self, owner: &str) -> Vec<(Identifier, Rights)> {
        let mut granted: BTreeMap<(Rank, AclSubject), Rights> = BTreeMap::new();
        let mut taken = granted.clone();
        for entry in &self.entries {
            let Ok(Identifier { subject, is_negative }) = Identifier::of_dovecot(&entry.name, owner) else {
                continue;
            };
            let Some(rank) = Rank::of(&subject) else { continue };
            let rank = if entry.is_override { Rank::Override } else { rank };
            let rights = if is_negative { &mut taken } else { &mut granted };
            let known = rights.entry((rank, subject)).or_default();
            *known = *known | entry.rights;
        }

        // Every user that Roost serves is authenticated.
        if granted.contains_key(&(Rank::Authenticated, AclSubject::Authenticated)) {
            granted.remove(&(Rank::Anyone, AclSubject::Anyone));
        }

        for ((rank, subject), rights) in &granted {
            let forgotten = match rank {
                _ if self.adds_up => Rights::NONE,
                Rank::Override => Rights::ALL,
                Rank::Anyone | Rank::Authenticated | Rank::Group | Rank::User => {
                    rights_below(&granted, *rank)
                }
            };
            let also = taken.entry((*rank, subject.clone())).or_default();
            *also = *also | forgotten.without(*rights);
        }

        let entries = |rights: BTreeMap<(Rank, AclSubject), Rights>, is_negative| {
            let identified = move |((_, subject), rights)| (Identifier { subject, is_negative }, rights);
            rights.into_iter().map(identified).filter(|(_, rights): &(_, Rights)| !rights.is_empty())
        };
        entries(granted, false).chain(entries(taken, true)).collect()
    }
}

/// Returns the union of the rights in entries less specific than `rank`.
fn rights_below(entries: &BTreeMap<(Rank, AclSubject), Rights>, rank: Rank) -> Rights {
    let lower = entries.iter().filter(|((of, _), _)| *of < rank);
    lower.fold(Rights::NONE, |all, (_, rights)| all | *rights)
}

/// Formats `list` as a `dovecot-acl` file. Returns `None` if no file is needed.
pub(super) fn text(list: &AccessList) -> Option<String> {
    let mut entries: [BTreeMap<(Rank, AclSubject), Rights>; 2] = Default::default();
    for (identifier, rights) in list.iter() {
        let Identifier { subject, is_negative } = Identifier::of_stored(identifier);
        if let Some(rank) = Rank::of(&subject) {
            entries[usize::from(is_negative)].insert((rank, subject), rights);
        }
    }
    if entries.iter().all(BTreeMap::is_empty) {
        return None;
    }

    // Dovecot before 2.3 applies `anyone` to the owner too.
    let mut text = format!("{} {}\n", AclSubject::Owner.dovecot(), Rights::ALL);
    let [granted, taken] = &entries;
    for ((rank, subject), rights) in granted {
        // Group membership is unknown here, so group rights are not added to user entries.
        line(&mut text, "", subject, *rights | rights_below(granted, (*rank).min(Rank::Group)));
    }
    for ((rank, subject), rights) in taken {
        line(&mut text, "-", subject, *rights | rights_below(taken, *rank));
    }
    Some(text)
}

fn line(text: &mut String, dash: &str, subject: &AclSubject, rights: Rights) {
    let name = format!("{dash}{}", subject.dovecot());
    if name.contains([' ', '"', '\\']) {
        let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
        text.push_str(&format!("\"{escaped}\" {rights}\n"));
    } else {
        text.push_str(&format!("{name} {rights}\n"));
    }
}

#[cfg(test)]
mod tests {
    use model::rights::AclPrincipal;

    use super::*;

    const ADA: &str = "ada@example.org";

    /// Returns each user's effective rights after `access` is imported.
    fn effective_rights(access: &LegacyAcl, users: &[(&str, &[&str])]) -> Vec<String> {
        let list = access.list(ADA);
        let names: Vec<_> =
            list.iter().map(|(name, rights)| (name.to_string(), rights.to_string())).collect();
        let list: AccessList = names.iter().map(|(name, rights)| (name.as_str(), rights.clone())).collect();
        let groups = |groups: &[&str]| groups.iter().map(|group| (*group).to_owned()).collect();
        let who = |(user, of): &(&str, &[&str])| AclPrincipal {
            user: format!("{user}@example.org"),
            groups: groups(of),
        };
        users.iter().map(|user| list.rights_of(&who(user)).to_string()).collect()
    }

    #[test]
    fn imported_rights_match_dovecot() {
        // The expected rights come from `doveadm acl rights` on the same file, with `acl_user` and
        // `acl_groups`.
        let text = b"owner lrwstipekxa\nanyone lr\nuser=bob l\n\"group=my staff\" lrs\n-user=eve r\n\n# x\ngroup=x lr :write-seen future\n\
                     user=carl\nuser=ada l\ngroup-override=away\n";
        let access = parse(text, "f");
        assert!(access.damage.is_empty(), "{:?}", access.damage);
        let users: [(&str, &[&str]); 6] = [
            ("bob", &[]),
            ("eve", &[]),
            ("dave", &[]),
            ("dave", &["my staff", "x"]),
            ("carl", &["x"]),
            ("bob", &["away"]),
        ];
        assert_eq!(effective_rights(&access, &users), ["l", "l", "lr", "lrs", "", ""]);
        assert_eq!(effective_rights(&parse(b"anyone lr\nauthenticated l\n", "f"), &users[..1]), ["l"]);
    }

    #[test]
    fn a_list_reads_the_same_however_it_was_saved() {
        let clean = "# shared\nanyone l\n\"group=my staff\" lrs\nuser=bob lr :write\n-user=eve l\n";
        for saved in crate::text::variants(clean).into_iter().chain([clean.replace(" l", "\t l").into()]) {
            assert_eq!(parse(&saved, "f"), parse(clean.as_bytes(), "f"), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_corrupt_line_discards_the_whole_list() {
        for corrupt in
            [&b"user=eve lq"[..], b"\xff", b"\"user=x lr", b"bob lr", b"user=a/b l", b"-user=eve rq"]
        {
            let text = [b"anyone lr\n", corrupt, b"\nuser=bob l\n"].concat();
            let access = parse(&text, "f");
            assert!(access.entries.is_empty(), "eve could do what anyone may");
            assert!(
                access.damage.len() == 1 && access.damage[0].to_string().starts_with("f:2: "),
                "{:?}",
                access.damage
            );
        }
    }

    #[test]
    fn export_and_import_preserve_effective_rights() {
        let list =
            [("anyone", "l"), ("$my \"staff\"", "rs"), ("bob@example.org", "w"), ("-eve@example.org", "l")];
        let list: AccessList = list.into_iter().map(|(name, rights)| (name, rights.to_owned())).collect();
        let written = text(&list).unwrap();
        let expected = "owner lrswipkxtea\nanyone l\n\"group=my \\\"staff\\\"\" lrs\nuser=bob@example.org lw\n-user=eve@example.org l\n";
        assert_eq!(written, expected);
        let users: [(&str, &[&str]); 4] =
            [("bob", &[]), ("eve", &[]), ("dave", &["my \"staff\""]), ("eve", &["x"])];
        assert_eq!(effective_rights(&parse(written.as_bytes(), "f"), &users), ["lw", "", "lrs", ""]);
        assert_eq!(text(&AccessList::default()), None);
    }
}
