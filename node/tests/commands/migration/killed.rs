//! `kill -9` during the adoption or release of a store. Runs a few rounds; set `ROOST_STORE_KILL_ROUNDS=200`
//! for more.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::legacy_stores::{messages, unpack_sample};
use crate::fixtures::node::{ADA, GRACE, Node, ROOST};

/// Sample names, each with the directory name of its store.
pub(crate) const STORES: [(&str, &str); 3] = [("maildir", "Maildir"), ("mdbox", "mdbox"), ("sdbox", "sdbox")];

/// The result of a run without a kill, and the durations of its two commands.
struct UninterruptedRun {
    account: (Vec<Value>, Value),
    adoption: Duration,
    release: Duration,
}

pub(crate) fn account(node: &Node, user: &str) -> (Vec<Value>, Value) {
    let dump = node.roost(&["dump", user]).json();
    (messages(&dump), dump["subscriptions"].clone())
}

pub(crate) fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            [(path.clone(), std::fs::read(path).unwrap_or_default())].into()
        }
    };
    entries.flat_map(below).collect()
}

/// Starts a command, kills the node after the given delay, and restarts it. Returns whether the command
/// succeeded.
fn kill_during(node: &mut Node, words: &[&str], after: Duration) -> bool {
    let mut command = Command::new(ROOST);
    command.arg("--socket").arg(node.path("run/admin")).args(words);
    let mut command = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // Any moment is valid. The sleep only spreads the kills over the command's duration.
    std::thread::sleep(after);
    node.kill();
    let has_ended = command.wait().unwrap().success();
    node.start_again();
    has_ended
}

fn timed(node: &Node, words: &[&str]) -> Duration {
    let started = Instant::now();
    node.roost(words).ok();
    started.elapsed()
}

/// Adopts a sample and releases it into Grace's home, so that her account shows what Dovecot would receive.
/// With `kills`, the node is killed at that fraction of each command's normal duration.
fn adopt_and_release(
    (sample, directory): (&str, &str),
    kills: Option<(&UninterruptedRun, f64)>,
) -> UninterruptedRun {
    let mut node = Node::start();
    unpack_sample(sample, &node, "ada");
    let store = node.path("mail/example.org/ada").join(directory);
    let released = node.path("mail/example.org/grace").join(directory);
    let old = files(&store);
    let adopt = ["adopt", store.to_str().unwrap(), "--user", ADA];
    let release = ["release", ADA, "--to", sample, released.to_str().unwrap()];
    if let Some((undisturbed, part)) = kills {
        kill_during(&mut node, &adopt, undisturbed.adoption.mul_f64(part));
    }
    let adoption = timed(&node, &adopt);
    let adopted = account(&node, ADA);
    // An adopted Maildir is managed in place, so its list files are rewritten.
    assert!(sample == "maildir" || files(&store) == old, "the old store has changed");
    let has_ended = kills.is_some_and(|(undisturbed, part)| {
        kill_during(&mut node, &release, undisturbed.release.mul_f64(part))
    });
    let is_marked = released.join("roost-release-unfinished").exists();
    assert!(!(has_ended && is_marked));
    if is_marked {
        std::fs::remove_dir_all(&released).unwrap();
    }
    // Output without the marker file must be complete.
    let release = if files(&released).is_empty() { timed(&node, &release) } else { Duration::ZERO };
    assert_eq!(account(&node, ADA), adopted);
    assert_eq!(without_guids(account(&node, GRACE)), without_guids(adopted.clone()));
    UninterruptedRun { account: adopted, adoption, release }
}

/// Removes the GUIDs, which a Maildir derives from its file names.
pub(crate) fn without_guids((messages, subscriptions): (Vec<Value>, Value)) -> (Vec<Value>, Value) {
    (super::release::without(&["guid"], messages), subscriptions)
}

#[test]
fn an_adoption_or_a_release_that_is_killed_is_repeated_with_the_same_result() {
    let rounds = u32::try_from(testkit::size("ROOST_STORE_KILL_ROUNDS", 3, 9)).unwrap();
    let undisturbed = STORES.map(|store| adopt_and_release(store, None));
    for (round, (store, undisturbed)) in (1..=rounds).zip(STORES.iter().zip(&undisturbed).cycle()) {
        let part = f64::from(round) / f64::from(rounds + 1);
        println!("round {round}: {}, killed after {part:.3} of the time", store.0);
        assert_eq!(adopt_and_release(*store, Some((undisturbed, part))).account, undisturbed.account);
    }
}
