//! Fixture: the places in which imported configurations put a user's mail.

use super::deletion::deliver;
use super::shell;
use crate::fixtures::node::Node;

/// `@DIR@` is the node's directory. `%d` and `%n` are the parts of the name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) home: &'static str,
    pub(super) keys: &'static str,
    /// The user's own location.
    mail: &'static str,
    origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Origin {
    Delivered,
    /// Roost has moved the first message to `mail.alternative`.
    Moved,
    /// The first message is in Dovecot's mdbox at this path, with its file in `ALT=`.
    Adopted(&'static str),
    /// The first message is in the mbox spool.
    Spooled,
}

const DELIVERED: Layout = Layout { home: "mail/%d/%n", keys: "", mail: "", origin: Origin::Delivered };

pub(super) const AROUND: Layout = Layout {
    home: "mail/%d/%n/home",
    keys: "location = \"maildir:~/..\"\ncreate_at_location = true",
    ..DELIVERED
};
pub(super) const APART: Layout = Layout {
    home: "mail/homes/%d/%n",
    keys: "location = \"maildir:@DIR@/mail/%d/%n/Maildir\"\ncreate_at_location = true",
    ..DELIVERED
};
pub(super) const LINKED: Layout = Layout { mail: "userdb_mail=mdbox:@DIR@/mail/boxes/%d/%n", ..DELIVERED };
pub(super) const ALTERNATIVE: Layout =
    Layout { keys: "format = \"mdbox\"\nalternative = \"run/old\"", origin: Origin::Moved, ..DELIVERED };
pub(super) const ADOPTED: Layout = Layout {
    keys: "location = \"mdbox:@DIR@/mail/boxes/%d/%n:ALT=@DIR@/run/old/%d/%n\"",
    origin: Origin::Adopted("mail/boxes/%d/%n"),
    ..DELIVERED
};
pub(super) const ADOPTED_INSIDE: Layout = Layout {
    keys: "location = \"mdbox:~/store:ALT=@DIR@/run/old/%d/%n\"",
    origin: Origin::Adopted("mail/%d/%n/store"),
    ..DELIVERED
};
pub(super) const MBOX: Layout = Layout {
    keys: "location = \"mbox:~/mail:INBOX=@DIR@/run/old/%d/%n\"",
    origin: Origin::Spooled,
    ..DELIVERED
};

pub(super) const ALL: [Layout; 8] =
    [DELIVERED, AROUND, APART, LINKED, ALTERNATIVE, ADOPTED, ADOPTED_INSIDE, MBOX];

fn expand(node: &Node, text: &str, user: &str) -> String {
    let (local, domain) = user.split_once('@').unwrap();
    text.replace("%d", domain).replace("%n", local).replace("@DIR@/", node.path("").to_str().unwrap())
}

impl Layout {
    pub(super) fn configure(self, node: &Node, more_keys: &str) {
        shell(node, "mkdir -m 777 run/old");
        let keys = self.keys.replace("@DIR@/", node.path("").to_str().unwrap());
        node.add_mail_keys(&format!("{keys}\n{more_keys}"));
    }

    pub(super) fn start(self, more_keys: &str) -> Node {
        println!("{self:?}");
        let node = Node::prepare();
        self.configure(&node, more_keys);
        node.started()
    }

    pub(super) fn set_users(self, node: &Node, users: &[&str]) {
        let line = |user: &&str| {
            expand(node, &format!("{user}:{{PLAIN}}secret::::@DIR@/{}::{}\n", self.home, self.mail), user)
        };
        node.set_users(users.iter().map(line).collect::<String>());
    }

    /// Gives a listed user the messages `LOCAL-1` and `LOCAL-2`.
    pub(super) fn fill(self, node: &Node, user: &str) -> [String; 2] {
        let local = user.split('@').next().unwrap();
        let subjects = [1, 2].map(|number| format!("{local}-{number}"));
        let old = expand(node, "run/old/%d/%n", user);
        match self.origin {
            Origin::Delivered => deliver(node, user, &subjects[0]),
            Origin::Moved => {
                deliver(node, user, &subjects[0]);
                node.roost(&["altmove", user, "--before", "2090-01-01"]).ok();
            }
            Origin::Adopted(store) => {
                let source = Node::start();
                deliver(&source, super::ADA, &subjects[0]);
                let released = source.path("mail/released");
                source.roost(&["release", super::ADA, "--to", "mdbox", released.to_str().unwrap()]).ok();

                let store = expand(node, store, user);
                let copy =
                    format!("mkdir -p {store} {old}/storage && cp -a {}/* {store}", released.display());
                shell(node, &format!("{copy} && mv {store}/storage/m.* {old}/storage"));
            }
            Origin::Spooled => {
                node.write(&old, &super::deletion::MBOX_ENTRY.replace("spooled", &subjects[0]))
            }
        }

        node.take_ownership("mail");
        node.take_ownership("run/old");
        assert_eq!(node.inbox_subjects(user), subjects[..1]);
        deliver(node, user, &subjects[1]);
        subjects
    }
}

/// The files that have a message with this subject.
pub(super) fn files_with(node: &Node, subject: &str) -> String {
    shell(node, &format!("grep -rl 'Subject: {subject}' mail run/old || true"))
}
