//! The size of a long test (rounds, seconds or histories): small in the gate, large in the soak.

/// Set by the soak to its length in minutes.
pub const SOAK_VARIABLE: &str = "ROOST_SOAK";
/// The default length of the soak. Tests reach their full size at this length.
pub const SOAK_MINUTES: u64 = 30;

/// Returns the value of `variable` if it is set, otherwise `gate` or `soak`. A short soak scales `soak` down.
pub fn size(variable: &str, gate: u64, soak: u64) -> u64 {
    crate::number(variable).unwrap_or_else(|| scaled(gate, soak, crate::number(SOAK_VARIABLE).unwrap_or(0)))
}

fn scaled(gate: u64, soak: u64, minutes: u64) -> u64 {
    gate.max(soak * minutes.min(SOAK_MINUTES) / SOAK_MINUTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_grows_with_the_soak_from_the_gate_size_to_the_full_size() {
        assert_eq!([0, 1, 15, 30, 600].map(|minutes| scaled(10, 60, minutes)), [10, 10, 30, 60, 60]);
    }
}
