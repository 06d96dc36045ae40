//! What users write beside their mail: Sieve scripts and metadata.

use std::sync::Arc;

use model::{Op, SpecialUse};

use super::sites::{Pair, Place};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::metadata::{Annotation, AnnotationRefused, METADATA_BYTES_MAX, VALUE_BYTES_MAX};
use crate::api::scripts::{EditScript, SCRIPT_BYTES_MAX, SCRIPTS_MAX, ScriptRefused};
use crate::api::{Refused, Request};
use crate::owner::Owner;
use crate::snapshot::metadata::{KeyError, MetadataKey};
use crate::snapshot::scripts::{SCRIPT_NAME_BYTES_MAX, ScriptName, ScriptNameError};

fn script(name: &str) -> ScriptName {
    ScriptName::new(name).unwrap()
}

fn put(name: &str, text: &str) -> Request {
    Request::Script(EditScript::Put { name: script(name), text: text.as_bytes().into() })
}

fn delete(name: &str) -> Request {
    Request::Script(EditScript::Delete { name: script(name) })
}

fn rename(from: &str, to: &str) -> Request {
    Request::Script(EditScript::Rename { from: script(from), to: script(to) })
}

fn activate(name: Option<&str>) -> Request {
    Request::Script(EditScript::Activate { name: name.map(script) })
}

/// `name=text`, with a star where it is active. The copy of a conflict ends at its site.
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
    Request::Annotate { mailbox: mailbox.map(name), changes: vec![Annotation::Value { key, value }] }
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
        world.done(&mut owner, request);
    }
    assert_eq!(scripts(&owner), ["a*=discard;", "b=stop;"]);
    assert_eq!(refused(world.ask(&mut owner, delete("a"))), ScriptRefused::Active);
    assert_eq!(refused(world.ask(&mut owner, rename("a", "b"))), ScriptRefused::Exists);
    for request in [delete("c"), rename("c", "d"), activate(Some("c"))] {
        assert_eq!(refused(world.ask(&mut owner, request)), ScriptRefused::Missing);
    }
    world.done(&mut owner, rename("a", "c"));
    assert_eq!(scripts(&owner), ["b=stop;", "c*=discard;"]);
    // The next owner reads them from the journal, and the one after that from a checkpoint.
    drop(owner);
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["b=stop;", "c*=discard;"]);
    world.done(&mut owner, Request::Settle);
    drop(owner);
    let mut owner = world.open();
    world.done(&mut owner, activate(None));
    world.done(&mut owner, delete("c"));
    assert_eq!(scripts(&owner), ["b=stop;"]);
}

#[test]
fn scripts_beyond_a_limit_are_refused_and_those_that_are_there_can_be_edited() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let long = " ".repeat(SCRIPT_BYTES_MAX);
    for number in 0..SCRIPTS_MAX {
        world.done(&mut owner, put(&format!("s{number}"), "keep;"));
    }
    assert_eq!(refused(world.ask(&mut owner, put("more", "keep;"))), ScriptRefused::TooMany);
    world.done(&mut owner, put("s1", &long));
    assert_eq!(refused(world.ask(&mut owner, put("s1", &(long.clone() + " ")))), ScriptRefused::TooLarge);
    for name in ["s2", "s3"] {
        world.done(&mut owner, put(name, &long));
    }
    assert_eq!(refused(world.ask(&mut owner, put("s4", &long))), ScriptRefused::TooMuch);
    let long = "n".repeat(SCRIPT_NAME_BYTES_MAX + 1);
    let too_long = ScriptRefused::Name(ScriptNameError::TooLong);
    assert_eq!(refused(world.ask(&mut owner, rename("s1", &long))), too_long);
    assert_eq!(refused(world.ask(&mut owner, put(&long, "keep;"))), too_long);
    assert_eq!(ScriptName::new(""), Err(ScriptNameError::Empty));
    assert_eq!(ScriptName::new("a\u{2028}b"), Err(ScriptNameError::Control));
}

