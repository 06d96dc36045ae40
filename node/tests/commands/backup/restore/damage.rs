//! Restores from a damaged backup.

use super::*;

#[test]
fn all_that_is_sound_returns_and_the_rest_is_named() {
    let mut node = start("", TO_DIRECTORY);
    for subject in ["in a damaged pack", "sound", "in a damaged manifest"] {
        save(&node, ADA, subject);
        back_up(&node);
    }
    shell(&node, "cp -a backup intact");
    shell(
        &node,
        "cd backup; truncate -s 40 runs/* accounts/*/*/bodies-00000001* accounts/*/*/manifest-00000003*",
    );
    lose_site(&mut node);

    let extracted = super::extract::extract(&node, "extracted", &[]).fails(65);
    assert_eq!(shell(&node, "grep -rh Subject extracted"), "Subject: sound\r\n");
    for said in [extracted, command(&node, "restore -A").fails(65)] {
        assert!(
            ["INBOX, UID 1:", "the older backup", "runs/"].iter().all(|part| said.contains(part)),
            "{said}"
        );
    }
    assert_eq!(view(&node)["INBOX"].messages.keys().collect::<Vec<_>>(), [&2]);
    assert!(node.deliver_to(ADA, "new").starts_with("250"));
    command(&node, "verify ADA").ok();

    shell(&node, "rm -r backup; mv intact backup");
    node.claim();
    restore(&node, "-A");
    assert_eq!(node.inbox_subjects(ADA), ["sound", "new", "in a damaged pack", "in a damaged manifest"]);
    back_up(&node);

    shell(&node, "rm backup/accounts/*/*/manifest-00000004*");
    assert!(command(&node, "restore ADA").fails(65).contains("is missing"));
}
