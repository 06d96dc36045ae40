//! The size of a long test (rounds, seconds or histories): small in the gate, full in the soak and in qualification.

/// If this is a number other than 0, tests have their full size. `cargo xtask soak` and `cargo xtask qualify` set it.
pub const SOAK_VARIABLE: &str = "ROOST_SOAK";

/// Returns the value of `variable` if it is set, otherwise `gate` or `full`.
pub fn size(variable: &str, gate: u64, full: u64) -> u64 {
    crate::number(variable).unwrap_or_else(|| choose(gate, full, crate::number(SOAK_VARIABLE)))
}

fn choose(gate: u64, full: u64, soak: Option<u64>) -> u64 {
    if soak.unwrap_or(0) == 0 { gate } else { gate.max(full) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soak_has_the_full_size_and_never_less_than_the_gate() {
        assert_eq!([None, Some(0), Some(1), Some(30)].map(|soak| choose(10, 60, soak)), [10, 10, 60, 60]);
        assert_eq!(choose(10, 0, Some(1)), 10);
    }
}
