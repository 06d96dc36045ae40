//! GETQUOTA, GETQUOTAROOT, SETQUOTA and STATUS's DELETED-STORAGE.

use account::Refused;
use account::snapshot::quota::Quota;

use crate::script::check_in;
use crate::world::World;

fn limited() -> World {
    let world = World::new();
    world.quota.set(Quota { bytes: Some(1 << 30), messages: Some(1000), ..Quota::default() });
    world
}

#[test]
fn one_quota_root_lists_the_limited_resources() {
    let mut world = limited();
    world.deliver("INBOX", "x".repeat(2500).as_bytes());
    check_in(
        &mut world,
        "
        C: a GETQUOTAROOT INBOX
        S: * QUOTAROOT \"INBOX\" \"User quota\"
        S: * QUOTA \"User quota\" (STORAGE 3 1048576 MESSAGE 1 1000)
        S: a OK Getquotaroot completed
        C: b GETQUOTAROOT \"not yet made\"
        S: * QUOTAROOT \"not yet made\" \"User quota\"
        S: * QUOTA ...
        S: b OK ...
        deliver INBOX two
        C: c GETQUOTA \"User quota\"
        S: * QUOTA \"User quota\" (STORAGE 3 1048576 MESSAGE 2 1000)
        S: c OK Getquota completed
        C: d GETQUOTA \"\"
        S: d NO [NONEXISTENT] There is no such quota root
        C: e SETQUOTA \"User quota\" (STORAGE 1)
        S: e NO [NOPERM] Quotas are the operator's to set
        ",
    );
    world.refuse = Some(Refused::NoMajority);
    check_in(&mut world, "C: f GETQUOTA \"User quota\"\nS: * QUOTA ...\nS: f OK ...");
}

#[test]
fn without_a_limit_there_is_no_root() {
    let mut world = World::new();
    check_in(
        &mut world,
        "
        C: a GETQUOTAROOT INBOX
        S: * QUOTAROOT \"INBOX\"
        S: a OK Getquotaroot completed
        C: b GETQUOTA \"User quota\"
        S: b NO [NONEXISTENT] ...
        ",
    );
    world.quota.set(Quota { messages: Some(5), ..Quota::default() });
    check_in(
        &mut world,
        "C: c GETQUOTA \"User quota\"\nS: * QUOTA \"User quota\" (MESSAGE 0 5)\nS: c OK ...",
    );
}

#[test]
fn status_reports_deleted_storage() {
    let mut world = World::new();
    world.deliver("INBOX", "x".repeat(3000).as_bytes());
    check_in(
        &mut world,
        "
        deliver INBOX two
        flag INBOX 1 +\\Deleted
        C: a STATUS INBOX (DELETED DELETED-STORAGE)
        S: * STATUS \"INBOX\" (DELETED 1 DELETED-STORAGE 3)
        S: a OK ...
        ",
    );
}
