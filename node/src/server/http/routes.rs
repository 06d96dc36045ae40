//! The operations of the management API. The router, the validation and the OpenAPI description all come from this
//! table, and each operation runs a `roost` command.

use ReplyShape::{First, Paged, Whole};

pub(super) const TEXT_CHARACTERS_MAX: usize = 2000;
pub(super) const PAGE_DEFAULT: usize = 100;

pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    /// A word can end with `{parameter}`. With `{parameter?}`, it is left out if the request lacks the parameter.
    pub(super) command: &'static str,
    /// The reply's fields, as `name` for a string or as `name:type`. A final `?` allows null.
    pub(super) fields: &'static str,
    pub(super) shape: ReplyShape,
}

/// How the command's output becomes the reply.
pub(super) enum ReplyShape {
    Whole,
    First,
    /// A list, in the order of these fields.
    Paged(&'static [&'static str]),
}

/// One that is not in the path is in the query of a GET, and in the JSON body of other requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) is_required: bool,
}

impl Parameter {
    /// Splits a word of a command into its fixed start and its parameter.
    pub(super) fn in_word(word: &'static str) -> Option<(&'static str, Self)> {
        let (start, name) = word.strip_suffix('}')?.split_once('{')?;
        Some((start, Self { name: name.trim_end_matches('?'), is_required: !name.ends_with('?') }))
    }

    /// The greatest value, if the parameter is a number.
    pub(super) fn maximum(self) -> Option<usize> {
        match self.name {
            "id" => Some(255),
            "limit" => Some(1000),
            _ => None,
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self.name {
            "id" => "The node's node.id",
            "user" => "A user name, without wildcards",
            "pattern" => "Only users that match, as in *@example.org",
            "name" => "A mailbox name with / between levels, which is %2F in a path",
            "limit" => "The most items in the reply, 100 by default",
            "after" => "The value of next in the previous reply",
            "services" => "The services that accept the password, as in imap,smtp",
            "expires" => "A duration such as 90d, or a date",
            "special_use" => "Archive, Drafts, Junk, Sent or Trash",
            "address" => "The node's listen.peer, as HOST:PORT",
            _ => "",
        }
    }
}

impl Operation {
    pub(super) fn parameters(&self) -> std::collections::BTreeSet<Parameter> {
        let paging = ["{after?}", "{limit?}"].into_iter().filter(|_| matches!(self.shape, Paged(_)));
        self.command
            .split(' ')
            .chain(paging)
            .filter_map(Parameter::in_word)
            .map(|(_, parameter)| parameter)
            .collect()
    }