/// Two sites that edited one script, and have met.
fn in_conflict() -> (Pair, String) {
    let mut pair = Pair::new(Volume::Private);
    pair.a.done(put("s", "keep;"));
    pair.a.done(activate(Some("s")));
    pair.agree();
    pair.a.done(put("s", "discard;"));
    pair.b.world.later(5);
    pair.b.done(put("s", "stop;"));
    pair.meet();
    let copy = pair.a.owner().snapshot().scripts.all[1].clone();
    assert_eq!(copy.copy_of.as_deref(), Some("s"));
    (pair, copy.name)
}

fn at_both(pair: &mut Pair) -> Vec<String> {
    pair.meet();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|place: &mut Place| scripts(place.owner()));
    assert_eq!(a, b);
    a
}

#[test]
fn the_copy_of_a_conflict_can_be_edited_activated_and_deleted() {
    let (mut pair, copy) = in_conflict();
    assert_eq!(at_both(&mut pair), ["s*=stop;", "s.conflict-=discard;"]);
    pair.b.done(put(&copy, "redirect;"));
    assert_eq!(at_both(&mut pair), ["s*=stop;", "s.conflict-=redirect;"]);
    pair.a.done(delete(&copy));
    assert_eq!(at_both(&mut pair), ["s*=stop;"]);
    let (mut pair, copy) = in_conflict();
    pair.a.done(activate(Some(&copy)));
    assert_eq!(at_both(&mut pair), ["s=stop;", "s.conflict-*=discard;"]);
}

#[test]
fn a_deleted_script_does_not_give_its_name_to_the_copy_beside_it() {
    let (mut pair, copy) = in_conflict();
    pair.a.done(rename("s", "t"));
    assert_eq!(at_both(&mut pair), ["s.conflict-=discard;", "t*=stop;"]);
    assert_eq!(pair.b.owner().snapshot().scripts.all[0].name, copy);
}

/// A home in which Pigeonhole has left a file.
fn leave(world: &World, path: &str, text: &str) {
    let path = std::path::Path::new("/mail/ada").join(path);
    world.fs.create_dir_all(path.parent().unwrap()).unwrap();
    world.fs.create(&path).unwrap().write_at(text.as_bytes(), 0).unwrap();
}

#[test]
fn scripts_that_pigeonhole_left_are_taken_over_once() {
    let mut world = World::new(Volume::Private);
    leave(&world, "sieve/work.sieve", "keep;");
    leave(&world, "sieve/play.sieve", "stop;");
    leave(&world, "sieve/play.svbin", "compiled");
    leave(&world, "sieve/tmp/x.sieve", "half");
    let home = std::path::Path::new("/mail/ada");
    // As good as a symbolic link: two names for one file.
    world.fs.link(&home.join("sieve/work.sieve"), &home.join(".dovecot.sieve")).unwrap();
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["play=stop;", "work*=keep;"]);
    world.done(&mut owner, delete("play"));
    drop(owner);
    assert_eq!(scripts(&world.open()), ["work*=keep;"]);
    assert!(world.fs.exists(&home.join("sieve/play.sieve")).unwrap(), "nothing of it is changed");
}

#[test]
fn a_script_that_stands_alone_is_taken_over_with_a_name_of_its_own() {
    let mut world = World::new(Volume::Private);
    leave(&world, ".dovecot.sieve", "keep;");
    leave(&world, "sieve/dovecot.sieve", "stop;");
    leave(&world, "sieve/long.sieve", &" ".repeat(SCRIPT_BYTES_MAX + 1));
    let mut owner = world.open();
    assert_eq!(scripts(&owner), ["dovecot=stop;", "dovecot_*=keep;"]);
    assert!(owner.take_healed().iter().any(|line| line.file.contains("long.sieve")));
}

