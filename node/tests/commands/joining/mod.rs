//! A site that is made with `roost init`, `invite` and `join`: its members, their addresses, its settings and its loss.

mod addresses;
mod all_sites;
mod arbiter;
mod certificates;
mod differences;
pub(crate) mod machine;
mod recovery;
mod settings;
mod shared_settings;
mod sites;
mod tokens;
mod total_loss;
mod unused_keys;
