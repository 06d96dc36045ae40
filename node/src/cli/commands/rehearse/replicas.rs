//! Compares the stores of a replicator pair, and says what the first merge would do where they differ.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use model::count::counted;
use serde::{Deserialize, Serialize};

use super::compare::{FolderKind, kind_of};
use super::dovecot::DovecotUser;
use super::stage::Stage;
use super::view;

/// The UIDs of this many messages are asked for at once, or those of one user.
const QUERY_MESSAGES: u64 = 100_000;

/// One server's mailboxes of a user, by name.
pub(super) type Replica = BTreeMap<String, Mailbox>;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mailbox {
    uid_validity: u64,
    uid_next: u64,
    uids: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) text: String,
    /// True if old mail may come back, or a client must download mail again.
    pub(super) is_harmful: bool,
}

/// `None` for a user whom this Dovecot does not know, or cannot open.
pub(super) fn read(stage: &Stage, names: &[String]) -> io::Result<Vec<Option<Replica>>> {
    let found = stage.dovecot.look_up(&Vec::from_iter(names.iter().map(String::as_str)))?;
    let users: Vec<&DovecotUser> = found.iter().flatten().collect();
    let ask = |users: &[&DovecotUser], command: &[&str], operands: &[&str]| {
        stage.dovecot.ask(users, &stage.common, command, operands)
    };

    let mut replicas: BTreeMap<&str, Replica> = BTreeMap::new();
    let mut groups: BTreeMap<u64, Vec<&DovecotUser>> = BTreeMap::new();
    let mut messages = 0;
    for (user, status) in users.iter().zip(ask(&users, &["mailbox", "status"], &view::STATUS)?) {
        let Ok(mut folders) = status.as_deref().map(view::folders) else { continue };
        folders.retain(|name, _| kind_of(&stage.config, name) == FolderKind::Own);
        messages += folders.values().map(|folder| folder.messages).sum::<u64>();
        groups.entry(messages / QUERY_MESSAGES).or_default().push(user);

        let empty = |folder: view::Folder| Mailbox {
            uid_validity: folder.uid_validity,
            uid_next: folder.uid_next,
            uids: BTreeSet::new(),
        };
        replicas
            .insert(&user.name, folders.into_iter().map(|(name, folder)| (name, empty(folder))).collect());
    }

    for group in groups.values() {
        for (user, rows) in group.iter().zip(ask(group, &["fetch"], &["mailbox uid", "mailbox", "*", "all"])?)
        {
            let Some((rows, replica)) = rows.ok().zip(replicas.get_mut(user.name.as_str())) else {
                replicas.remove(user.name.as_str());
                continue;
            };
            for row in rows {
                let mailbox = replica.get_mut(&view::cell(&row, "mailbox"));
                mailbox
                    .into_iter()
                    .for_each(|mailbox| mailbox.uids.extend(view::cell(&row, "uid").parse::<u64>()));
            }
        }
    }
    Ok(names.iter().map(|name| replicas.remove(name.as_str())).collect())
}

/// The differences of each mailbox. `places` says where each replica is, as in "at b1".
pub(super) fn compare(replicas: [&Replica; 2], places: [&str; 2]) -> BTreeMap<String, Difference> {
    let names: BTreeSet<&String> = replicas.iter().flat_map(|replica| replica.keys()).collect();
    let difference = |name: &String| {
        let effects = [[0, 1], [1, 0]].map(|[one, other]| {
            effect(replicas[one].get(name)?, replicas[other].get(name), [places[one], places[other]])
        });
        let effects: Vec<Difference> = effects.into_iter().flatten().collect();
        let texts: Vec<&str> = effects.iter().map(|effect| effect.text.as_str()).collect();
        let text = format!("{name:?}: {}", texts.join("; "));
        let is_harmful = effects.iter().any(|effect| effect.is_harmful);
        (!effects.is_empty()).then(|| (name.clone(), Difference { text, is_harmful }))
    };
    names.into_iter().filter_map(difference).collect()
}

/// What happens to the mail of `own`. Nothing happens to a mailbox without mail that users would notice.
fn effect(own: &Mailbox, other: Option<&Mailbox>, [here, there]: [&str; 2]) -> Option<Difference> {
    let harmless = |text| Some(Difference { text, is_harmful: false });
    let harmful = |text| Some(Difference { text, is_harmful: true });
    let all = counted(own.uids.len(), "message");
    if own.uids.is_empty() {
        return None;
    }

    let Some(other) = other else {
        return harmful(format!(
            "it exists only {here}, and would appear {there} with {all}, even if it was deleted"
        ));
    };
    if other.uid_validity != own.uid_validity {
        return if other.uids.is_empty() {
            harmless(format!("it is empty {there}, and would get {all} with the UIDs that they have {here}"))
        } else if own.uid_validity < other.uid_validity {
            harmful(format!(
                "the UIDVALIDITY differs, so {all} {here} would be added to those {there}, with new UIDs"
            ))
        } else {
            None
        };
    }

    let (removed, new): (Vec<u64>, Vec<u64>) =
        own.uids.difference(&other.uids).partition(|uid| **uid < other.uid_next);
    match (removed.len(), new.len()) {
        (0, 0) => None,
        (0, new) => harmless(format!("{} that arrived only {here} would be copied", counted(new, "message"))),
        (removed, _) => harmful(format!(
            "{} that the user has expunged or moved {there} would come back",
            counted(removed, "message")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inbox(uid_validity: u64, uid_next: u64, uids: &[u64]) -> Replica {
        [("INBOX".to_owned(), Mailbox { uid_validity, uid_next, uids: uids.iter().copied().collect() })]
            .into()
    }

    #[test]
    fn each_difference_has_its_effect() {
        let own = inbox(5, 8, &[1, 3, 7]);
        for (other, is_harmful, words) in [
            (inbox(9, 1, &[]), false, "is empty at b, and would get 3 messages"),
            (inbox(5, 4, &[1, 3]), false, "1 message that arrived only at a"),
            (inbox(5, 8, &[1, 7]), true, "1 message that the user has expunged or moved at b"),
            (
                inbox(5, 8, &[1, 3, 5]),
                true,
                "at b would come back; 1 message that the user has expunged or moved at a",
            ),
            (inbox(9, 2, &[1]), true, "3 messages at a would be added to those at b"),
            (Replica::new(), true, "exists only at a"),
        ] {
            let found = &compare([&own, &other], ["at a", "at b"])["INBOX"];
            assert!(found.is_harmful == is_harmful && found.text.contains(words), "{found:?}");
        }
        assert!(compare([&own, &own], ["at a", "at b"]).is_empty());
        assert!(compare([&inbox(5, 1, &[]), &inbox(9, 1, &[])], ["at a", "at b"]).is_empty());
    }
}
