//! Dispatches each command to its handler, if the connection state allows it (RFC 3501 §3).

use codec::imap::Body;

use super::quota::set_quota;
use super::updates::UpdateMode;
use super::{Imap, StartResult, Step, bad, client_bug, ok};

impl Imap {
    pub(super) fn dispatch(&mut self, body: Body) -> StartResult {
        if self.user.is_none() {
            return self.dispatch_before_login(body);
        }

        match body {
            Body::StartTls | Body::Authenticate(_) | Body::Login(_) => {
                Err(client_bug("You are logged in already"))
            }
            Body::Capability => self.capability(),
            Body::Id(fields) => self.id(&fields.unwrap_or_default()),
            Body::Logout => self.logout(),
            Body::Enable(names) => self.enable(&names),
            Body::Namespace => self.namespace(),
            Body::Noop => self.noop(),
            Body::Idle => self.idle(),
            Body::Compress => self.compress(),
            Body::Unauthenticate => self.unauthenticate(),
            Body::Notify(set) => self.notify(set),
            Body::MultiSearch { sources, search } => self.multi_search(sources, search),
            Body::Select(select) => self.select(select, false),
            Body::Examine(select) => self.select(select, true),
            Body::Create { mailbox, special_use } => self.create(&mailbox, &special_use),
            Body::Delete(mailbox) => self.delete(&mailbox),
            Body::Rename { from, to } => self.rename(&from, &to),
            Body::Subscribe(mailbox) => self.subscribe(&mailbox, true),
            Body::Unsubscribe(mailbox) => self.subscribe(&mailbox, false),
            Body::List(list) => self.list(&list),
            Body::Lsub { reference, pattern } => self.lsub(&reference, &pattern),
            Body::Status { mailbox, items } => self.status(&mailbox, items),
            Body::GetMetadata(get) => self.get_metadata(get),
            Body::SetMetadata(set) => self.set_metadata(set),
            Body::GetAcl(mailbox) => self.get_acl(&mailbox),
            Body::SetAcl(set) => self.set_acl(&set),
            Body::DeleteAcl { mailbox, identifier } => self.delete_acl(&mailbox, &identifier),
            Body::ListRights { mailbox, identifier } => self.list_rights(&mailbox, identifier),
            Body::MyRights(mailbox) => self.my_rights(&mailbox),
            Body::GetQuota(root) => self.get_quota(&root),
            Body::GetQuotaRoot(mailbox) => self.get_quota_root(&mailbox),
            Body::SetQuota(_) => set_quota(),
            Body::Append(_) | Body::Replace(_) => Err(bad("Message is missing")),
            Body::Unselect
            | Body::Close
            | Body::Check
            | Body::Expunge
            | Body::UidExpunge(_)
            | Body::Search(_)
            | Body::Sort(_)
            | Body::Thread(_)
            | Body::Fetch(_)
            | Body::Store(_)
            | Body::Copy { .. }
            | Body::Move { .. }
            | Body::CancelUpdate(_) => self.translate(body),
        }
    }

    fn dispatch_before_login(&mut self, body: Body) -> StartResult {
        match body {
            Body::Capability => self.capability(),
            Body::Id(fields) => self.id(&fields.unwrap_or_default()),
            Body::Noop => Ok(Step::Done(ok("Nothing done"))),
            Body::Logout => self.logout(),
            Body::StartTls => self.starttls(),
            Body::Authenticate(authenticate) => self.authenticate(authenticate),
            Body::Login(login) => self.login(login),
            Body::Enable(_)
            | Body::Namespace
            | Body::Idle
            | Body::Select(_)
            | Body::Examine(_)
            | Body::Create { .. }
            | Body::Delete(_)
            | Body::Rename { .. }
            | Body::Subscribe(_)
            | Body::Unsubscribe(_)
            | Body::List(_)
            | Body::Lsub { .. }
            | Body::Status { .. }
            | Body::GetMetadata(_)
            | Body::SetMetadata(_)
            | Body::GetAcl(_)
            | Body::SetAcl(_)
            | Body::DeleteAcl { .. }
            | Body::ListRights { .. }
            | Body::MyRights(_)
            | Body::GetQuota(_)
            | Body::GetQuotaRoot(_)
            | Body::SetQuota(_)
            | Body::Append(_)
            | Body::Replace(_)
            | Body::Unselect
            | Body::Close
            | Body::Check
            | Body::Expunge
            | Body::UidExpunge(_)
            | Body::Search(_)
            | Body::Sort(_)
            | Body::Thread(_)
            | Body::Fetch(_)
            | Body::Store(_)
            | Body::Copy { .. }
            | Body::Move { .. }
            | Body::Compress
            | Body::Unauthenticate
            | Body::Notify(_)
            | Body::MultiSearch { .. }
            | Body::CancelUpdate(_) => Err(client_bug("Log in first")),
        }
    }