#[test]
fn metadata_is_set_on_mailboxes_and_on_the_account() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    world.done(&mut owner, annotate(Some("Box"), "/private/comment", Some("mine")));
    world.done(&mut owner, annotate(None, "/shared/Comment", Some("all of it")));
    let seen = |owner: &Owner| {
        let of_account = value(owner, None, "/shared/comment");
        [value(owner, Some("Box"), "/PRIVATE/comment"), of_account, value(owner, None, "/private/comment")]
    };
    let written = [Some("mine".to_owned()), Some("all of it".to_owned()), None];
    assert_eq!(seen(&owner), written);
    drop(owner);
    let mut owner = world.open();
    assert_eq!(seen(&owner), written);
    world.done(&mut owner, annotate(Some("Box"), "/private/comment", None));
    assert_eq!(value(&owner, Some("Box"), "/private/comment"), None);
    let purpose = vec![Annotation::SpecialUse(Some(SpecialUse::Sent))];
    world.done(&mut owner, Request::Annotate { mailbox: Some(name("Box")), changes: purpose });
    assert_eq!(owner.snapshot().by_name(&name("Box")).unwrap().special_use, Some(SpecialUse::Sent));
    let nowhere = world.ask(&mut owner, annotate(Some("gone"), "/private/comment", None));
    assert!(matches!(nowhere, Err(Refused::NoMailbox(_))));
}

#[test]
fn what_roost_notes_for_itself_is_neither_shown_nor_set() {
    let reserved = ["/private/vendor/roost/conflicts/0", "/Shared/Vendor/Roost/x", "/private/vendor/roost"];
    for key in reserved {
        assert_eq!(MetadataKey::new(key), Err(KeyError::Reserved));
    }
    assert!(MetadataKey::new("/private/vendor/roosters/x").is_ok());
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let (stamp, key) = (owner.stamp(world.now), reserved[0].to_owned());
    owner.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(Vec::new()) });
    world.done(&mut owner, annotate(None, "/private/comment", Some("mine")));
    assert_eq!(owner.image.state.metadata().count(), 2);
    assert_eq!(owner.snapshot().metadata.values(None).count(), 1);
}

#[test]
fn names_of_metadata_are_those_of_the_rfc() {
    for key in
        ["/private", "/private/", "/private//a", "/private/a/", "/private/a*", "/private/é", "/private/%"]
    {
        assert!(MetadataKey::new(key).is_err(), "{key}");
    }
    assert_eq!(MetadataKey::new("comment"), Err(KeyError::Nowhere));
    assert_eq!(MetadataKey::new("/privately/x"), Err(KeyError::Nowhere));
}

#[test]
fn metadata_beyond_a_limit_is_refused_and_a_deleted_mailbox_makes_room() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let annotation = |answer: Result<_, Refused>| match answer {
        Err(Refused::Annotation(why)) => why,
        other => panic!("{other:?}"),
    };
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    let long = "x".repeat(VALUE_BYTES_MAX + 1);
    let answer = world.ask(&mut owner, annotate(None, "/private/a", Some(&long)));
    assert_eq!(annotation(answer), AnnotationRefused::TooLarge);
    // The names take some of the room.
    for number in 1..METADATA_BYTES_MAX / VALUE_BYTES_MAX {
        let key = format!("/private/{number}");
        world.done(&mut owner, annotate(Some("Box"), &key, Some(&long[1..])));
    }
    let answer = world.ask(&mut owner, annotate(None, "/private/a", Some(&long[1..])));
    assert_eq!(annotation(answer), AnnotationRefused::TooMany);
    world.done(&mut owner, annotate(Some("Box"), "/private/1", Some("short")));
    world.done(&mut owner, annotate(None, "/private/a", Some(&long[1..])));
    let answer = world.ask(&mut owner, annotate(None, "/private/b", Some(&long[1..])));
    assert_eq!(annotation(answer), AnnotationRefused::TooMany);
    world.done(&mut owner, Request::Delete { name: name("Box") });
    world.done(&mut owner, annotate(None, "/private/b", Some(&long[1..])));
}

#[test]
fn a_change_that_is_about_mail_shares_scripts_and_metadata_with_the_moment_before() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.done(&mut owner, put("a", "keep;"));
    let before = owner.snapshot();
    let delivery = world.deliver("one", 1);
    world.done(&mut owner, delivery);
    let after = owner.snapshot();
    assert!(Arc::ptr_eq(&before.scripts, &after.scripts) && Arc::ptr_eq(&before.metadata, &after.metadata));
}
