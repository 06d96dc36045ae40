//! Lets the node take its users' uids for file operations, and no other uid.
//!
//! `CAP_SETUID` alone would allow any uid. A seccomp filter leaves only `setfsuid`, for valid uids, and closes the way
//! around it through a user namespace. Like the capabilities, it applies to the calling thread and to those that it starts.

use std::collections::BTreeMap;

use anyhow::Result;
use nix::libc;
use nix::unistd::geteuid;
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// The arguments of `clone3` cannot be checked. After `ENOSYS`, the C library uses `clone`.
const FORBIDDEN: [i64; 9] = [
    libc::SYS_setuid,
    libc::SYS_setreuid,
    libc::SYS_setresuid,
    libc::SYS_setgid,
    libc::SYS_setregid,
    libc::SYS_setresgid,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_clone3,
];
/// On x86-64, each call has a second number with this bit.
const X32_BIT: i64 = 0x4000_0000;

/// The thread must have kept its permitted capabilities when it dropped root.
pub fn allow_from(first_valid_uid: u32) -> Result<()> {
    let needed = CapabilitySet::SETUID | CapabilitySet::SETGID;
    let sets = CapabilitySets { effective: needed, permitted: needed, inheritable: CapabilitySet::empty() };
    set_capabilities(None, sets)?;
    Ok(seccompiler::apply_filter(&filter(first_valid_uid, geteuid().as_raw())?)?)
}

fn filter(first_valid_uid: u32, own_uid: u32) -> Result<BpfProgram> {
    let argument = |test, value| SeccompCondition::new(0, SeccompCmpArgLen::Dword, test, value);
    let is_low = argument(SeccompCmpOp::Lt, first_valid_uid.into())?;
    let is_other = argument(SeccompCmpOp::Ne, own_uid.into())?;
    let new_user = u64::from(libc::CLONE_NEWUSER.cast_unsigned());
    let makes_namespace = argument(SeccompCmpOp::MaskedEq(new_user), new_user)?;

    let mut rules = BTreeMap::from(FORBIDDEN.map(|call| (call, Vec::new())));
    rules.insert(libc::SYS_setfsuid, vec![SeccompRule::new(vec![is_low, is_other])?]);
    rules.insert(libc::SYS_setfsgid, vec![SeccompRule::new(vec![argument(SeccompCmpOp::Eq, 0)?])?]);
    rules.insert(libc::SYS_clone, vec![SeccompRule::new(vec![makes_namespace])?]);
    refusing(rules)
}

/// A filter under which the calls that match these rules fail with `ENOSYS`.
pub(super) fn refusing(mut rules: BTreeMap<i64, Vec<SeccompRule>>) -> Result<BpfProgram> {
    if cfg!(target_arch = "x86_64") {
        let second_numbers: Vec<_> = rules.keys().map(|call| (call | X32_BIT, Vec::new())).collect();
        rules.extend(second_numbers);
    }

    let refusal = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    let filter =
        SeccompFilter::new(rules, SeccompAction::Allow, refusal, std::env::consts::ARCH.try_into()?)?;
    Ok(filter.try_into()?)
}

#[cfg(test)]
mod tests {
    use nix::unistd::{Uid, setfsuid};
    use rustix::thread::{set_keep_capabilities, set_thread_res_uid, set_thread_uid};

    use super::*;

    #[test]
    fn a_thread_can_take_only_valid_uids_and_its_own() {
        if !geteuid().is_root() {
            assert!(allow_from(1000).is_err());
            return;
        }

        let check = || {
            let own = rustix::process::Uid::from_raw(999);
            set_keep_capabilities(true).unwrap();
            set_thread_res_uid(own, own, own).unwrap();
            allow_from(1000).unwrap();

            let can_take = |uid| {
                setfsuid(Uid::from_raw(uid));
                setfsuid(Uid::from_raw(u32::MAX)).as_raw() == uid
            };
            assert_eq!([0, 1, 998, 1000, 60_000, 999].map(can_take), [false, false, false, true, true, true]);
            assert!(set_thread_uid(rustix::process::Uid::ROOT).is_err());
            assert!(set_thread_res_uid(own, rustix::process::Uid::ROOT, own).is_err());
            assert!(!std::thread::spawn(move || can_take(0)).join().unwrap());
        };
        std::thread::spawn(check).join().unwrap();
    }
}
