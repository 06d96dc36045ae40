//! Decides whose uid the mail has: one system user's, or each user's own.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Group, Uid, User};
use toml::Table;

use crate::Importer;
use crate::homes::{Row, is_on_nfs};
use crate::output::Put as _;

/// The user that Roost's package creates.
const ROOST_USER: &str = "roost";
const DOVECOT_USER: &str = "dovecot";
const STATE_DIR: &str = "/var/lib/roost";

fn find_user(name: &str) -> Option<User> {
    let found = name.parse().map_or_else(|_| User::from_name(name), |uid| User::from_uid(Uid::from_raw(uid)));
    found.ok().flatten()
}

fn user_names(rows: &[Row]) -> BTreeSet<String> {
    let uids: BTreeSet<&String> = rows.iter().filter_map(|row| row.get("uid")).collect();
    uids.into_iter().map(|uid| find_user(uid).map_or_else(|| uid.clone(), |user| user.name)).collect()
}

impl Importer {
    pub(crate) fn has_own_uids(&mut self, rows: &[Row]) -> bool {
        let is_system = |entry: &mut Table| {
            entry.text_at("driver") == Some("passwd") && entry.at("override_fields.uid").is_none()
        };
        // A hosting panel gives each customer a uid, even if it has only one customer so far.
        let is_customer = |row: &Row| {
            let user = row.get("uid").and_then(|uid| find_user(uid));
            user.is_some_and(|user| {
                user.name != "vmail" && row.get("home").is_some_and(|home| user.dir == Path::new(home))
            })
        };
        let is_panel =
            self.userdbs().any(|entry| entry.contains_key("path_pattern")) && rows.iter().any(is_customer);
        user_names(rows).len() > 1 || is_panel || self.userdbs().any(is_system)
    }

    /// Sets `mail.owner`, and returns a mail root that no user can change. `homes` is the directory above the homes.
    pub(crate) fn use_own_uids(&mut self, global: &Row, homes: Option<&Path>) -> PathBuf {
        self.out.put("mail.owner", "userdb");
        let first = self.conf.take("first_valid_uid").and_then(|uid| uid.parse::<u32>().ok());
        self.out.put_some("mail.first_valid_uid", first);

        // A passwd-file is often readable only for Dovecot's user.
        let has_files = self.userdbs().any(|entry| entry.text_at("driver") == Some("passwd-file"));
        let candidates = if has_files { [DOVECOT_USER, ROOST_USER] } else { [ROOST_USER, DOVECOT_USER] };
        let node_user = candidates.into_iter().find(|name| find_user(name).is_some());
        self.out.put("node.run_as", node_user.unwrap_or(ROOST_USER));

        let groups = self.conf.take_list("mail_access_groups").join(" ");
        let groups = Some(&groups).filter(|groups| !groups.is_empty());
        let defaults =
            [("uid", global.get("uid")), ("gid", global.get("gid")), ("mail_access_groups", groups)];
        for entry in self.userdbs() {
            for (name, value) in defaults {
                let key = format!("default_fields.{name}");
                if entry.at(&key).is_none() {
                    entry.put_some(&key, value.map(String::as_str));
                }
            }
        }

        self.note(
            "userdb: a separate uid for each user",
            "mail.owner keeps them, and mail.root holds only Roost's own files; see SECURITY.md for the cost",
        );
        self.note(
            "dovecot-lda",
            "if the MTA runs it as each recipient, as with Postfix's mailbox_command, deliver by LMTP instead",
        );
        match homes.filter(|homes| is_on_nfs(homes)) {
            Some(homes) => homes.join("roost.site"),
            None => Path::new(self.out.text_at("node.state_dir").unwrap_or(STATE_DIR)).with_extension("site"),
        }
    }

    /// Sets `node.run_as` to the one owner of all mail.
    pub(crate) fn run_as(&mut self, rows: &[Row], global: &Row, root: Option<&Path>) -> Option<User> {
        let names = user_names(rows);
        let of_root = root.and_then(|root| root.metadata().ok()).filter(|root| root.uid() != 0);
        let uid = names
            .first()
            .or(global.get("uid"))
            .cloned()
            .or(of_root.as_ref().map(|root| root.uid().to_string()));
        let Some(uid) = uid else {
            self.note("mail_uid", "the owner of the mail is not known; check node.run_as");
            self.out.put("node.run_as", ROOST_USER);
            return None;
        };

        let user = find_user(&uid);
        let is_primary = |gid: &String| {
            let gid = gid.parse().ok().map(Gid::from_raw).or_else(|| Some(Group::from_name(gid).ok()??.gid));
            user.as_ref().is_some_and(|user| Some(user.gid) == gid)
        };
        let gid = rows
            .iter()
            .chain([global])
            .find_map(|row| row.get("gid").cloned())
            .or(of_root.map(|root| root.gid().to_string()));

        let name = user.as_ref().map_or(uid, |user| user.name.clone());
        self.out.put(
            "node.run_as",
            gid.filter(|gid| !is_primary(gid)).map_or(name.clone(), |gid| format!("{name}:{gid}")),
        );
        user
    }
}
