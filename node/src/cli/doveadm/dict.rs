//! `doveadm dict`.

use super::DoveadmCall;
use crate::admin::AdminError;
use crate::admin::dicts::{DictEntries, DictKey, GetDictValue, ListDictValues, SetDictValue, UnsetDictValue};
use crate::admin::doveadm::{DICT, dict_rows};
use crate::cli::exit::{Exit, print_line};

impl DoveadmCall {
    pub(super) fn dict(&self, verb: &str) -> Result<Exit, AdminError> {
        let [dict, key, rest @ ..] = &self.operands[..] else { return Err(self.unsupported()) };
        let at = DictKey { user: self.option('u').map(str::to_owned), dict: dict.clone(), key: key.clone() };

        match (verb, rest) {
            ("get", []) => {
                let (exit, found) = self.ask(&GetDictValue(at), &[])?;
                found
                    .into_iter()
                    .flat_map(|found: DictEntries| found.entries.into_values())
                    .for_each(print_line);
                Ok(exit)
            }
            ("iter", []) => {
                let (exit, found) = self.ask(&ListDictValues(at), &[])?;
                self.print("tab", &DICT, &found.map(dict_rows).unwrap_or_default())?;
                Ok(exit)
            }
            ("set", [value]) => self.on_site(&SetDictValue { at, value: value.clone() }),
            ("unset", []) => self.on_site(&UnsetDictValue(at)),
            _ => Err(self.unsupported()),
        }
    }
}
