//! Reads Courier's Maildir metadata: UIDs, keywords, POP3 UIDLs, subscriptions and ACLs.
//!
//! Invariants:
//! - An unparsable line does not affect other lines. Bad lines in the UID list are reported.
//! - If Dovecot has served the Maildir since Courier, Dovecot's files take precedence and this module is not
//!   called.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use model::utf7::decode_utf7;
use model::{Keyword, MailboxName};
use nfs_compat::{Fs, IfPresent as _, Result};

use crate::format::maildir::layout;
use crate::format::maildir::lists::{Exists, Uidlist, UidlistLine, subscribed_name};
use crate::heal::LegacyDamage;

const UIDS: &str = "courierimapuiddb";
const KEYWORDS: &str = "courierimapkeywords";
/// The file in [`KEYWORDS`] that lists the keywords of all messages. Later changes are in separate files.
const ALL: &str = ":list";
const POP3: &str = "courierpop3dsizelist";
const SUBSCRIPTIONS: &str = "courierimapsubscribed";
const ACCESS: &str = "courierimapacl";
/// Enough for ten million messages. A larger list is corrupt.
const LIST_BYTES_MAX: u64 = 1 << 30;
/// Size limit for the keyword file of one message.
const SET_BYTES_MAX: u64 = 1 << 16;
const DAMAGE_REPORTS_MAX: usize = 20;
/// Courier's prefix for every mailbox name except INBOX.
const PREFIX: &str = "INBOX.";
/// Courier's ACL identifier for its administrators. It matches no user or group in Roost.
const ADMINISTRATORS: &str = "administrators";

/// Courier's metadata for one mailbox.
pub(crate) struct CourierMailbox {
    pub(crate) uidlist: Uidlist,
    /// Keywords by message base. Courier does not encode keywords in file names.
    pub(crate) keywords: HashMap<Arc<str>, Vec<Keyword>>,
}

/// Reads Courier's files in a mailbox directory, or returns `None` if there are none. `called` is the
/// directory's name in damage reports.
pub(crate) fn read(fs: &dyn Fs, mailbox: &Path, called: &str) -> Result<Option<CourierMailbox>> {
    let uids = text(fs, &mailbox.join(UIDS), LIST_BYTES_MAX)?;
    let pop3 = text(fs, &mailbox.join(POP3), LIST_BYTES_MAX)?;
    if uids.is_none() && pop3.is_none() {
        return Ok(None);
    }
    let mut uidlist =
        uids.map_or_else(Uidlist::default, |uids| parse_uids(&uids, &report_path(called, UIDS)));
    if let Some(pop3) = pop3 {
        merge_pop3(&mut uidlist, &pop3);
    }
    Ok(Some(CourierMailbox { uidlist, keywords: keywords(fs, &mailbox.join(KEYWORDS))? }))
}

/// Merges the POP3 list into `uidlist`, including messages that only POP3 clients have seen. If IMAP never
/// assigned UIDs, the POP3 numbers are used as UIDs.
fn merge_pop3(uidlist: &mut Uidlist, text: &str) {
    let mut uidls = parse_pop3(text);
    if uidlist.uid_validity.is_none() {
        let mut header =
            text.lines().next().unwrap_or_default().split(' ').skip(1).map(|word| word.parse().ok());
        let last: Option<u32> = header.next().flatten();
        let validity: Option<u32> = header.next().flatten();
        uidlist.uid_validity = validity.filter(|validity| *validity != 0);
        uidlist.uid_next = last.map(|last| last.saturating_add(1));
    }

    for line in &mut uidlist.lines {
        if let Some((order, uidl)) = uidls.remove(&*line.base) {
            line.pop3_order = order;
            line.pop3_uidl = Some(uidl.into());
        }
    }

    let mut unseen: Vec<_> = uidls.into_iter().collect();
    unseen.sort_unstable_by_key(|(base, (order, _))| (order.unwrap_or(u32::MAX), *base));
    let last = uidlist.lines.last().map_or(0, |line| line.uid);
    let is_numbered = !uidlist.lines.is_empty();
    let mut next = if is_numbered { last.saturating_add(1).max(uidlist.uid_next.unwrap_or(1)) } else { 1 };

    for (base, (order, uidl)) in unseen {
        let uid = order.filter(|order| !is_numbered && *order >= next).unwrap_or(next);
        next = uid.saturating_add(1);
        uidlist.lines.push(UidlistLine {
            uid,
            base: base.into(),
            pop3_uidl: Some(uidl.into()),
            pop3_order: order,
            ..UidlistLine::default()
        });
    }
    uidlist.uid_next = uidlist.uid_next.map(|given| given.max(next));
}