    pub(super) fn dispatch_selected(&mut self, body: Body) -> StartResult {
        if self.selected().is_none() {
            return Err(client_bug("Select a mailbox first"));
        }

        match body {
            Body::Unselect => self.unselect(),
            Body::Close => self.close(),
            Body::Check => self.noop(),
            Body::Expunge => self.expunge(None),
            Body::UidExpunge(set) => self.expunge(Some(&set)),
            Body::Search(search) => self.search(search),
            Body::CancelUpdate(tags) => self.cancel_update(&tags),
            Body::Sort(sort) => self.sort(sort),
            Body::Thread(thread) => self.thread(thread),
            Body::Fetch(fetch) => self.fetch(fetch),
            Body::Store(store) => self.store(store),
            Body::Copy { uid, set, mailbox } => self.copy(uid, &set, &mailbox, false),
            Body::Move { uid, set, mailbox } => self.copy(uid, &set, &mailbox, true),
            Body::Capability
            | Body::Noop
            | Body::Logout
            | Body::Id(_)
            | Body::StartTls
            | Body::Authenticate(_)
            | Body::Login(_)
            | Body::Enable(_)
            | Body::Select(_)
            | Body::Examine(_)
            | Body::Create { .. }
            | Body::Delete(_)
            | Body::Rename { .. }
            | Body::Subscribe(_)
            | Body::Unsubscribe(_)
            | Body::List(_)
            | Body::Lsub { .. }
            | Body::Status { .. }
            | Body::GetMetadata(_)
            | Body::SetMetadata(_)
            | Body::GetAcl(_)
            | Body::SetAcl(_)
            | Body::DeleteAcl { .. }
            | Body::ListRights { .. }
            | Body::MyRights(_)
            | Body::GetQuota(_)
            | Body::GetQuotaRoot(_)
            | Body::SetQuota(_)
            | Body::Append(_)
            | Body::Replace(_)
            | Body::Idle
            | Body::Namespace
            | Body::Compress
            | Body::Unauthenticate
            | Body::Notify(_)
            | Body::MultiSearch { .. } => Err(bad("Not a command for a selected mailbox")),
        }
    }
}

