//! Sieve scripts and IMAP metadata.

use std::sync::Arc;

use model::{Op, SpecialUse};

use super::sites::{Pair, SimSite};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::metadata::{Annotation, AnnotationRefused, METADATA_BYTES_MAX, VALUE_BYTES_MAX};
use crate::api::scripts::{EditScript, SCRIPT_BYTES_MAX, SCRIPTS_MAX, ScriptRefused};
use crate::api::{Change, Maintenance, Refused, Request};
use crate::owner::Owner;
use crate::snapshot::metadata::{KeyError, MetadataKey};
use crate::snapshot::scripts::{SCRIPT_NAME_BYTES_MAX, ScriptName, ScriptNameError};

fn script(name: &str) -> ScriptName {
    ScriptName::new(name).unwrap()
}

fn put(name: &str, text: &str) -> Request {
    Request::Change(Change::EditScript(EditScript::Put { name: script(name), text: text.as_bytes().into() }))
}

fn delete(name: &str) -> Request {
    Request::Change(Change::EditScript(EditScript::Delete { name: script(name) }))
}

fn rename(from: &str, to: &str) -> Request {
    Request::Change(Change::EditScript(EditScript::Rename { from: script(from), to: script(to) }))
}

fn activate(name: Option<&str>) -> Request {
    Request::Change(Change::EditScript(EditScript::Activate { name: name.map(script) }))
}

/// Lists scripts as `name=text`, with `*` after the active one's name. The name of a conflict copy is cut off
/// before the site.
fn scripts(owner: &Owner) -> Vec<String> {
    let snapshot = owner.snapshot();
    let shown = snapshot.scripts.all.iter().map(|script| {
        let name = script.name.split_inclusive("conflict-").next().unwrap();
        let star = if script.active { "*" } else { "" };
        format!("{name}{star}={}", String::from_utf8_lossy(&script.text))
    });
    shown.collect()
}

fn refused(answer: Result<crate::api::AccountResponse, Refused>) -> ScriptRefused {
    let Err(Refused::Script(why)) = answer else { panic!("not refused as a script") };
    why
}

fn annotate(mailbox: Option<&str>, key: &str, value: Option<&str>) -> Request {
    let (key, value) = (MetadataKey::new(key).unwrap(), value.map(|value| value.as_bytes().to_vec()));
    Request::Change(Change::Annotate {
        mailbox: mailbox.map(name),
        changes: vec![Annotation::Value { key, value }],
    })
}

fn value(owner: &Owner, mailbox: Option<&str>, key: &str) -> Option<String> {
    let of = mailbox.map(|mailbox| id_of(owner, mailbox));
    let value = owner.snapshot().metadata.get(of, &MetadataKey::new(key).unwrap()).cloned();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

#[test]
fn scripts_are_put_renamed_activated_and_deleted() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    for request in [put("a", "keep;"), put("b", "stop;"), activate(Some("a")), put("a", "discard;")] {
        world.run(&mut owner, request);
    }
    assert_eq!(scripts(&owner), ["a*=discard;", "b=stop;"]);
    assert_eq!(refused(world.try_run(&mut owner, delete("a"))), ScriptRefused::Active);
    assert_eq!(refused(world.try_run(&mut owner, rename("a", "b"))), ScriptRefused::Exists);
    for request in [delete("c"), rename("c", "d"), activate(Some("c"))] {
        assert_eq!(refused(world.try_run(&mut owner, request)), ScriptRefused::Missing);
    }
    world.run(&mut owner, rename("a", "c"));
    assert_eq!(scripts(&owner), ["b=stop;", "c*=discard;"]);
    // The first reopen reads the scripts from the journal, and the second from a checkpoint.
    drop(owner);
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["b=stop;", "c*=discard;"]);
    world.run(&mut owner, Maintenance::Flush);
    drop(owner);
    let mut owner = world.open();
    world.run(&mut owner, activate(None));
    world.run(&mut owner, delete("c"));
    assert_eq!(scripts(&owner), ["b=stop;"]);
}

