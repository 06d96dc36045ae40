//! `dovecot-acl` in a mailbox's directory: whom Dovecot let into it. `user=bob lrs`, `-group=staff w`, `anyone l :read`.
//!
//! Of the entries that mean a user Dovecot takes the most particular kind, and forgets the others; here all of them count together
//! ([`model::rights`]). So an entry that is read also takes away what more general ones grant and it does not, and one that is written
//! also says what they grant.
//!
//! Invariants
//! - Nobody gets a right by moving in either direction. Whoever has some from groups and some of his own can lose the former.
//! - A garbled line costs that line only, and is told; but one that takes rights away costs the list.

use std::collections::BTreeMap;
use std::path::Path;

use model::rights::{AccessList, Identifier, Right, Rights, Whom};
use nfs_compat::{ErrorKind, Fs, Result};

use super::damage::Damage;
use super::former::Location;
use super::index;
use super::tree::Directory;
use crate::courier;

pub(super) const FILE: &str = "dovecot-acl";
/// Ten thousand names; more is garbage.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Of groups that count before a user's own entry.
const OVERRIDE: &str = "group-override=";

/// What a mailbox's file says, for whomever the mailbox is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerAccess {
    entries: Vec<Entry>,
    /// All entries that mean a user count together, as they do here.
    adds_up: bool,
    /// Lines that could not be read: `file:line: what`.
    pub damage: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    /// As the file has it: `-user=bob`.
    name: String,
    is_override: bool,
    rights: Rights,
}

/// How particular an entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Anyone,
    Authenticated,
    Group,
    User,
    Override,
}

impl Rank {
    /// `None`: of the owner, whose rights no list says.
    fn of(whom: &Whom) -> Option<Self> {
        match whom {
            Whom::Owner => None,
            Whom::Anyone => Some(Self::Anyone),
            Whom::Authenticated => Some(Self::Authenticated),
            Whom::Group(_) => Some(Self::Group),
            Whom::User(_) => Some(Self::User),
        }
    }
}

/// Of a mailbox of a store that is read, with whose damage its own is told.
pub(super) fn of_mailbox(
    fs: &dyn Fs,
    at: &Location,
    directory: &Directory,
    damage: &mut Damage,
) -> Result<FormerAccess> {
    let called = index::below(&directory.below, FILE);
    let mut access = read(fs, &at.root.join(&directory.below), &called)?;
    std::mem::take(&mut access.damage).into_iter().for_each(|line| damage.tell(line, "skipped"));
    Ok(access)
}

/// Reads the file in a mailbox's directory, which damage calls `name`. Nothing if there is none.
fn read(fs: &dyn Fs, directory: &Path, name: &str) -> Result<FormerAccess> {
    match fs.read(&directory.join(FILE), FILE_BYTES_MAX + 1) {
        Err(error) if error.is_not_found() => {
            let courier = courier::access(fs, directory)?;
            let read = |text: String| FormerAccess { adds_up: true, ..parse(text.as_bytes(), name) };
            Ok(courier.map_or_else(FormerAccess::default, read))
        }
        // Dovecot lets nobody else in either.
        Err(error) if error.kind == ErrorKind::NotPermitted => {
            Ok(FormerAccess { damage: vec![error.to_string()], ..FormerAccess::default() })
        }
        // What stands behind may take rights away.
        Ok(bytes) if bytes.len() as u64 > FILE_BYTES_MAX => {
            let damage = vec![format!("{name}: it is longer than {FILE_BYTES_MAX} octets")];
            Ok(FormerAccess { damage, ..FormerAccess::default() })
        }
        bytes => Ok(parse(&bytes?, name)),
    }
}

fn parse(bytes: &[u8], name: &str) -> FormerAccess {
    let mut access = FormerAccess::default();
    let bytes = crate::text::normalized(bytes);
    for (index, line) in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).enumerate() {
        let is_comment = line.is_empty() || line.starts_with(b"#");
        let entry = std::str::from_utf8(line).map_err(|_| "not UTF-8".to_owned()).and_then(entry);
        match entry {
            _ if is_comment => {}
            Ok(entry) => access.entries.push(entry),
            // Each line can be one that lets somebody do less than others say.
            Err(why) => {
                access.entries.clear();
                access.damage.push(format!("{name}:{}: {why}, and so the whole list", index + 1));
                return access;
            }
        }
    }
    access
}

