//! Nodes on hosts made of network namespaces, and what hosts and networks do to them. `ROOST_SITE_SECONDS=90` for longer,
//! `ROOST_SITE_SEED=n` for what was done another time; a seed of its own otherwise.

use std::hash::{BuildHasher as _, RandomState};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use jepsen::hosts::{Missing, missing};
use jepsen::server::Kind;
use jepsen::strangers::skip;

/// What a minute has time for; `jepsen site` does more.
const NEMESES: &str = "cut,one-way,loss,stop,kill,bounce,kill-all,rolling,full-disk,move";
const NEMESES_OF_TWO: &str = "apart,kill,cut";

/// Six nodes are enough for one machine.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn play(name: &str, arguments: &[&str]) -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        skip(name, &why);
        return Ok(());
    }
    match missing() {
        None => {}
        // Whoever may not make namespaces can't run this, however much it is required.
        Some(why @ Missing::Privilege(_)) => {
            eprintln!("SKIPPED: {name}: {why}");
            return Ok(());
        }
        Some(why @ Missing::Tool(..)) => {
            skip(name, &why.to_string());
            return Ok(());
        }
    }
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let fresh = RandomState::new().hash_one(name) % 1_000_000;
    let seed = std::env::var("ROOST_SITE_SEED").unwrap_or_else(|_| fresh.to_string());
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    let output = command.args(["site", "--seed", &seed]).args(arguments).output()?;
    let told =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{told}");
    assert!(output.status.success(), "seed {seed}: {told}");
    Ok(())
}

#[test]
fn a_site_whose_hosts_fail_loses_nothing() -> anyhow::Result<()> {
    let seconds = std::env::var("ROOST_SITE_SECONDS").unwrap_or_else(|_| "20".to_owned());
    play("a_site_whose_hosts_fail_loses_nothing", &["--seconds", &seconds, "--nemeses", NEMESES])
}

#[test]
fn two_sites_that_are_cut_apart_become_the_same_and_lose_nothing() -> anyhow::Result<()> {
    let name = "two_sites_that_are_cut_apart_become_the_same_and_lose_nothing";
    play(name, &["--sites", "2", "--seconds", "20", "--nemeses", NEMESES_OF_TWO])
}
