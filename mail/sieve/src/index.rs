//! The `index` extension (RFC 5260 §6), as in `:index 2 :last`.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;

/// Selects one occurrence of a repeated header field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Index {
    /// The position, starting at 1.
    number: u64,
    from_end: bool,
}

impl Index {
    pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<Option<Self>, SieveError> {
        let index = Self::tagged(a)?;
        if index.is_some() {
            checker.needs("index", "':index'", a.line)?;
        }
        Ok(index)
    }

    /// Parses `:index` and `:last` without requiring the extension, as `deleteheader` allows.
    pub(crate) fn tagged(a: &mut Arguments<'_>) -> Result<Option<Self>, SieveError> {
        let number = a.tag_number("index")?;
        let from_end = a.tag("last");
        let Some(number) = number else {
            return if from_end { Err(a.error("':last' needs an ':index' before it")) } else { Ok(None) };
        };
        if number == 0 {
            return Err(a.error("':index' counts from 1"));
        }
        Ok(Some(Self { number, from_end }))
    }

    /// Returns the selected value, or all values if `index` is `None`.
    pub(crate) fn pick<T>(index: Option<Self>, mut values: Vec<T>) -> Vec<T> {
        let Some(Self { number, from_end }) = index else { return values };
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let at = if from_end { values.len().checked_sub(number) } else { number.checked_sub(1) };
        match at {
            Some(at) if at < values.len() => vec![values.swap_remove(at)],
            Some(_) | None => Vec::new(),
        }
    }
}