/// A name, letters, and behind a colon words.
fn entry(line: &str) -> std::result::Result<Entry, String> {
    let (name, rest) = match line.strip_prefix('"') {
        Some(quoted) => unquoted(quoted).ok_or("the name's quotes do not end")?,
        None => {
            line.split_once([' ', '\t']).map_or((line.to_owned(), ""), |(name, rest)| (name.to_owned(), rest))
        }
    };
    let plain = name.replacen(OVERRIDE, "group=", 1);
    Identifier::of_dovecot(&plain, "").map_err(|error| error.to_string())?;
    let (letters, words) = rest.split_once(':').unwrap_or((rest, ""));
    let letters = Rights::parse(letters.trim_matches([' ', '\t'])).map_err(|error| error.to_string())?;
    // Words that nobody knows mean nothing to Dovecot either.
    let words = words.split([' ', ',', '\t']).filter_map(Right::of_dovecot);
    let rights = words.fold(letters, |rights, right| rights | right.into());
    Ok(Entry { is_override: plain != name, name: plain, rights })
}

/// What stands up to the closing quote, and what follows it.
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

impl FormerAccess {
    /// Of a mailbox whose directory this is.
    pub(crate) fn of_directory(fs: &dyn Fs, directory: &Path) -> Result<Self> {
        read(fs, directory, &directory.join(FILE).display().to_string())
    }

    /// What a list says here that lets everybody do what this one did, for a mailbox of `owner`.
    pub fn list(&self, owner: &str) -> Vec<(Identifier, Rights)> {
        let mut granted: BTreeMap<(Rank, Whom), Rights> = BTreeMap::new();
        let mut taken = granted.clone();
        for entry in &self.entries {
            let Ok(Identifier { whom, takes_away }) = Identifier::of_dovecot(&entry.name, owner) else {
                continue;
            };
            let Some(rank) = Rank::of(&whom) else { continue };
            let rank = if entry.is_override { Rank::Override } else { rank };
            let rights = if takes_away { &mut taken } else { &mut granted };
            let known = rights.entry((rank, whom)).or_default();
            *known = *known | entry.rights;
        }
        // Everybody who is served has logged in.
        if granted.contains_key(&(Rank::Authenticated, Whom::Authenticated)) {
            granted.remove(&(Rank::Anyone, Whom::Anyone));
        }
        for ((rank, whom), rights) in &granted {
            let forgotten = match rank {
                _ if self.adds_up => Rights::NONE,
                Rank::Override => Rights::ALL,
                Rank::Anyone | Rank::Authenticated | Rank::Group | Rank::User => below(&granted, *rank),
            };
            let also = taken.entry((*rank, whom.clone())).or_default();
            *also = *also | forgotten.without(*rights);
        }
        let entries = |rights: BTreeMap<(Rank, Whom), Rights>, takes_away| {
            let identified = move |((_, whom), rights)| (Identifier { whom, takes_away }, rights);
            rights.into_iter().map(identified).filter(|(_, rights): &(_, Rights)| !rights.is_empty())
        };
        entries(granted, false).chain(entries(taken, true)).collect()
    }
}

/// All that less particular entries say.
fn below(entries: &BTreeMap<(Rank, Whom), Rights>, rank: Rank) -> Rights {
    let lower = entries.iter().filter(|((of, _), _)| *of < rank);
    lower.fold(Rights::NONE, |all, (_, rights)| all | *rights)
}

