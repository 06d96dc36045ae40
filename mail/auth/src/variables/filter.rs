//! The modifiers of Dovecot 2.3 and the filters of 2.4, which change a variable's value.

use sha2::Digest as _;

/// The letters that can precede a variable's name.
pub(super) const MODIFIERS: &str = "LUEMNHRDT";
/// The longest name of a file.
const WIDTH_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Lower,
    Upper,
    /// Puts a backslash before each quote and backslash.
    Escape,
    Reverse,
    Trim,
    /// Turns `example.org` into `example,dc=org`.
    LdapDn,
    LocalPart,
    Domain,
    /// Negative numbers count from the end. A length of 0 means the rest of the value.
    Substring {
        offset: isize,
        length: isize,
    },
    Default(String),
    Condition(super::condition::Condition),
    Digest(Algorithm),
    /// The string hash of the ELF format.
    ElfHash,
    Modulo(u64),
    /// Writes a number in hexadecimal.
    Hex,
    /// Writes a digest in hexadecimal.
    Text,
    /// Adds leading zeros up to this length.
    Pad(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Md5,
    Sha1,
    Sha256,
    Sha512,
}

enum Value {
    Text(String),
    Octets(Vec<u8>),
    Number(u64),
}

pub(super) fn apply(filters: &[Filter], text: String) -> String {
    filters.iter().fold(Value::Text(text), |value, filter| filter.apply(value)).into_text()
}

pub(super) fn is_short_hash(filters: &[Filter]) -> bool {
    let mut hashed =
        filters.iter().skip_while(|filter| !matches!(filter, Filter::Digest(_) | Filter::ElfHash));
    hashed.any(|filter| matches!(filter, Filter::ElfHash | Filter::Substring { .. } | Filter::Modulo(_)))
}

fn width(text: &str) -> Option<usize> {
    text.trim().parse().ok().filter(|width| *width <= WIDTH_MAX)
}

impl Filter {
    pub(super) fn digest(name: &str) -> Option<Self> {
        Some(Self::Digest(match name {
            "md5" => Algorithm::Md5,
            "sha1" => Algorithm::Sha1,
            "sha256" => Algorithm::Sha256,
            "sha512" => Algorithm::Sha512,
            _ => return None,
        }))
    }

    /// Translates the `[OFFSET.]WIDTH` and the [`MODIFIERS`] of Dovecot 2.3.
    pub(super) fn of_modifiers(range: &str, modifiers: &str) -> Option<Vec<Self>> {
        let mut range = Some(range).filter(|range| !range.is_empty());
        let mut filters = Vec::new();
        for modifier in modifiers.chars() {
            match modifier {
                'L' => filters.push(Self::Lower),
                'U' => filters.push(Self::Upper),
                'E' => filters.push(Self::Escape),
                'R' => filters.push(Self::Reverse),
                'D' => filters.push(Self::LdapDn),
                'T' => filters.push(Self::Trim),
                'M' => filters.extend([Self::Digest(Algorithm::Md5), Self::Text]),
                'N' => {
                    filters.extend([Self::Digest(Algorithm::Md5), Self::Substring { offset: 0, length: 8 }]);
                    filters.extend(Self::of_hash_range(range.take())?);
                }
                _ => {
                    filters.push(Self::ElfHash);
                    filters.extend(Self::of_hash_range(range.take())?);
                }
            }
        }

        if let Some(range) = range {
            let (offset, length) = range.split_once('.').unwrap_or(("0", range));
            if length.starts_with('0') {
                filters.extend([Self::substring(offset, "0")?, Self::Pad(width(length)?)]);
            } else {
                filters.push(Self::substring(offset, length)?);
            }
        }
        Some(filters)
    }

    /// Before `N` and `H`, the range is `[DIGITS.]MODULUS`.
    fn of_hash_range(range: Option<&str>) -> Option<[Self; 3]> {
        let range = range.unwrap_or("0");
        let (digits, modulus) = range.split_once('.').unwrap_or(("0", range));
        let modulus = match modulus.parse::<u32>().ok()? {
            0 => 1 << u32::BITS,
            modulus => modulus.into(),
        };
        Some([Self::Modulo(modulus), Self::Hex, Self::Pad(width(digits)?)])
    }

    /// Translates `NAME[(ARGUMENTS)] [% MODULUS]` of Dovecot 2.4.
    pub(super) fn of_call(text: &str) -> Option<Vec<Self>> {
        if let Some((call, modulus)) = text.rsplit_once('%')
            && let Ok(modulus @ 1..) = modulus.trim().parse()
        {
            let mut filters = Self::of_plain_call(call.trim())?;
            filters.push(Self::Modulo(modulus));
            return Some(filters);
        }
        Self::of_plain_call(text)
    }