/// The command's name in `roost who` and in metrics.
pub(super) fn name_of(body: &Body) -> &'static str {
    match body {
        Body::Capability => "CAPABILITY",
        Body::Noop => "NOOP",
        Body::Logout => "LOGOUT",
        Body::Id(_) => "ID",
        Body::StartTls => "STARTTLS",
        Body::Authenticate(_) => "AUTHENTICATE",
        Body::Login(_) => "LOGIN",
        Body::Enable(_) => "ENABLE",
        Body::Select(_) => "SELECT",
        Body::Examine(_) => "EXAMINE",
        Body::Create { .. } => "CREATE",
        Body::Delete(_) => "DELETE",
        Body::Rename { .. } => "RENAME",
        Body::Subscribe(_) => "SUBSCRIBE",
        Body::Unsubscribe(_) => "UNSUBSCRIBE",
        Body::List(_) => "LIST",
        Body::Lsub { .. } => "LSUB",
        Body::Status { .. } => "STATUS",
        Body::GetMetadata(_) => "GETMETADATA",
        Body::SetMetadata(_) => "SETMETADATA",
        Body::GetAcl(_) => "GETACL",
        Body::SetAcl(_) => "SETACL",
        Body::DeleteAcl { .. } => "DELETEACL",
        Body::ListRights { .. } => "LISTRIGHTS",
        Body::MyRights(_) => "MYRIGHTS",
        Body::GetQuota(_) => "GETQUOTA",
        Body::GetQuotaRoot(_) => "GETQUOTAROOT",
        Body::SetQuota(_) => "SETQUOTA",
        Body::Append(_) => "APPEND",
        Body::Replace(replace) if replace.uid => "UID REPLACE",
        Body::Replace(_) => "REPLACE",
        Body::Idle => "idle",
        Body::Compress => "COMPRESS",
        Body::Unauthenticate => "UNAUTHENTICATE",
        Body::Notify(_) => "NOTIFY",
        Body::MultiSearch { .. } => "ESEARCH",
        Body::CancelUpdate(_) => "CANCELUPDATE",
        Body::Namespace => "NAMESPACE",
        Body::Unselect => "UNSELECT",
        Body::Close => "CLOSE",
        Body::Check => "CHECK",
        Body::Expunge => "EXPUNGE",
        Body::UidExpunge(_) => "UID EXPUNGE",
        Body::Search(search) if search.uid => "UID SEARCH",
        Body::Search(_) => "SEARCH",
        Body::Sort(sort) if sort.uid => "UID SORT",
        Body::Sort(_) => "SORT",
        Body::Thread(thread) if thread.uid => "UID THREAD",
        Body::Thread(_) => "THREAD",
        Body::Fetch(fetch) if fetch.uid => "UID FETCH",
        Body::Fetch(_) => "FETCH",
        Body::Store(store) if store.uid => "UID STORE",
        Body::Store(_) => "STORE",
        Body::Copy { uid: true, .. } => "UID COPY",
        Body::Copy { uid: false, .. } => "COPY",
        Body::Move { uid: true, .. } => "UID MOVE",
        Body::Move { uid: false, .. } => "MOVE",
    }
}

/// The mailbox updates that may be sent if the command completes immediately.
pub(super) fn sync_mode_of(body: &Body) -> UpdateMode {
    match body {
        Body::Search(search) => UpdateMode::of_message_command(search.uid),
        Body::Sort(sort) => UpdateMode::of_message_command(sort.uid),
        Body::Thread(thread) => UpdateMode::of_message_command(thread.uid),
        Body::Fetch(fetch) => UpdateMode::of_message_command(fetch.uid),
        Body::Store(store) => UpdateMode::of_message_command(store.uid),
        Body::Copy { uid: true, .. } | Body::Move { uid: true, .. } | Body::UidExpunge(_) => {
            UpdateMode::ByUid
        }
        Body::Unauthenticate | Body::Logout => UpdateMode::Nothing,
        Body::Capability
        | Body::Noop
        | Body::Id(_)
        | Body::StartTls
        | Body::Authenticate(_)
        | Body::Login(_)
        | Body::Enable(_)
        | Body::Select(_)
        | Body::Examine(_)
        | Body::Create { .. }
        | Body::Delete(_)
        | Body::Rename { .. }
        | Body::Subscribe(_)
        | Body::Unsubscribe(_)
        | Body::List(_)
        | Body::Lsub { .. }
        | Body::Status { .. }
        | Body::GetMetadata(_)
        | Body::SetMetadata(_)
        | Body::GetAcl(_)
        | Body::SetAcl(_)
        | Body::DeleteAcl { .. }
        | Body::ListRights { .. }
        | Body::MyRights(_)
        | Body::GetQuota(_)
        | Body::GetQuotaRoot(_)
        | Body::SetQuota(_)
        | Body::Append(_)
        | Body::Replace(_)
        | Body::Idle
        | Body::Namespace
        | Body::Unselect
        | Body::Close
        | Body::Check
        | Body::Expunge
        | Body::Copy { uid: false, .. }
        | Body::Move { uid: false, .. }
        | Body::Compress
        | Body::Notify(_)
        | Body::MultiSearch { .. }
        | Body::CancelUpdate(_) => UpdateMode::Any,
    }
}