#[test]
fn scripts_over_a_limit_are_refused_but_existing_ones_can_be_edited() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let long = " ".repeat(SCRIPT_BYTES_MAX);
    for number in 0..SCRIPTS_MAX {
        world.run(&mut owner, put(&format!("s{number}"), "keep;"));
    }
    assert_eq!(refused(world.try_run(&mut owner, put("more", "keep;"))), ScriptRefused::TooMany);
    world.run(&mut owner, put("s1", &long));
    assert_eq!(refused(world.try_run(&mut owner, put("s1", &(long.clone() + " ")))), ScriptRefused::TooLarge);
    for name in ["s2", "s3"] {
        world.run(&mut owner, put(name, &long));
    }
    assert_eq!(refused(world.try_run(&mut owner, put("s4", &long))), ScriptRefused::TooMuch);
    let long = "n".repeat(SCRIPT_NAME_BYTES_MAX + 1);
    let too_long = ScriptRefused::Name(ScriptNameError::TooLong);
    assert_eq!(refused(world.try_run(&mut owner, rename("s1", &long))), too_long);
    assert_eq!(refused(world.try_run(&mut owner, put(&long, "keep;"))), too_long);
    assert_eq!(ScriptName::new(""), Err(ScriptNameError::Empty));
    assert_eq!(ScriptName::new("a\u{2028}b"), Err(ScriptNameError::Control));
}

/// Returns two sites that edited one script concurrently and then synced, and the name of the conflict copy.
fn in_conflict() -> (Pair, String) {
    let mut pair = Pair::new(Volume::Private);
    pair.a.run(put("s", "keep;"));
    pair.a.run(activate(Some("s")));
    pair.agree();
    pair.a.run(put("s", "discard;"));
    pair.b.world.later(5);
    pair.b.run(put("s", "stop;"));
    pair.sync();
    let copy = pair.a.owner().snapshot().scripts.all[1].clone();
    assert_eq!(copy.copy_of.as_deref(), Some("s"));
    (pair, copy.name)
}

fn at_both(pair: &mut Pair) -> Vec<String> {
    pair.sync();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|site: &mut SimSite| scripts(site.owner()));
    assert_eq!(a, b);
    a
}

#[test]
fn a_conflict_copy_can_be_edited_activated_and_deleted() {
    let (mut pair, copy) = in_conflict();
    assert_eq!(at_both(&mut pair), ["s*=stop;", "s.conflict-=discard;"]);
    pair.b.run(put(&copy, "redirect;"));
    assert_eq!(at_both(&mut pair), ["s*=stop;", "s.conflict-=redirect;"]);
    pair.a.run(delete(&copy));
    assert_eq!(at_both(&mut pair), ["s*=stop;"]);
    let (mut pair, copy) = in_conflict();
    pair.a.run(activate(Some(&copy)));
    assert_eq!(at_both(&mut pair), ["s=stop;", "s.conflict-*=discard;"]);
}

#[test]
fn a_conflict_copy_keeps_its_name_when_the_original_is_renamed() {
    let (mut pair, copy) = in_conflict();
    pair.a.run(rename("s", "t"));
    assert_eq!(at_both(&mut pair), ["s.conflict-=discard;", "t*=stop;"]);
    assert_eq!(pair.b.owner().snapshot().scripts.all[0].name, copy);
}

/// Writes a file into the home directory, as Pigeonhole would have.
fn write_file(world: &World, path: &str, text: &str) {
    let path = std::path::Path::new("/mail/ada").join(path);
    world.fs.create_dir_all(path.parent().unwrap()).unwrap();
    world.fs.create(&path).unwrap().write_at(text.as_bytes(), 0).unwrap();
}

#[test]
fn pigeonhole_scripts_are_adopted_once() {
    let mut world = World::new(Volume::Private);
    write_file(&world, "sieve/work.sieve", "keep;");
    write_file(&world, "sieve/play.sieve", "stop;");
    write_file(&world, "sieve/play.svbin", "compiled");
    write_file(&world, "sieve/tmp/x.sieve", "half");
    let home = std::path::Path::new("/mail/ada");
    // A hard link stands in for Pigeonhole's symbolic link.
    world.fs.link(&home.join("sieve/work.sieve"), &home.join(".dovecot.sieve")).unwrap();
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["play=stop;", "work*=keep;"]);
    world.run(&mut owner, delete("play"));
    drop(owner);
    assert_eq!(scripts(&world.open()), ["work*=keep;"]);
    assert!(world.fs.exists(&home.join("sieve/play.sieve")).unwrap(), "nothing of it is changed");
}

#[test]
fn a_standalone_active_script_is_adopted_under_a_unique_name() {
    let mut world = World::new(Volume::Private);
    write_file(&world, ".dovecot.sieve", "keep;");
    write_file(&world, "sieve/dovecot.sieve", "stop;");
    write_file(&world, "sieve/long.sieve", &" ".repeat(SCRIPT_BYTES_MAX + 1));
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["dovecot=stop;", "dovecot_*=keep;"]);
    assert!(owner.take_healed().iter().any(|line| line.file.contains("long.sieve")));
}