    fn of_plain_call(text: &str) -> Option<Vec<Self>> {
        Some(match text.strip_suffix(')').and_then(|call| call.split_once('(')).unwrap_or((text, "")) {
            ("lower", "") => vec![Self::Lower],
            ("upper", "") => vec![Self::Upper],
            ("reverse", "") => vec![Self::Reverse],
            ("ldap_dn", "") => vec![Self::LdapDn],
            ("username", "") => vec![Self::LocalPart],
            ("domain", "") => vec![Self::Domain],
            ("hex", "") => vec![Self::Hex],
            ("hex", digits) => {
                vec![
                    Self::Hex,
                    Self::Pad(width(digits)?),
                    Self::substring(&format!("-{}", digits.trim()), "0")?,
                ]
            }
            ("hexlify", "") => vec![Self::Text],
            ("hexlify", digits) => vec![Self::Text, Self::substring("0", digits)?],
            ("substr", range) => {
                let (offset, length) = range.split_once(',').unwrap_or((range, "0"));
                vec![Self::substring(offset, length)?]
            }
            ("default", value) => vec![Self::Default(value.trim_matches(['\'', '"']).to_owned())],
            ("if", arguments) => vec![Self::Condition(super::condition::Condition::of_call(arguments)?)],
            (name, "") => vec![Self::digest(name)?],
            _ => return None,
        })
    }

    fn substring(offset: &str, length: &str) -> Option<Self> {
        Some(Self::Substring { offset: offset.trim().parse().ok()?, length: length.trim().parse().ok()? })
    }

    fn apply(&self, value: Value) -> Value {
        let change = |value: Value, change: &dyn Fn(&str) -> String| Value::Text(change(&value.into_text()));
        match self {
            Self::Lower => change(value, &str::to_ascii_lowercase),
            Self::Upper => change(value, &str::to_ascii_uppercase),
            Self::Escape => {
                change(value, &|text| text.replace('\\', r"\\").replace('"', "\\\"").replace('\'', "\\'"))
            }
            Self::Reverse => change(value, &|text| text.chars().rev().collect()),
            Self::Trim => change(value, &|text| text.trim_end().to_owned()),
            Self::LdapDn => change(value, &|text| text.replace('.', ",dc=")),
            Self::LocalPart => change(value, &|text| text.split('@').next().unwrap_or_default().to_owned()),
            Self::Domain => change(value, &|text| text.split_once('@').unwrap_or_default().1.to_owned()),
            Self::Default(default) => {
                change(value, &|text| if text.is_empty() { default.clone() } else { text.to_owned() })
            }
            Self::Condition(condition) => change(value, &|text| condition.choose(text).to_owned()),
            Self::Pad(width) => change(value, &|text| format!("{text:0>width$}")),
            Self::Text => Value::Text(value.into_text()),
            Self::Substring { offset, length } => value.part(*offset, *length),
            Self::Digest(algorithm) => Value::Octets(algorithm.digest(value.into_text().as_bytes())),
            Self::ElfHash => Value::Number(elf_hash(value.into_text().as_bytes()).into()),
            Self::Modulo(modulus) => Value::Number(value.into_number() % modulus),
            Self::Hex => Value::Text(format!("{:x}", value.into_number())),
        }
    }
}

impl Algorithm {
    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Md5 => md5::Md5::digest(bytes).to_vec(),
            Self::Sha1 => sha1::Sha1::digest(bytes).to_vec(),
            Self::Sha256 => sha2::Sha256::digest(bytes).to_vec(),
            Self::Sha512 => sha2::Sha512::digest(bytes).to_vec(),
        }
    }
}

fn elf_hash(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |hash: u32, byte| {
        let hash = (hash << 4).wrapping_add(u32::from(*byte));
        let top = hash & 0xf000_0000;
        hash ^ (top >> 24) ^ top
    })
}

impl Value {
    fn into_text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Octets(octets) => hex::encode(octets),
            Self::Number(number) => number.to_string(),
        }
    }

    /// Of a digest, the last eight octets count.
    fn into_number(self) -> u64 {
        match self {
            Self::Text(text) => text.parse().unwrap_or(0),
            Self::Octets(octets) => octets.iter().fold(0, |number, octet| number << 8 | u64::from(*octet)),
            Self::Number(number) => number,
        }
    }

    fn part(self, offset: isize, length: isize) -> Self {
        if let Self::Octets(octets) = self {
            return Self::Octets(part(&octets, offset, length).to_vec());
        }
        let letters: Vec<char> = self.into_text().chars().collect();
        Self::Text(part(&letters, offset, length).iter().collect())
    }
}

fn part<T>(items: &[T], offset: isize, length: isize) -> &[T] {
    let position =
        |len: usize, at: isize| usize::try_from(at).map_or(len.saturating_add_signed(at), |at| at.min(len));
    let rest = &items[position(items.len(), offset)..];
    if length == 0 { rest } else { &rest[..position(rest.len(), length)] }
}
