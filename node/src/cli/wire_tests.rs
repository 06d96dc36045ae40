//! Pins the wire form of operations, which nodes of the adjacent releases must understand.

use model::{MailboxName, SpecialUse};

use crate::admin::acl::EffectiveRights;
use crate::admin::cluster::status::GetClusterStatus;
use crate::admin::deletion::{DeleteAccount, MergeAccount};
use crate::admin::health::CheckSite;
use crate::admin::holds::{ReleaseHold, SetHold};
use crate::admin::losses::{AcceptLoss, MarkRestored, ReportLoss};
use crate::admin::mailboxes::{CreateMailboxes, DeleteMailboxes, RenameMailbox, UndeleteMailbox};
use crate::admin::passwords::{AddPassword, PasswordsForLogin, RevokePassword};
use crate::admin::quota::{GetQuota, RecalcQuota};
use crate::admin::rename::RenameAccount;
use crate::admin::revocation::EndAppSessions;
use crate::admin::secure::SecureAccount;
use crate::admin::sessions::{KickUser, ListSessions};
use crate::admin::sites::{DemoteSite, PauseReplication, RetryReplication, RoleChange};
use crate::admin::top::ListBusiest;
use crate::admin::undelete::UndeleteAccount;
use crate::admin::undo::UndoRemovals;
use crate::admin::usage::SaveUsage;
use crate::admin::{AccountOperation, ErrorKind, wire};
use crate::cli::Cli;
use crate::server::reconfigure::apply_settings::{CheckSettings, TakeSettings};
use crate::server::reconfigure::restart::RestartNode;

fn text() -> String {
    "-x".to_owned()
}

fn name() -> MailboxName {
    MailboxName::new("-A").unwrap()
}

#[track_caller]
fn check(arguments: Vec<String>, expected: &str) {
    assert_eq!(arguments.join(" "), format!("--json {expected}"));
    Cli::from_arguments(&arguments).unwrap();
}

fn for_ada(operation: impl AccountOperation) -> Vec<String> {
    wire::for_user(&operation, "ada").unwrap()
}

#[test]
fn account_operations_travel_as_their_commands() {
    check(for_ada(SetHold { reason: text() }), "hold set --reason=-x -- ada");
    check(for_ada(ReleaseHold), "hold release -- ada");
    check(
        for_ada(UndoRemovals {
            since: "2026-12-01".parse().unwrap(),
            dry_run: false,
            include_operator: false,
        }),
        "undo --since=2026-12-01 -- ada",
    );
    check(for_ada(SecureAccount), "account secure -- ada");
    check(for_ada(GetQuota), "quota get -- ada");
    check(for_ada(RecalcQuota), "quota recalc -- ada");
    check(for_ada(MergeAccount { into: "grace".to_owned() }), "account merge -- ada grace");
    check(for_ada(DeleteAccount { now: false }), "account delete --yes -- ada");
    check(for_ada(DeleteAccount { now: true }), "account delete --yes --now -- ada");
    check(for_ada(UndeleteAccount { accept_loss: true }), "account undelete --accept-loss -- ada");
    check(for_ada(RenameAccount { new_name: text(), dry_run: false }), "account rename -- ada -x");
    check(for_ada(MarkRestored), "account restored -- ada");
    check(for_ada(ReportLoss), "account accept-loss --dry-run -- ada");
    check(for_ada(AcceptLoss), "account accept-loss --yes -- ada");
    check(for_ada(RetryReplication), "replication retry -- ada");
    check(for_ada(PasswordsForLogin), "password list --for-login -- ada");
    check(for_ada(RevokePassword { label: text() }), "password revoke -- ada -x");
    check(
        for_ada(AddPassword { label: text(), services: vec!["imap".into(), "smtp".into()], expires: None }),
        "password add --services=imap --services=smtp -- ada -x",
    );
    check(
        for_ada(CreateMailboxes {
            names: vec![name()],
            special_use: Some(SpecialUse::Junk),
            subscribe: true,
        }),
        "mailbox create --special-use=Junk --subscribe --user=ada -- -A",
    );
    check(
        for_ada(RenameMailbox { from: name(), to: MailboxName::inbox(), subscribe: false }),
        "mailbox rename --user=ada -- -A INBOX",
    );
    check(for_ada(UndeleteMailbox { wanted: text(), new_name: None }), "mailbox undelete --user=ada -- -x");
    check(
        for_ada(EffectiveRights { mailbox: name(), who: None, groups: vec![text()] }),
        "acl rights --group=-x -- ada -A",
    );
}

#[test]
fn site_operations_travel_as_their_commands() {
    check(wire::for_site(&CheckSite), "check --");
    check(wire::for_site(&GetClusterStatus), "cluster status --");
    check(wire::for_site(&ListSessions { pattern: None }), "who --");
    check(wire::for_site(&SaveUsage), "quota save --");
    check(wire::for_site(&ListBusiest), "top --");
    check(wire::for_site(&KickUser { user: text() }), "kick -- -x");
    check(wire::for_site(&EndAppSessions { user: text(), app_password: 7 }), "kick --app-password=7 -- -x");
    check(wire::for_site(&CheckSettings { check: text() }), "config apply --check=-x --");
    check(wire::for_site(&TakeSettings), "config apply --take --");
    check(wire::for_site(&RestartNode { node: 2, check: true }), "cluster restart --check --node=2 --");
    check(wire::for_site(&PauseReplication { site: text() }), "replication pause -- -x");
    check(
        wire::for_site(&DemoteSite(RoleChange { site: text(), dry_run: false })),
        "replication demote -- -x",
    );
}

#[test]
fn only_a_call_for_several_users_can_carry_a_pattern() {
    check(wire::for_users(&GetQuota, "*"), "quota get --user=* --");
    check(wire::for_user(&GetQuota, "*").unwrap(), "quota get -- *");

    let delete = DeleteMailboxes { names: vec![name()], ..Default::default() };
    assert_eq!(wire::for_user(&delete, "*").unwrap_err().kind, ErrorKind::NoUser);
}

#[test]
fn another_node_cannot_change_the_settings() {
    let is_forwarded = |line: &str| {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Cli::from_arguments(&words).is_ok_and(|cli| cli.command.fans_out())
    };
    assert!(is_forwarded("config apply --take"));
    for line in
        ["config apply --settings={} --yes", "config apply --settings={} --take", "config rollback --yes"]
    {
        assert!(!is_forwarded(line), "{line}");
    }
}
