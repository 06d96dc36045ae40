//! `roost config export` and `roost config history` print the site's settings and their versions.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use serde_json::json;

use crate::admin::AdminError;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::table::table;
use crate::server::reconfigure::apply_settings;
use crate::settings::difference;
use crate::settings::history::Revision;
use crate::time::format;

pub(super) async fn export(context: &Context) -> Result<Exit, AdminError> {
    let Revision { version, settings, .. } = apply_settings::present(context).await?;
    if version == 0 {
        for advice in apply_settings::withheld_secrets(context) {
            context.warn(advice).await?;
        }
    }

    let files = settings.scripts.iter().flat_map(|(name, script)| script.files(Path::new(name)));
    let scripts: BTreeMap<_, _> =
        files.map(|(path, text)| (path, auth::passdb::decode_text(&text))).collect();
    let value = json!({ "version": version, "settings": settings.table().map_err(AdminError::internal)?, "scripts": scripts });
    context.respond(settings.toml, value).await
}

#[derive(Serialize)]
struct VersionEntry {
    version: u64,
    time: String,
    node: String,
    changed: Vec<String>,
}

pub(super) async fn history(context: &Context) -> Result<Exit, AdminError> {
    let revisions = apply_settings::revisions(context).await?;
    let mut entries = Vec::new();
    let mut before: Option<&Revision> = None;
    for revision in &revisions {
        let changes = before.map(|before| difference::between(&before.settings, &revision.settings));
        entries.push(VersionEntry {
            version: revision.version,
            time: format::rfc3339(revision.unix_s),
            node: revision.node.clone(),
            changed: changes.into_iter().flatten().map(|change| change.name).collect(),
        });
        before = Some(revision);
    }

    let row = |entry: &VersionEntry| {
        let changed =
            if entry.version == 0 { "(the node's file)".to_owned() } else { entry.changed.join(", ") };
        [entry.version.to_string(), entry.time.clone(), entry.node.clone(), changed]
    };
    let text = table(["VERSION", "TIME", "NODE", "CHANGED"], &entries.iter().map(row).collect::<Vec<_>>());
    context.respond(text, json!(entries)).await
}
