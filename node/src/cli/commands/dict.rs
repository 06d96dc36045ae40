//! `roost dict` reads and changes the configured dictionaries.

use clap::Subcommand;

use crate::admin::AdminError;
use crate::admin::dicts::{DictEntries, DictKey, GetDictValue, ListDictValues, SetDictValue, UnsetDictValue};
use crate::cli::exit::Exit;
use crate::cli::output::Context;

#[derive(Debug, Subcommand)]
pub(crate) enum DictCommand {
    /// Print the value of a key
    Get(DictKey),
    /// Print the shared keys that start with KEY, and their values
    List(DictKey),
    /// Set the value of a key
    Set(SetDictValue),
    /// Remove a key
    Unset(DictKey),
}

pub(crate) async fn run(context: &Context, command: DictCommand) -> Result<Exit, AdminError> {
    let values = |found: &DictEntries| found.entries.values().map(|value| format!("{value}\n")).collect();
    let pairs =
        |found: &DictEntries| found.entries.iter().map(|(key, value)| format!("{key}\t{value}\n")).collect();

    match command {
        DictCommand::Get(key) => context.on_site(GetDictValue(key), values).await,
        DictCommand::List(prefix) => context.on_site(ListDictValues(prefix), pairs).await,
        DictCommand::Set(set) => context.on_site(set, |_| String::new()).await,
        DictCommand::Unset(key) => context.on_site(UnsetDictValue(key), |_| String::new()).await,
    }
}
