//! This build against the fixtures of every release.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use compat::account_changes::{self, Builds};
use compat::{backups, changes, data, interface, jmap, releases};
use jepsen::server::roost_binary;

fn opens(name: &str) -> Result<()> {
    let fixture = data::FIXTURES.iter().find(|fixture| fixture.name == name).context("no such fixture")?;
    if fixture.needs_bucket() && testkit::storage::minio_program().is_none() {
        return Ok(());
    }

    if fixture.needs_faketime() && jepsen::site::node::faketime().is_none() {
        testkit::skip("libfaketime is not installed");
        return Ok(());
    }

    if let Err(why) = fixture.check_right_to_mount() {
        testkit::skip_unsupported(&format!("{why:#}"));
        return Ok(());
    }

    let releases: Vec<_> = releases().into_iter().filter(|release| fixture.is_in(release)).collect();
    ensure!(!releases.is_empty(), "releases.txt names no release with this fixture");
    releases.iter().try_for_each(|release| fixture.check(&roost_binary()?, release))
}

fn keeps(name: &str) -> Result<()> {
    let part = interface::PARTS.iter().find(|part| part.name == name).context("no such part")?;
    part.check(&roost_binary()?)
}

macro_rules! guards {
    ($($test:ident: $check:ident($name:literal),)*) => {
        $(#[test]
        fn $test() -> Result<()> {
            $check($name)
        })*

        #[test]
        fn every_fixture_has_a_test() {
            let names = data::FIXTURES.iter().map(|fixture| fixture.name);
            let names: Vec<_> = names.chain(interface::PARTS.iter().map(|part| part.name)).collect();
            assert_eq!(names, [$($name),*]);
        }
    };
}

guards! {
    a_stopped_maildir_opens_whole: opens("maildir-stopped"),
    a_killed_maildir_opens_whole: opens("maildir-killed"),
    a_stopped_mdbox_opens_whole: opens("mdbox-stopped"),
    a_killed_mdbox_opens_whole: opens("mdbox-killed"),
    a_stopped_sdbox_opens_whole: opens("sdbox-stopped"),
    a_killed_sdbox_opens_whole: opens("sdbox-killed"),
    a_killed_site_of_three_nodes_opens_whole: opens("three-nodes"),
    two_diverged_sites_open_whole_and_merge: opens("two-sites"),
    an_encrypted_maildir_opens_whole: opens("maildir-encrypted"),
    an_encrypted_mdbox_opens_whole: opens("mdbox-encrypted"),
    compressed_and_converted_mail_opens_whole: opens("sdbox-compressed"),
    mail_in_a_bucket_opens_whole: opens("objects"),
    adopted_mbox_files_are_still_followed: opens("mbox"),
    holds_still_keep_removed_mail: opens("holds"),
    app_passwords_open_the_same_services: opens("app-passwords"),
    virtual_mailboxes_keep_their_uids: opens("virtual-mailboxes"),
    renamed_deleted_and_recreated_accounts_stay_so: opens("changed-accounts"),
    a_deletion_that_was_owed_to_a_site_reaches_it: opens("owed-deletion"),
    a_renamed_account_is_found_in_the_directory_of_its_first_name: opens("catalog"),
    a_backup_restores_an_empty_site: opens("backup"),
    an_encrypted_backup_restores_an_empty_site: opens("backup-encrypted"),
    a_joined_site_keeps_its_members_and_its_arbiter: opens("joined-site"),
    each_guest_keeps_a_private_seen_flag: opens("private-seen"),
    jmap_ids_and_states_stay_valid: opens("jmap"),
    a_sites_stored_settings_apply_and_can_be_rolled_back: opens("stored-settings"),
    a_site_keeps_its_claim_and_the_objects_of_a_later_generation: opens("objects-claim"),
    an_account_with_a_saved_jmap_index_shows_the_same: opens("jmap-index"),
    a_push_subscription_stays_valid: opens("jmap-push"),
    a_backup_of_a_new_tree_keeps_its_names_and_threads: opens("backup-new-tree"),
    homes_on_other_volumes_open_and_a_wrong_volume_is_refused: opens("volumes"),
    a_deleted_maildir_returns_with_its_uids_and_flags: opens("maildir-deleted"),
    a_deleted_mdbox_returns_with_its_uids_and_flags: opens("mdbox-deleted"),
    a_site_keeps_its_voters_and_its_learner: opens("voters"),
    commands_and_flags_are_kept: keeps("commands"),
    configuration_keys_and_defaults_are_kept: keeps("configuration"),
    capabilities_are_kept: keeps("capabilities"),
    exit_codes_json_fields_routes_and_metrics_are_kept: keeps("outputs"),
    the_management_api_is_kept: keeps("api"),
    doveadm_output_is_kept: keeps("doveadm"),
    the_http_api_of_doveadm_is_kept: keeps("doveadm-http"),
    jmap_routes_and_methods_are_kept: keeps("jmap"),
    the_commands_that_set_up_sites_are_kept: keeps("setup"),
    failing_starts_keep_their_exit_codes: keeps("starts"),
    init_writes_the_same_file: keeps("init"),
}

#[test]
fn each_deliberate_change_is_under_before_you_upgrade() -> Result<()> {
    changes::check()
}

#[test]
fn a_backup_keeps_its_ids_at_a_site_with_other_settings() -> Result<()> {
    releases().iter().try_for_each(|release| data::keeps_ids_at_another_site(&roost_binary()?, release))
}

#[test]
fn an_upgrade_lists_departed_users_and_follows_userdb_account() -> Result<()> {
    releases().iter().try_for_each(|release| account_changes::after_upgrade(&roost_binary()?, release))
}

#[test]
fn a_home_that_release_0_3_0_left_under_a_former_name_is_reported_and_moved() -> Result<()> {
    account_changes::relocation(&roost_binary()?)
}

/// The start of a test's name tells `cargo xtask` to build the last release.
fn with_release(test: fn(&Builds) -> Result<()>) -> Result<()> {
    let previous = std::env::var("ROOST_PREVIOUS_BIN")
        .context("ROOST_PREVIOUS_BIN must name the release's binary; `cargo xtask qualify` sets it")?;
    test(&Builds { previous: Path::new(&previous), current: &roost_binary()? })
}

macro_rules! beside_a_release {
    ($($test:ident: $steps:expr,)*) => {
        $(#[test]
        #[ignore = "qualify: needs a build of a release"]
        fn $test() -> Result<()> {
            with_release($steps)
        })*
    };
}

beside_a_release! {
    the_last_release_shares_deletions_and_renames_as_a_site: |builds| account_changes::side_by_side(builds, &[1, 1]),
    the_last_release_shares_deletions_and_renames_as_a_node: |builds| account_changes::side_by_side(builds, &[3]),
    the_last_release_keeps_deletions_and_renames_after_a_rollback: account_changes::across_rollback,
    the_last_release_gets_restored_mail_as_a_site: backups::beside_a_site,
    the_last_release_serves_an_account_that_has_used_jmap: jmap::across_rollback,
    the_last_release_makes_a_site_that_takes_one_copy_of_its_settings: compat::settings::after_upgrade,
}
