//! Macros and traits for declaring configuration sections. One declaration generates the struct, its
//! defaults, its parser and its reference documentation.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::file::Reader;
use crate::value::Value;

/// A key as the reference prints it.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    /// The lines of the key's doc comment.
    pub(crate) doc: &'static [&'static str],
    pub(crate) is_required: bool,
    pub(crate) shown: Shown,
}

pub(crate) enum Shown {
    /// A value in TOML; `None` if it is not set.
    Value(Option<String>),
    Table(Vec<Field>),
    /// An array of tables: the configured entries, and a template with the defaults.
    Tables {
        tables: Vec<Vec<Field>>,
        template: Vec<Field>,
    },
}

/// The content of a key: a value, a table, or an array of tables.
pub(crate) trait Item: Sized {
    /// Parses the item and reports errors to `reader`. `path` is the key's dotted name.
    fn read(value: &Spanned<DeValue<'_>>, path: &str, reader: &mut Reader<'_>) -> Option<Self>;
    fn shown(&self) -> Shown;
}

impl<V: Value> Item for V {
    fn read(value: &Spanned<DeValue<'_>>, path: &str, reader: &mut Reader<'_>) -> Option<Self> {
        match V::read(value.get_ref(), reader.base()) {
            Ok(read) => Some(read),
            // The generic message for `u8` would suggest 0, which is not a valid node ID.
            Err(_) if path.ends_with(".id") => {
                reader
                    .complain(value.span(), format!("{path}: write a number from 1 to 255, without quotes"));
                None
            }
            Err(message) => {
                reader.complain(value.span(), message);
                None
            }
        }
    }

    fn shown(&self) -> Shown {
        Shown::Value(self.toml())
    }
}

/// A table with known keys.
pub(crate) trait Section: Default {
    const KEYS: &'static [&'static str];
    /// Keys that must be present.
    const REQUIRED: &'static [&'static str];

    /// Reads one of `KEYS`.
    fn read_key(&mut self, key: &str, value: &Spanned<DeValue<'_>>, path: &str, reader: &mut Reader<'_>);
    fn fields(&self) -> Vec<Field>;
}

pub(crate) fn read_section<S: Section>(
    value: &Spanned<DeValue<'_>>,
    path: &str,
    reader: &mut Reader<'_>,
) -> Option<S> {
    match value.get_ref().as_table() {
        Some(table) => Some(read_table(table, value.span(), path, reader)),
        None => {
            let kind = value.get_ref().type_str();
            reader.complain(value.span(), format!("this is a TOML {kind}; write a table, [{path}]"));
            None
        }
    }
}

pub(crate) fn read_table<S: Section>(
    table: &DeTable<'_>,
    span: std::ops::Range<usize>,
    path: &str,
    reader: &mut Reader<'_>,
) -> S {
    let mut section = S::default();
    for (key, value) in table {
        let name: &str = key.get_ref();
        let inner = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        if S::KEYS.contains(&name) {
            reader.record_span(&inner, key.span());
            section.read_key(name, value, &inner, reader);
        } else {
            reader.unknown_key(key.span(), name, path, S::KEYS);
        }
    }

    for key in S::REQUIRED.iter().filter(|key| !table.iter().any(|(name, _)| name.get_ref() == *key)) {
        reader.complain(span.clone(), format!("[[{path}]] lacks {key}; write {key} = ..."));
    }
    section
}

/// An array of tables: `[[auth.passdb]]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Tables<T>(pub Vec<T>);

impl<T> Default for Tables<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> std::ops::Deref for Tables<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<S: Section> Item for Tables<S> {
    fn read(value: &Spanned<DeValue<'_>>, path: &str, reader: &mut Reader<'_>) -> Option<Self> {
        let Some(array) = value.get_ref().as_array() else {
            let kind = value.get_ref().type_str();
            reader
                .complain(value.span(), format!("this is a TOML {kind}; write [[{path}]] before each entry"));
            return None;
        };

        let mut tables = Vec::new();
        for (index, element) in array.iter().enumerate() {
            reader.record_span(&format!("{path}[{index}]"), element.span());
            match element.get_ref().as_table() {
                Some(table) => {
                    tables.push(read_table(table, element.span(), &format!("{path}[{index}]"), reader));
                }
                None => reader.complain(element.span(), format!("write a table, [[{path}]]")),
            }
        }
        Some(Self(tables))
    }

    fn shown(&self) -> Shown {
        Shown::Tables {
            tables: self.0.iter().map(Section::fields).collect(),
            template: S::default().fields(),
        }
    }
}

/// Declares a section and generates its struct, defaults, parser and reference documentation.
macro_rules! section {
    (
        $(#[doc = $about:literal])+
        $name:ident requires [$($required:literal),*] {
            $($(#[doc = $doc:literal])+ $key:ident: $kind:ty = $default:expr),* $(,)?
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name { $($(#[doc = $doc])+ pub $key: $kind),* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($key: $default),* }
            }
        }

        impl $crate::section::Section for $name {
            const KEYS: &'static [&'static str] = &[$($crate::section::key_name(stringify!($key))),*];
            const REQUIRED: &'static [&'static str] = &[$($required),*];

            fn read_key(
                &mut self,
                key: &str,
                value: &toml::Spanned<toml::de::DeValue<'_>>,
                path: &str,
                reader: &mut $crate::file::Reader<'_>,
            ) {
                $(if key == $crate::section::key_name(stringify!($key)) {
                    if let Some(read) = $crate::section::Item::read(value, path, reader) {
                        self.$key = read;
                    }
                })*
            }

            fn fields(&self) -> Vec<$crate::section::Field> {
                vec![$($crate::section::Field {
                    name: $crate::section::key_name(stringify!($key)),
                    doc: &[$($doc),+],
                    is_required: Self::REQUIRED.contains(&$crate::section::key_name(stringify!($key))),
                    shown: $crate::section::Item::shown(&self.$key),
                }),*]
            }
        }

        impl $crate::section::Item for $name {
            fn read(
                value: &toml::Spanned<toml::de::DeValue<'_>>,
                path: &str,
                reader: &mut $crate::file::Reader<'_>,
            ) -> Option<Self> {
                $crate::section::read_section(value, path, reader)
            }

            fn shown(&self) -> $crate::section::Shown {
                $crate::section::Shown::Table($crate::section::Section::fields(self))
            }
        }
    };
}
pub(crate) use section;

/// Removes the `r#` of a key that is a Rust keyword.
pub(crate) const fn key_name(field: &'static str) -> &'static str {
    if let [b'r', b'#', ..] = field.as_bytes() { field.split_at(2).1 } else { field }
}
