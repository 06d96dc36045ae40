//! One test for each trouble of the bystander test, and what a node does when it cannot serve bystanders.

use anyhow::Context as _;
use jepsen::server::{Kind, Server, Setup};
use jepsen::workload::bystander::homes::{self, HungHome};
use jepsen::workload::bystander::{self, TIMEOUT, TROUBLES, VICTIM, begin_login, command, deliver_and_read};
use testkit::wait;

fn can_run(mounts: bool) -> bool {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return false;
    }
    if mounts && let Some(why) = homes::obstacle() {
        testkit::skip_unsupported(&why);
        return false;
    }
    true
}

fn serves_bystanders(name: &str) -> anyhow::Result<()> {
    let mounts = TROUBLES.iter().any(|trouble| trouble.name == name && trouble.mounts);
    if can_run(mounts) { bystander::run(name, testkit::seed(1)) } else { Ok(()) }
}

macro_rules! troubles {
    ($($test:ident: $name:literal,)*) => {
        $(#[test]
        fn $test() -> anyhow::Result<()> {
            serves_bystanders($name)
        })*

        #[test]
        fn every_trouble_has_its_test() {
            assert_eq!(TROUBLES.iter().map(|trouble| trouble.name).collect::<Vec<_>>(), [$($name),*]);
        }
    };
}

troubles! {
    a_hung_home_is_named_and_stops_nobody_else: "hung-home",
    dozens_of_hung_homes_stop_nobody_else: "hung-homes",
    a_home_that_hangs_before_its_first_use_stops_nobody_else: "hung-new-home",
    a_backup_saves_the_others_beside_a_hung_home: "backup",
    commands_for_a_hung_home_fail_and_leave_the_others_working: "commands",
    an_unreadable_home_stops_nobody_else: "unreadable-home",
    a_hundred_slow_homes_stop_nobody_else: "slow-volume",
    restores_stop_nobody_else: "restore",
    a_silent_bucket_stops_nobody_whose_mail_is_elsewhere: "silent-bucket",
    a_home_that_hangs_while_it_is_indexed_leaves_the_others_their_turns: "indexing",
    abandoned_logins_are_not_hashed: "login-storm",
    logins_that_are_abandoned_at_an_edge_are_not_hashed: "edge-storm",
    first_logins_stop_nobody_else: "first-logins",
    a_message_to_a_list_stops_nobody_else: "list-delivery",
    a_mass_expunge_stops_nobody_else: "mass-expunge",
    clients_that_stop_reading_stop_nobody_else: "stalled-readers",
    the_dearest_jmap_calls_stay_within_their_budget: "dear-jmap",
    the_dearest_imap_commands_are_refused_or_cheap: "dear-imap",
    a_session_that_computes_stops_nobody_else: "busy-imap",
    thousands_of_commands_at_once_stop_nobody_else: "pipelined-imap",
    long_headers_are_sorted_within_the_memory_budget: "long-headers",
    messages_with_thousands_of_parts_stay_within_the_memory_budget: "many-parts",
    a_message_with_millions_of_addresses_stays_within_the_memory_budget: "many-addresses",
    the_dearest_pop3_commands_stop_nobody_else: "dear-pop3",
    the_dearest_deliveries_stop_nobody_else: "dear-lmtp",
    the_dearest_sieve_scripts_stay_within_the_memory_budget: "dear-sieve",
    result_references_stay_within_their_budget: "dear-references",
    a_search_ends_with_its_session: "kicked-searches",
    a_silent_webhook_and_mta_stop_nobody_else: "silent-servers",
    a_silent_search_server_stops_nobody: "silent-search",
    silent_http_connections_leave_descriptors_for_mail: "silent-monitors",
}

fn start(users: usize, limits: &str) -> anyhow::Result<Server> {
    let mut setup = Setup { users, limits: limits.to_owned(), ..Setup::of(Kind::Roost) };
    homes::allow_mounts(&mut setup);
    Server::start(setup)
}

#[test]
fn a_node_with_a_hung_home_stops() -> anyhow::Result<()> {
    if !can_run(true) {
        return Ok(());
    }
    let mut server = start(4, "")?;
    deliver_and_read(server.ports(), VICTIM, "before")?;

    let hung = HungHome::of(&server, VICTIM)?;
    let _login = begin_login(server.ports(), VICTIM)?;
    server.stop()?;
    drop(hung);

    server.restart()?;
    assert_eq!(server.imap(VICTIM)?.select("INBOX")?.exists, 1);
    Ok(())
}

#[test]
fn a_node_whose_threads_all_hang_is_not_ready() -> anyhow::Result<()> {
    const USERS: usize = 8;
    if !can_run(true) {
        return Ok(());
    }
    let server = start(USERS, "account_threads = 1\n")?;
    let admin_http = server.ports().admin_http;
    (0..USERS).try_for_each(|number| server.deliver(number, b"Subject: before\r\n\r\n"))?;

    let hung = (0..USERS).map(|number| HungHome::of(&server, number)).collect::<anyhow::Result<Vec<_>>>()?;
    let _logins =
        (0..USERS).map(|number| begin_login(server.ports(), number)).collect::<anyhow::Result<Vec<_>>>()?;
    let is_named = || {
        let verdict = command(&server, &["check"]).ok()?;
        let is_named = String::from_utf8_lossy(&verdict.stdout).contains("all threads for clients");
        (is_named && !testkit::roost::is_ready(admin_http)).then_some(())
    };
    wait::until(TIMEOUT, is_named).context("the node is still ready")?;

    drop(hung);
    wait::until(TIMEOUT, || testkit::roost::is_ready(admin_http).then_some(()))
        .context("the node stays unready")
}
