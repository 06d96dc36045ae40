//! The current time as a value. This crate reads no clock, so that simulations can control it.

/// The current time, which callers pass in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    pub unix_us: u64,
}

impl Now {
    pub fn unix_ms(self) -> u64 {
        self.unix_us / 1000
    }

    pub fn unix_s(self) -> i64 {
        i64::try_from(self.unix_us / 1_000_000).unwrap_or(i64::MAX)
    }
}