fn report_path(called: &str, file: &str) -> String {
    if called.is_empty() { file.to_owned() } else { format!("{called}/{file}") }
}

/// Reads a text file and trims each line. Returns `None` if the file does not exist.
fn text(fs: &dyn Fs, path: &Path, bytes_max: u64) -> Result<Option<String>> {
    let trimmed =
        |text: String| text.trim_ascii_end().lines().flat_map(|line| [line.trim_ascii(), "\n"]).collect();
    Ok(untrimmed(fs, path, bytes_max)?.map(trimmed))
}

fn untrimmed(fs: &dyn Fs, path: &Path, bytes_max: u64) -> Result<Option<String>> {
    let Some(bytes) = fs.read(path, bytes_max).if_present()? else { return Ok(None) };
    Ok(Some(crate::text::decoded(&bytes)))
}

/// Parses the UID list: a header `1 UIDVALIDITY NEXTUID`, then a line `UID NAME` per message.
fn parse_uids(text: &str, called: &str) -> Uidlist {
    let mut list = Uidlist::default();
    let mut damage = |at: usize, what: &str| {
        if list.damage.len() < DAMAGE_REPORTS_MAX {
            list.damage.push(LegacyDamage::in_line(called, at + 1, what));
        }
    };
    let number =
        |text: Option<&str>| text.and_then(|text| text.parse::<u32>().ok()).filter(|number| *number != 0);

    let mut lines = text.lines().enumerate();
    let header: Vec<&str> = lines.next().map_or_else(Vec::new, |(_, line)| line.split(' ').collect());
    if let ["1", validity, next, ..] = header[..] {
        list.uid_validity = number(Some(validity));
        list.uid_next = number(Some(next));
    } else {
        damage(0, "header is not understood");
    }

    let mut last = 0;
    for (at, line) in lines {
        let Some((uid, name)) = line.split_once(' ').and_then(|(uid, name)| Some((number(Some(uid))?, name)))
        else {
            damage(at, "line is not understood");
            continue;
        };
        // UIDs must ascend. One that does not belongs to another message.
        if uid <= last || list.uid_next.is_some_and(|next| uid >= next) || name.is_empty() {
            damage(at, "invalid UID");
            continue;
        }

        last = uid;
        list.lines.push(UidlistLine { uid, base: name.into(), ..UidlistLine::default() });
    }
    list
}

/// Parses the POP3 list: a header `/3 LASTUID UIDVALIDITY`, then a line per message. Returns the POP3 order
/// and UIDL for each base.
fn parse_pop3(text: &str) -> HashMap<&str, (Option<u32>, String)> {
    text.lines().skip(1).filter_map(parse_pop3_line).collect()
}

/// `NAME:2,FLAGS SIZE UID:UIDVALIDITY:UTF8`
fn parse_pop3_line(line: &str) -> Option<(&str, (Option<u32>, String))> {
    let mut fields = line.split(' ');
    let name = fields.next()?;
    let _size = fields.next()?;
    let numbers = fields.next()?;

    let base = name.split_once(':').map_or(name, |(base, _)| base);
    let mut numbers = numbers.split(':').map(|number| number.parse::<u32>().ok());
    let uid = numbers.next()??;
    let validity = numbers.next().flatten().unwrap_or(0);
    let uidl = match (uid, validity) {
        (0, _) => escaped(base),
        (uid, 0) => format!("UID{uid}"),
        (uid, validity) => format!("UID{uid}-{validity}"),
    };
    Some((base, (Some(uid).filter(|uid| *uid > 0), uidl)))
}

/// Escapes a file name for use as a UIDL, as Courier did before it numbered messages.
fn escaped(base: &str) -> String {
    let letter = |byte: u8| match byte {
        b'\'' | b'"' | b'+' => format!("+{byte:02X}"),
        byte if byte.is_ascii_graphic() => char::from(byte).to_string(),
        byte => format!("+{byte:02X}"),
    };
    base.bytes().map(letter).collect()
}