#[test]
fn metadata_is_set_on_mailboxes_and_on_the_account() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    world.run(&mut owner, annotate(Some("Box"), "/private/comment", Some("mine")));
    world.run(&mut owner, annotate(None, "/shared/Comment", Some("all of it")));
    let seen = |owner: &Owner| {
        let of_account = value(owner, None, "/shared/comment");
        [value(owner, Some("Box"), "/PRIVATE/comment"), of_account, value(owner, None, "/private/comment")]
    };
    let written = [Some("mine".to_owned()), Some("all of it".to_owned()), None];
    assert_eq!(seen(&owner), written);
    drop(owner);
    let mut owner = world.open();
    assert_eq!(seen(&owner), written);
    world.run(&mut owner, annotate(Some("Box"), "/private/comment", None));
    assert_eq!(value(&owner, Some("Box"), "/private/comment"), None);
    let purpose = vec![Annotation::SpecialUse(Some(SpecialUse::Sent))];
    world.run(&mut owner, Change::Annotate { mailbox: Some(name("Box")), changes: purpose });
    assert_eq!(owner.snapshot().by_name(&name("Box")).unwrap().special_use, Some(SpecialUse::Sent));
    let nowhere = world.try_run(&mut owner, annotate(Some("gone"), "/private/comment", None));
    assert!(matches!(nowhere, Err(Refused::NoMailbox(_))));
}

#[test]
fn internal_metadata_is_hidden_and_cannot_be_set() {
    let reserved = ["/private/vendor/roost/conflicts/0", "/Shared/Vendor/Roost/x", "/private/vendor/roost"];
    for key in reserved {
        assert_eq!(MetadataKey::new(key), Err(KeyError::Reserved));
    }
    assert!(MetadataKey::new("/private/vendor/roosters/x").is_ok());
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let (stamp, key) = (owner.stamp(world.now), reserved[0].to_owned());
    owner.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(Vec::new()) });
    world.run(&mut owner, annotate(None, "/private/comment", Some("mine")));
    assert_eq!(owner.image.state.metadata().count(), 2);
    assert_eq!(owner.snapshot().metadata.values(None).count(), 1);
}

#[test]
fn metadata_names_follow_the_rfc() {
    for key in
        ["/private", "/private/", "/private//a", "/private/a/", "/private/a*", "/private/é", "/private/%"]
    {
        assert!(MetadataKey::new(key).is_err(), "{key}");
    }
    assert_eq!(MetadataKey::new("comment"), Err(KeyError::Nowhere));
    assert_eq!(MetadataKey::new("/privately/x"), Err(KeyError::Nowhere));
}

#[test]
fn metadata_over_a_limit_is_refused_and_deleting_a_mailbox_frees_space() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let annotation = |answer: Result<_, Refused>| match answer {
        Err(Refused::Annotation(why)) => why,
        other => panic!("{other:?}"),
    };
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    let long = "x".repeat(VALUE_BYTES_MAX + 1);
    let answer = world.try_run(&mut owner, annotate(None, "/private/a", Some(&long)));
    assert_eq!(annotation(answer), AnnotationRefused::TooLarge);
    // Keys count towards the limit too.
    for number in 1..METADATA_BYTES_MAX / VALUE_BYTES_MAX {
        let key = format!("/private/{number}");
        world.run(&mut owner, annotate(Some("Box"), &key, Some(&long[1..])));
    }
    let answer = world.try_run(&mut owner, annotate(None, "/private/a", Some(&long[1..])));
    assert_eq!(annotation(answer), AnnotationRefused::TooMany);
    world.run(&mut owner, annotate(Some("Box"), "/private/1", Some("short")));
    world.run(&mut owner, annotate(None, "/private/a", Some(&long[1..])));
    let answer = world.try_run(&mut owner, annotate(None, "/private/b", Some(&long[1..])));
    assert_eq!(annotation(answer), AnnotationRefused::TooMany);
    world.run(&mut owner, Change::Delete { name: name("Box") });
    world.run(&mut owner, annotate(None, "/private/b", Some(&long[1..])));
}

#[test]
fn a_delivery_shares_scripts_and_metadata_with_the_previous_snapshot() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.run(&mut owner, put("a", "keep;"));
    let before = owner.snapshot();
    let delivery = world.deliver("one", 1);
    world.run(&mut owner, delivery);
    let after = owner.snapshot();
    assert!(Arc::ptr_eq(&before.scripts, &after.scripts) && Arc::ptr_eq(&before.metadata, &after.metadata));
}