/// The file of a mailbox with this list; `None`: it needs none.
pub(super) fn text(list: &AccessList) -> Option<String> {
    let mut entries: [BTreeMap<(Rank, Whom), Rights>; 2] = Default::default();
    for (identifier, rights) in list.iter() {
        let Identifier { whom, takes_away } = Identifier::listed(identifier);
        if let Some(rank) = Rank::of(&whom) {
            entries[usize::from(takes_away)].insert((rank, whom), rights);
        }
    }
    if entries.iter().all(BTreeMap::is_empty) {
        return None;
    }
    // Servers before 2.3 take `anyone` for the owner, too.
    let mut text = format!("{} {}\n", Whom::Owner.dovecot(), Rights::ALL);
    let [granted, taken] = &entries;
    for ((rank, whom), rights) in granted {
        // Who is in which group is not known here.
        line(&mut text, "", whom, *rights | below(granted, (*rank).min(Rank::Group)));
    }
    for ((rank, whom), rights) in taken {
        line(&mut text, "-", whom, *rights | below(taken, *rank));
    }
    Some(text)
}

fn line(text: &mut String, dash: &str, whom: &Whom, rights: Rights) {
    let name = format!("{dash}{}", whom.dovecot());
    if name.contains([' ', '"', '\\']) {
        let escaped = name.replace('\\', "\\\\").replace('"', "\\\"");
        text.push_str(&format!("\"{escaped}\" {rights}\n"));
    } else {
        text.push_str(&format!("{name} {rights}\n"));
    }
}

#[cfg(test)]
mod tests {
    use model::rights::Who;

    use super::*;

    const ADA: &str = "ada@example.org";

    /// What each of these may do, with a list that is made of this file.
    fn may(access: &FormerAccess, users: &[(&str, &[&str])]) -> Vec<String> {
        let list = access.list(ADA);
        let names: Vec<_> =
            list.iter().map(|(name, rights)| (name.to_string(), rights.to_string())).collect();
        let list: AccessList = names.iter().map(|(name, rights)| (name.as_str(), rights.clone())).collect();
        let groups = |groups: &[&str]| groups.iter().map(|group| (*group).to_owned()).collect();
        let who =
            |(user, of): &(&str, &[&str])| Who { user: format!("{user}@example.org"), groups: groups(of) };
        users.iter().map(|user| list.rights_of(&who(user)).to_string()).collect()
    }

    #[test]
    fn everybody_may_what_dovecot_let_him_do() {
        // What `doveadm acl rights` says of the same file, with `acl_user` and `acl_groups`.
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
        assert_eq!(may(&access, &users), ["l", "l", "lr", "lrs", "", ""]);
        assert_eq!(may(&parse(b"anyone lr\nauthenticated l\n", "f"), &users[..1]), ["l"]);
    }

    #[test]
    fn a_list_reads_the_same_however_it_was_saved() {
        let clean = "# shared\nanyone l\n\"group=my staff\" lrs\nuser=bob lr :write\n-user=eve l\n";
        for saved in crate::text::variants(clean).into_iter().chain([clean.replace(" l", "\t l").into()]) {
            assert_eq!(parse(&saved, "f"), parse(clean.as_bytes(), "f"), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_garbled_line_lets_nobody_in() {
        for garbled in
            [&b"user=eve lq"[..], b"\xff", b"\"user=x lr", b"bob lr", b"user=a/b l", b"-user=eve rq"]
        {
            let text = [b"anyone lr\n", garbled, b"\nuser=bob l\n"].concat();
            let access = parse(&text, "f");
            assert!(access.entries.is_empty(), "eve could do what anyone may");
            assert!(access.damage.len() == 1 && access.damage[0].starts_with("f:2: "), "{:?}", access.damage);
        }
    }

    #[test]
    fn what_is_written_lets_everybody_do_the_same() {
        let list =
            [("anyone", "l"), ("$my \"staff\"", "rs"), ("bob@example.org", "w"), ("-eve@example.org", "l")];
        let list: AccessList = list.into_iter().map(|(name, rights)| (name, rights.to_owned())).collect();
        let written = text(&list).unwrap();
        let expected = "owner lrswipkxtea\nanyone l\n\"group=my \\\"staff\\\"\" lrs\nuser=bob@example.org lw\n-user=eve@example.org l\n";
        assert_eq!(written, expected);
        let users: [(&str, &[&str]); 4] =
            [("bob", &[]), ("eve", &[]), ("dave", &["my \"staff\""]), ("eve", &["x"])];
        assert_eq!(may(&parse(written.as_bytes(), "f"), &users), ["lw", "", "lrs", ""]);
        assert_eq!(text(&AccessList::default()), None);
    }
}