/// Reads the keywords of all messages. A per-message file overrides the main list: `NAME` if it exists,
/// otherwise the latest `.TIME.NAME`.
fn keywords(fs: &dyn Fs, directory: &Path) -> Result<HashMap<Arc<str>, Vec<Keyword>>> {
    let mut known =
        text(fs, &directory.join(ALL), LIST_BYTES_MAX)?.map_or_else(HashMap::new, |all| parse_keywords(&all));
    let entries = match layout::files(fs, directory) {
        Err(error) if error.is_not_found() => return Ok(known),
        entries => entries?,
    };

    let mut latest: HashMap<&str, (u64, &str)> = HashMap::new();
    for file in entries.iter().filter_map(|entry| entry.name.to_str()).filter(|name| *name != ALL) {
        let timed = file.strip_prefix('.').and_then(|rest| rest.split_once('.'));
        let timed = timed.and_then(|(time, base)| Some((base, time.parse().ok()?)));
        let (base, time) = timed.unwrap_or((file, u64::MAX));
        let found = latest.entry(base).or_insert((time, file));
        *found = (*found).max((time, file));
    }

    for (base, (_, file)) in latest {
        if let Some(set) = text(fs, &directory.join(file), SET_BYTES_MAX)? {
            known.insert(base.into(), sorted(set.lines().filter_map(Keyword::new)));
        }
    }
    Ok(known)
}

/// Parses the main keyword list: keyword names, an empty line, then `NAME:` and keyword numbers for each
/// message.
fn parse_keywords(text: &str) -> HashMap<Arc<str>, Vec<Keyword>> {
    let mut lines = text.lines();
    let names: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).map(Keyword::new).collect();
    let of_message = |line: &str| {
        let (base, numbers) = line.rsplit_once(':')?;
        let numbered = |number: &str| names.get(number.parse::<usize>().ok()?)?.clone();
        Some((base.into(), sorted(numbers.split(' ').filter_map(numbered))))
    };
    lines.filter_map(of_message).collect()
}

fn sorted(keywords: impl Iterator<Item = Keyword>) -> Vec<Keyword> {
    let mut keywords: Vec<_> = keywords.collect();
    keywords.sort();
    keywords.dedup();
    keywords
}

/// Reads the subscription list. Names may be in UTF-8 or modified UTF-7.
pub(crate) fn subscriptions(fs: &dyn Fs, root: &Path, exists: Exists<'_>) -> Result<Vec<MailboxName>> {
    let name = |line: &str| {
        let name = decode_utf7(line.as_bytes()).unwrap_or_else(|_| line.to_owned());
        let name = name.strip_prefix(PREFIX).unwrap_or(&name);
        MailboxName::new(&name.replace('.', "/")).ok()
    };
    let text = untrimmed(fs, &root.join(SUBSCRIPTIONS), LIST_BYTES_MAX)?.unwrap_or_default();
    Ok(text.lines().filter_map(|line| subscribed_name(line, name, exists)).collect())
}

