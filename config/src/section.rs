//! Macros and traits for declaring configuration sections. One declaration generates the struct, its
//! defaults, its parser, its reference documentation and the [properties](crate::key) of its keys.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::file::Reader;
use crate::key::{Key, Properties, Reload, Shape};
use crate::named::References;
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
    /// The key that holds this type. The calls below take it as `key`.
    fn declare(name: String, properties: Properties) -> Key;
    fn references_at(&self, key: &'static Key) -> References<'_>;
    /// Takes the values of `new` for the keys that `is_applied` selects.
    fn reload(&mut self, new: &Self, key: &Key, is_applied: &dyn Fn(Reload) -> bool);
}

impl<V: Value + Clone> Item for V {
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

    fn declare(name: String, properties: Properties) -> Key {
        Key { name, properties, shape: Shape::Value(V::KIND) }
    }

    fn references_at(&self, key: &'static Key) -> References<'_> {
        self.references().into_iter().map(|reference| (key.name.as_str(), reference)).collect()
    }

    fn reload(&mut self, new: &Self, key: &Key, is_applied: &dyn Fn(Reload) -> bool) {
        if is_applied(key.properties.reload) {
            self.clone_from(new);
        }
    }
}

/// A table with known keys.
pub(crate) trait Section: Item + Clone + Default {
    const KEYS: &'static [&'static str];
    /// Keys that must be present.
    const REQUIRED: &'static [&'static str];

    /// Reads one of `KEYS`.
    fn read_key(&mut self, key: &str, value: &Spanned<DeValue<'_>>, path: &str, reader: &mut Reader<'_>);
    fn fields(&self) -> Vec<Field>;
    /// Whether two entries of an array agree in the first of `REQUIRED`, such as their name.
    fn is_same_entry(&self, other: &Self) -> bool;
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
        let inner = dotted(path, name);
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

    fn declare(name: String, properties: Properties) -> Key {
        let mut key = S::declare(name, properties);
        if let Shape::Table(inner) = key.shape {
            key.shape = Shape::Tables(inner);
        }
        key
    }

    fn references_at(&self, key: &'static Key) -> References<'_> {
        let of_entries = self.iter().flat_map(|entry| entry.references_at(key));
        of_entries.map(|(_, reference)| (key.name.as_str(), reference)).collect()
    }

    /// Entries are added and removed only if the array as a whole is selected.
    fn reload(&mut self, new: &Self, key: &Key, is_applied: &dyn Fn(Reload) -> bool) {
        if is_applied(key.properties.reload) {
            return self.clone_from(new);
        }

        for entry in &mut self.0 {
            if let Some(changed) = new.iter().find(|other| entry.is_same_entry(other)) {
                entry.reload(changed, key, is_applied);
            }
        }
    }
}

/// Declares a section and generates its struct, defaults, parser and reference documentation.
///
/// `#[key(..)]` sets fields of [`Properties`]. Before the section's name, it does so for all of its keys.
macro_rules! section {
    (
        $(#[doc = $about:literal])+
        $(#[key($($common_property:ident = $common_value:expr),+)])?
        $name:ident requires [$($required:literal),*] {
            $(
                $(#[doc = $doc:literal])+
                $(#[key($($property:ident = $value:expr),+)])?
                $key:ident: $kind:ty = $default:expr
            ),* $(,)?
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

            fn is_same_entry(&self, other: &Self) -> bool {
                let first = Self::REQUIRED.first().copied();
                $((first == Some($crate::section::key_name(stringify!($key))) && self.$key == other.$key))||*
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

            fn declare(name: String, outer: $crate::key::Properties) -> $crate::key::Key {
                let properties = $crate::key::Properties { $($($common_property: $common_value,)+)? ..outer };
                let inner = vec![$(<$kind as $crate::section::Item>::declare(
                    $crate::section::dotted(&name, $crate::section::key_name(stringify!($key))),
                    $crate::key::Properties { $($($property: $value,)+)? ..properties },
                )),*];
                $crate::key::Key { name, properties, shape: $crate::key::Shape::Table(inner) }
            }

            fn references_at(&self, key: &'static $crate::key::Key) -> $crate::named::References<'_> {
                let [$($key),*] = key.inner() else { unreachable!("{} has another type", key.name) };
                let mut all = Vec::new();
                $(all.extend($crate::section::Item::references_at(&self.$key, $key));)*
                all
            }

            fn reload(
                &mut self,
                new: &Self,
                key: &$crate::key::Key,
                is_applied: &dyn Fn($crate::key::Reload) -> bool,
            ) {
                let [$($key),*] = key.inner() else { unreachable!("{} has another type", key.name) };
                $($crate::section::Item::reload(&mut self.$key, &new.$key, $key, is_applied);)*
            }
        }
    };
}
pub(crate) use section;

/// The full name of a key in the table at `path`.
pub(crate) fn dotted(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Removes the `r#` of a key that is a Rust keyword.
pub(crate) const fn key_name(field: &'static str) -> &'static str {
    if let [b'r', b'#', ..] = field.as_bytes() { field.split_at(2).1 } else { field }
}
