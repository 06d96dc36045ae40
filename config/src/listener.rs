//! An entry of `[listen]`: an address, or a table with the address and its options.

use std::path::Path;

use toml::de::DeValue;

use crate::value::{Endpoint, Value, quoted};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub address: Endpoint,
    pub user: Option<String>,
    pub group: Option<String>,
    pub mode: Option<u32>,
    /// True if each connection starts with a PROXY header.
    pub proxy_protocol: bool,
    /// Whether to create a UNIX socket's directory, with mode 0755, if it is missing.
    pub create_directory: bool,
}

impl From<Endpoint> for Listener {
    fn from(address: Endpoint) -> Self {
        Self { address, user: None, group: None, mode: None, proxy_protocol: false, create_directory: false }
    }
}

impl Listener {
    /// Whether the entry sets an owner, group or mode.
    pub fn has_permissions(&self) -> bool {
        self.user.is_some() || self.group.is_some() || self.mode.is_some()
    }
}

impl Value for Listener {
    fn read(value: &DeValue<'_>, base: &Path) -> Result<Self, String> {
        let Some(table) = value.as_table() else { return Endpoint::read(value, base).map(Self::from) };
        let address = table.iter().find(|(key, _)| key.get_ref() == "address");
        let (_, address) = address.ok_or("a listener table needs address = \"...\"")?;
        let mut listener = Self::from(Endpoint::read(address.get_ref(), base)?);

        for (key, value) in table {
            let text = || String::read(value.get_ref(), base);
            match &**key.get_ref() {
                "address" => {}
                "proxy_protocol" => listener.proxy_protocol = bool::read(value.get_ref(), base)?,
                "create_directory" => listener.create_directory = bool::read(value.get_ref(), base)?,
                "user" => listener.user = Some(text()?),
                "group" => listener.group = Some(text()?),
                "mode" => {
                    let mode = text().ok().and_then(|text| u32::from_str_radix(text.trim(), 8).ok());
                    let advice = "write the mode as octal digits in quotes, such as \"0660\"";
                    listener.mode = Some(mode.filter(|mode| *mode <= 0o777).ok_or(advice)?);
                }
                other => {
                    return Err(format!(
                        "unknown key {other} in a listener; expected one of address, user, group, mode, \
                         proxy_protocol, create_directory"
                    ));
                }
            }
        }

        if listener.has_permissions() && matches!(listener.address, Endpoint::Tcp(_)) {
            return Err("user, group and mode apply only to a UNIX socket; leave them out".to_owned());
        }
        Ok(listener)
    }

    fn toml(&self) -> Option<String> {
        if !self.has_permissions() && !self.proxy_protocol && !self.create_directory {
            return self.address.toml();
        }

        let mode = self.mode.map(|mode| quoted(&format!("{mode:04o}")));
        let pairs = [
            ("address", self.address.toml()),
            ("user", self.user.toml()),
            ("group", self.group.toml()),
            ("mode", mode),
            ("create_directory", self.create_directory.then_some(true).toml()),
            ("proxy_protocol", self.proxy_protocol.then_some(true).toml()),
        ];
        let pairs: Vec<String> =
            pairs.into_iter().filter_map(|(key, value)| Some(format!("{key} = {}", value?))).collect();
        Some(format!("{{ {} }}", pairs.join(", ")))
    }
}