/// Reads a mailbox's ACL and converts it to `dovecot-acl` syntax.
pub(crate) fn access(fs: &dyn Fs, mailbox: &Path) -> Result<Option<String>> {
    let text = text(fs, &mailbox.join(ACCESS), LIST_BYTES_MAX)?;
    let line = |line: &str| {
        let (name, rights) = line.rsplit_once([' ', '\t'])?;
        let name = name.trim_ascii_end();
        let whom = name.trim_start_matches('-');
        let is_known = whom.strip_prefix("group=").unwrap_or(whom) != ADMINISTRATORS;
        // Courier's "c" right allows creating child mailboxes. In older lists it also allows deleting this
        // one.
        is_known.then(|| format!("{name} {}", rights.replace('c', "k")))
    };
    Ok(text.map(|text| text.lines().filter_map(line).collect::<Vec<_>>().join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_line_does_not_affect_other_lines() {
        let list = parse_uids("1 795322679 9\n1 a\nx b\n3 c,S=1\n2 d\n", "f");
        assert_eq!((list.uid_validity, list.uid_next), (Some(795_322_679), Some(9)));
        let lines: Vec<_> = list.lines.iter().map(|line| (line.uid, &*line.base)).collect();
        assert_eq!(lines, [(1, "a"), (3, "c,S=1")]);
        assert_eq!(list.damage, ["f:3: line is not understood", "f:5: invalid UID"]);
        assert!(parse_uids("", "f").uid_validity.is_none());
        assert_eq!(parse_uids("1 7 9\n4294967295 a\n2 b\n", "f").lines.len(), 1);
    }

    #[test]
    fn courier_pop3_uidls_are_preserved() {
        let known = parse_pop3("/3 8 17\na:2,S 672 1:17:0\nb 5 2:0:0\nc'\u{fc} 5 0:0:0\nd 5 4:17\ntorn 5");
        let uidl = |base: &str| known.get(base).map(|(_, uidl)| uidl.as_str());
        assert_eq!(
            [uidl("a"), uidl("b"), uidl("c'\u{fc}")],
            [Some("UID1-17"), Some("UID2"), Some("c+27+C3+BC")]
        );
        assert_eq!((uidl("d"), uidl("torn")), (Some("UID4-17"), None));
        let lines = |list: &Uidlist| {
            list.lines.iter().map(|line| (line.uid, line.base.to_string())).collect::<Vec<_>>()
        };
        let pop3 = "/3 8 17\nb 672 7:17:0\na 5 2:17:0\n";
        let mut list = Uidlist::default();
        merge_pop3(&mut list, pop3);
        assert_eq!(
            (list.uid_validity, list.uid_next, lines(&list)),
            (Some(17), Some(9), vec![(2, "a".into()), (7, "b".into())])
        );
        let mut list = parse_uids("1 5 4\n3 b\n", "f");
        merge_pop3(&mut list, pop3);
        assert_eq!(
            (list.uid_validity, list.uid_next, lines(&list)),
            (Some(5), Some(5), vec![(3, "b".into()), (4, "a".into())])
        );
    }

    #[test]
    fn files_read_the_same_however_they_were_saved() {
        let files = [
            (UIDS, "1 77 9\n3 a\n"),
            (POP3, "/3 8 17\na:2,S 5 2:17:0\n"),
            ("courierimapkeywords/:list", "Later\n\na:0\n"),
            (SUBSCRIPTIONS, "INBOX.A.B\nINBOX\n"),
            (ACCESS, "user=bob lr\nadministrators alr\n"),
        ];
        let saved = files.map(|(name, text)| (name, crate::text::variants(text)));
        for variant in 0..saved[0].1.len() {
            let (fs, root) = (nfs_compat::SimFs::new(1), Path::new("/"));
            fs.create_dir_all(&root.join(KEYWORDS).join("@eaDir")).unwrap();
            for (name, variants) in &saved {
                fs.create(&root.join(name)).unwrap().write_at(&variants[variant], 0).unwrap();
            }
            let CourierMailbox { uidlist, keywords } = read(&fs, root, "").unwrap().unwrap();
            let listed = crate::format::maildir::lists::uidlist_text(&uidlist);
            assert_eq!((&*listed, uidlist.damage), ("3 V77 N9\n3 PUID2-17 O2 :a\n", vec![]), "{variant}");
            assert_eq!(keywords["a"], [Keyword::new("Later").unwrap()], "{variant}");
            let subscribed = subscriptions(&fs, root, &|_| false).unwrap();
            assert_eq!(subscribed, ["A/B", "INBOX"].map(|name| MailboxName::new(name).unwrap()), "{variant}");
            assert_eq!(access(&fs, root).unwrap().as_deref(), Some("user=bob lr"), "{variant}");
        }
    }

    #[test]
    fn the_latest_keyword_file_of_a_message_wins() {
        let directory = tempfile::tempdir().unwrap();
        let fs = nfs_compat::DiskFs::new();
        let files = [
            (ALL, "$Label1\nFoo\n\na:0 1\nb:1\nc:0\nd:7 x\n"),
            (".11.a", "Foo\n"),
            (".9.a", "Old\n"),
            (".12.b", "Old\n"),
            ("b", ""),
        ];
        for (name, text) in files {
            let file = fs.create(&directory.path().join(name)).unwrap();
            file.write_at(text.as_bytes(), 0).unwrap();
        }
        let known = keywords(&fs, directory.path()).unwrap();
        let of =
            |base: &str| known[base].iter().map(|keyword| keyword.as_str().to_owned()).collect::<Vec<_>>();
        assert_eq!(
            [of("a"), of("b"), of("c"), of("d")],
            [vec!["Foo".to_owned()], vec![], vec!["$Label1".into()], vec![]]
        );
    }
}
