//! Decides whose uid the mail has: one system user's, or each user's own.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use toml::Table;

use crate::Importer;
use crate::databases::returns_system_uid;
use crate::homes::{Row, database_text, is_on_nfs, passwd_paths};
use crate::output::Put as _;

/// The user that Roost's package creates.
const ROOST_USER: &str = "roost";
const DOVECOT_USER: &str = "dovecot";
const ADMIN_SOCKET: &str = "/run/roost/admin.sock";
const STATE_DIR: &str = "/var/lib/roost";

fn find_user(name: &str) -> Option<User> {
    let found = name.parse().map_or_else(|_| User::from_name(name), |uid| User::from_uid(Uid::from_raw(uid)));
    found.ok().flatten()
}

fn user_names(rows: &[Row]) -> BTreeSet<String> {
    let uids: BTreeSet<&String> = rows.iter().filter_map(|row| row.get("uid")).collect();
    uids.into_iter().map(|uid| find_user(uid).map_or_else(|| uid.clone(), |user| user.name)).collect()
}

/// A sample of the directories on the first levels below `top`.
pub(crate) fn directories_below(top: &Path, levels: usize) -> Vec<PathBuf> {
    const PER_DIRECTORY: usize = 200;
    let entries = std::fs::read_dir(top).into_iter().flatten().flatten().take(PER_DIRECTORY);
    let inside =
        entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path());
    let deeper = |path: &Path| if levels > 1 { directories_below(path, levels - 1) } else { Vec::new() };
    inside.flat_map(|path| [deeper(&path), vec![path]].concat()).collect()
}

/// Whether a user cannot read a file, or reach it.
fn is_closed_to(file: &Path, user: Option<&User>) -> bool {
    let groups = user
        .and_then(|user| getgrouplist(&CString::new(user.name.as_str()).ok()?, user.gid).ok())
        .unwrap_or_default();
    file.ancestors().filter_map(|path| path.metadata().ok()).any(|found| {
        let is_owner = user.is_some_and(|user| user.uid.as_raw() == found.uid());
        let shift = if is_owner { 6 } else { 3 * u32::from(groups.contains(&found.gid().into())) };
        (found.mode() >> shift) & if found.is_dir() { 1 } else { 4 } == 0
    })
}

impl Importer {
    pub(crate) fn auth_user(&mut self) -> String {
        let auth = self.conf.blocks.iter().find(|block| block.kind == "service" && block.name == "auth");
        let own = auth.and_then(|service| service.get("user")).filter(|user| !user.starts_with('$'));
        own.or(self.conf.get("default_internal_user")).unwrap_or(DOVECOT_USER).to_owned()
    }

    /// Sets `node.passwd_user` if the node could not read a passwd-file.
    pub(crate) fn passwd_reader(&mut self) {
        let node = self.out.text_at("node.run_as").and_then(|user| find_user(user.split(':').next()?));
        let files: Vec<PathBuf> = self.database_entries().flat_map(|entry| passwd_paths(entry)).collect();
        let Some(closed) = files.iter().find(|file| file.is_file() && is_closed_to(file, node.as_ref()))
        else {
            return;
        };

        // The helper does not run as root, as Dovecot's auth process may.
        let owner = closed.metadata().ok().and_then(|found| find_user(&found.uid().to_string()));
        let candidates = [find_user(&self.passwd_user), owner].into_iter().flatten();
        let reader =
            candidates.filter(|user| !user.uid.is_root()).find(|user| !is_closed_to(closed, Some(user)));
        self.out.put_some("node.passwd_user", reader.map(|user| user.name));
    }

    /// Whether a database returns uids that no listing shows, and the stores do not all have one owner.
    fn has_unlisted_uids(&mut self, rows: &[Row], root: Option<&Path>) -> bool {
        let returns_uid = |entry: &mut Table| {
            let text = database_text(entry);
            let mut words = text.split(|letter: char| letter.is_whitespace() || ",\"".contains(letter));
            entry.at("override_fields.uid").is_none()
                && words.any(|word| {
                    ["uid", "userdb_uid"].contains(&word)
                        || ["=uid", "=userdb_uid"].iter().any(|end| word.ends_with(end))
                })
        };
        if rows.iter().any(|row| row.contains_key("uid")) || !self.userdbs().any(returns_uid) {
            return false;
        }

        let Some(root) = root else { return true };
        let owners =
            directories_below(root, 2).into_iter().filter_map(|path| Some(path.metadata().ok()?.uid()));
        owners.filter(|uid| *uid != 0).collect::<BTreeSet<_>>().len() > 1
    }

    pub(crate) fn has_own_uids(&mut self, rows: &[Row], root: Option<&Path>) -> bool {
        // A hosting panel gives each customer a uid, even if it has only one customer so far.
        let is_customer = |row: &Row| {
            let user = row.get("uid").and_then(|uid| find_user(uid));
            user.is_some_and(|user| {
                user.name != "vmail" && row.get("home").is_some_and(|home| user.dir == Path::new(home))
            })
        };
        let is_panel =
            self.userdbs().any(|entry| entry.contains_key("path_pattern")) && rows.iter().any(is_customer);
        user_names(rows).len() > 1
            || is_panel
            || self.userdbs().any(|entry| returns_system_uid(entry))
            || self.has_unlisted_uids(rows, root)
    }

    /// Sets `mail.owner`, and returns a mail root that no user can change. `homes` is the directory above the homes.
    pub(crate) fn use_own_uids(&mut self, global: &Row, homes: Option<&Path>) -> PathBuf {
        self.out.put("mail.owner", "userdb");
        let first = self.conf.take("first_valid_uid").and_then(|uid| uid.parse::<u32>().ok());
        self.out.put_some("mail.first_valid_uid", first);
        for (key, default) in [("last_valid_uid", "0"), ("first_valid_gid", "1"), ("last_valid_gid", "0")] {
            if self.conf.take(key).is_some_and(|value| value != default && value != "0") {
                self.unsupported(key, "users beyond this limit could log in; lock them in the user database");
            }
        }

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

        // An MTA may run dovecot-lda as each recipient, as with Postfix's mailbox_command.
        let admin = Path::new(self.out.text_at("node.admin_socket").unwrap_or(ADMIN_SOCKET));
        let socket = admin.parent().unwrap_or(admin).with_added_extension("deliver").join("socket");
        self.out.put("node.deliver_socket", socket.display().to_string());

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
