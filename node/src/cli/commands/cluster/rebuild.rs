//! `roost cluster rebuild` and `recover` recreate a site's Raft state from the mail volume.

use model::count::counted;
use serde_json::json;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::server::rebuild_cluster::Purpose;
use crate::server::reconfigure::follow_settings;

pub(crate) fn run(globals: &Globals, purpose: Purpose) -> Result<Exit, AdminError> {
    let config = follow_settings::read_file(&globals.config_file())
        .and_then(|file| file.load())
        .map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    let mut report = |line: String| eprint_line(line);
    let rebuilt = crate::server::rebuild_cluster::run(config, purpose, &mut report)
        .map_err(|error| AdminError::new(ErrorKind::Software, format!("{error:#}")))?;

    for (home, why) in &rebuilt.skipped {
        eprint_line(format_args!("skipped {}: {why}", home.display()));
    }
    let skipped = rebuilt.skipped.len();
    if globals.json {
        print_line(json!({
            "incarnation": rebuilt.incarnation, "accounts": rebuilt.accounts, "empty": rebuilt.empty,
            "skipped": rebuilt.skipped.iter().map(|(home, why)| json!({ "home": home, "why": why })).collect::<Vec<_>>(),
        }));
    } else {
        print_line(format_args!(
            "rebuilt from {}, {} of them empty, {skipped} skipped",
            counted(rebuilt.accounts, "account"),
            rebuilt.empty
        ));
        print_line(if rebuilt.others.is_empty() {
            "now start this node: `roost serve`".to_owned()
        } else {
            format!(
                "now start this node, and the nodes {:?} without a directory `raft` in their state_dir: they follow it as soon as they are a majority",
                rebuilt.others
            )
        });
    }

    Ok(if skipped > 0 { Exit::Error(ErrorKind::Data) } else { Exit::Ok })
}