    pub(super) fn is_in_path(&self, name: &str) -> bool {
        self.path.contains(&format!("{{{name}}}"))
    }
}

pub(super) static OPERATIONS: &[Operation] = &[
    Operation {
        method: "GET",
        path: "/health",
        summary: "Get the site's verdict, as on the dashboard",
        command: "check",
        fields: "status reason next_step problems:[object] nodes:[object]",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/cluster",
        summary: "Get the nodes of this site",
        command: "cluster status",
        fields: "site node id:integer ready:boolean leader:integer? nodes:[object]",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/nodes/{id}/drain",
        summary: "Start to move all accounts off a node",
        command: "cluster drain --no-wait -- {id}",
        fields: "node:integer draining:boolean buckets:integer",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/nodes/{id}/undrain",
        summary: "Let a node own accounts again",
        command: "cluster undrain -- {id}",
        fields: "node:integer draining:boolean",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/nodes/{id}/lead",
        summary: "Make a node the leader",
        command: "cluster transfer-leader -- {id}",
        fields: "leader:integer",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/nodes/{id}/add",
        summary: "Add a running node to the site",
        command: "cluster add --address={address?} -- {id}",
        fields: "node:integer address voters:integer",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/nodes/{id}/remove",
        summary: "Drain a node and remove it from the site",
        command: "cluster remove -- {id}",
        fields: "node:integer drained:boolean",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/replication",
        summary: "List each node's view of the peer sites",
        command: "replication status",
        fields: "node:integer sites:[object]",
        shape: Paged(&["node"]),
    },
    Operation {
        method: "POST",
        path: "/replication/{site}/pause",
        summary: "Pause replication with a site",
        command: "replication pause -- {site}",
        fields: "site paused:boolean",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/replication/{site}/resume",
        summary: "Resume replication with a site",
        command: "replication resume -- {site}",
        fields: "site paused:boolean",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/replication/{site}/promote",
        summary: "Make this standby site serve users",
        command: "replication promote -- {site}",
        fields: "site serves:boolean others:[object]",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/replication/{site}/demote",
        summary: "Return this site to standby",
        command: "replication demote -- {site}",
        fields: "site serves:boolean others:[object]",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/sessions",
        summary: "List the sessions on all nodes",
        command: "who -- {pattern?}",
        fields: "session node:integer protocol user? remote tls:boolean since_unix_s:integer command mailbox?",
        shape: Paged(&["node", "session"]),
    },
    Operation {
        method: "GET",
        path: "/holds",
        summary: "List the legal holds",
        command: "hold list",
        fields: "user since reason",
        shape: Paged(&["user"]),
    },
    Operation {
        method: "GET",
        path: "/accounts",
        summary: "List the accounts",
        command: "account list --after={after?} --limit={limit?}",
        fields: "user account home? used:boolean",
        shape: Paged(&["user"]),
    },
    Operation {
        method: "GET",
        path: "/accounts/{user}",
        summary: "Get an account",
        command: "account list -- {user}",
        fields: "user account home? used:boolean",
        shape: First,
    },
    Operation {
        method: "DELETE",
        path: "/accounts/{user}",
        summary: "Delete an account's mail at all sites; the user database is not changed",
        command: "account delete --yes -- {user}",
        fields: "user deleted:boolean pending_sites:[string]",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/rename",
        summary: "Give an account to another user name",
        command: "account rename -- {user} {new_name}",
        fields: "user new_name",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/kick",
        summary: "Disconnect a user's sessions",
        command: "kick -- {user}",
        fields: "kicked:integer",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/accounts/{user}/quota",
        summary: "Get the usage and limits",
        command: "quota get -- {user}",
        fields: "storage:object messages:object",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/quota/recalc",
        summary: "Rescan the account and get its usage",
        command: "quota recalc -- {user}",
        fields: "storage:object messages:object",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/accounts/{user}/mailboxes",
        summary: "List the mailboxes",
        command: "mailbox status -u={user} messages,unseen,vsize,uidnext,uidvalidity,guid",
        fields: "name messages:integer unseen:integer vsize:integer uidnext:integer uidvalidity:integer guid",
        shape: Paged(&["name"]),
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/mailboxes",
        summary: "Create and subscribe to a mailbox",
        command: "mailbox create --subscribe -u={user} --special-use={special_use?} -- {name}",
        fields: "created:[string]",
        shape: Whole,
    },
    Operation {
        method: "DELETE",
        path: "/accounts/{user}/mailboxes/{name}",
        summary: "Delete a mailbox",
        command: "mailbox delete -u={user} -- {name}",
        fields: "deleted:[string]",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/mailboxes/{name}/rename",
        summary: "Rename a mailbox",
        command: "mailbox rename -u={user} -- {name} {new_name}",
        fields: "from to",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/undelete-mailbox",
        summary: "Restore a deleted mailbox",
        command: "mailbox undelete -u={user} -- {name}",
        fields: "",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/subscriptions",
        summary: "Subscribe to a mailbox",
        command: "mailbox subscribe -u={user} -- {name}",
        fields: "subscribed:[string]",
        shape: Whole,
    },
    Operation {
        method: "DELETE",
        path: "/accounts/{user}/subscriptions/{name}",
        summary: "Unsubscribe from a mailbox",
        command: "mailbox unsubscribe -u={user} -- {name}",
        fields: "unsubscribed:[string]",
        shape: Whole,
    },
    Operation {
        method: "GET",
        path: "/accounts/{user}/passwords",
        summary: "List the app passwords",
        command: "password list -- {user}",
        fields: "label services:[string] created:integer expires:integer?",
        shape: Paged(&["label"]),
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/passwords",
        summary: "Create an app password, which is shown only once",
        command: "password add --services={services?} --expires={expires?} -- {user} {label}",
        fields: "label password",
        shape: Whole,
    },
    Operation {
        method: "DELETE",
        path: "/accounts/{user}/passwords/{label}",
        summary: "Revoke an app password",
        command: "password revoke -- {user} {label}",
        fields: "revoked",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/hold",
        summary: "Set a legal hold",
        command: "hold set --reason={reason} -- {user}",
        fields: "user held:boolean",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/hold/release",
        summary: "Release a legal hold",
        command: "hold release -- {user}",
        fields: "user held:boolean",
        shape: Whole,
    },
    Operation {
        method: "POST",
        path: "/accounts/{user}/replicate",
        summary: "Retry an account's replication now",
        command: "replication retry -- {user}",
        fields: "user",
        shape: Whole,
    },
];
