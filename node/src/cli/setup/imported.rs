//! The configuration that `roost config import` has made of Dovecot's. A machine that begins a site keeps it.

use std::path::Path;
use std::process::{Command, Stdio};

use serde::Deserialize;
use toml::{Table, Value};
use toml_edit::{DocumentMut, Item, TableLike};

use super::{draft, misconfigured};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::eprint_line;

/// The setting that a joined site replaces.
const REPLICA: &str = "mail_replica";

pub(super) struct Imported {
    document: DocumentMut,
    pub(super) table: Table,
}

/// What `roost --json config import` prints.
#[derive(Deserialize)]
struct Report {
    toml: String,
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    kind: String,
    setting: String,
    text: String,
}

impl Imported {
    /// Imports `dovecot_conf`, or else takes an import that is in `file`. Fails if `file` has other settings.
    pub(super) fn find(file: &Path, dovecot_conf: Option<&Path>) -> Result<Option<Self>, AdminError> {
        let present = draft::read(file)?;
        let text = match dovecot_conf {
            None if present.lines().any(|line| line.starts_with(config_import::HEADER)) => present,
            None => return draft::check_unedited(file).map(|()| None),
            Some(dovecot_conf) => draft::check_unedited(file).and_then(|()| import(dovecot_conf))?,
        };

        let is_outdated = |line: &&str| line.starts_with('#') && line.contains(&format!(": {REPLICA}: "));
        let text: String = text.split_inclusive('\n').filter(|line| !is_outdated(line)).collect();
        let unreadable =
            |error: &dyn std::fmt::Display| misconfigured(format!("{}: {error}", file.display()));
        Ok(Some(Self {
            document: text.parse().map_err(|error| unreadable(&error))?,
            table: text.parse().map_err(|error| unreadable(&error))?,
        }))
    }

    /// The file with these settings, and with all its comments.
    pub(super) fn text_with(&self, settings: &Table) -> String {
        let mut document = self.document.clone();
        update(document.as_table_mut(), &self.table, settings);
        document.to_string()
    }
}

/// Runs as another process, because the import drops root for good.
fn import(dovecot_conf: &Path) -> Result<String, AdminError> {
    let mut command = Command::new(std::env::current_exe()?);
    let output =
        command.args(["--json", "config", "import", "--"]).arg(dovecot_conf).stdin(Stdio::null()).output()?;
    let Ok(Report { toml, mut findings }) = serde_json::from_slice(&output.stdout) else {
        return Err(misconfigured(
            String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("roost: "),
        ));
    };

    findings.retain(|finding| {
        finding.setting != REPLICA && finding.kind != config_import::Impact::NotNeeded.name()
    });
    for Finding { kind, setting, text } in &findings {
        eprint_line(format_args!("{kind}: {setting}: {text}"));
    }
    if findings.iter().any(|finding| finding.kind == config_import::Impact::Unsupported.name()) {
        let why = "users would notice what is not supported, so nothing has changed. To go on, write the configuration \
                   with `roost config import`, mend it, and repeat this command without --from-dovecot";
        return Err(AdminError::new(ErrorKind::CheckFailed, why));
    }
    Ok(toml)
}

/// Changes only the keys in which `after` differs from `before`.
fn update(written: &mut dyn TableLike, before: &Table, after: &Table) {
    for key in before.keys().filter(|key| !after.contains_key(*key)) {
        written.remove(key);
    }

    let none = Table::new();
    for (key, value) in after.iter().filter(|(key, value)| before.get(*key) != Some(value)) {
        if let Value::Table(inner) = value
            && let Some(section) = written.entry(key).or_insert(toml_edit::table()).as_table_like_mut()
        {
            update(section, before.get(key).and_then(Value::as_table).unwrap_or(&none), inner);
        } else if let Ok(value) = value.to_string().parse() {
            written.insert(key, Item::Value(value));
        }
    }
}
