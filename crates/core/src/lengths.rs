//! Lengths, counts and places in fewer bits than memory is addressed with.

/// As 32 bits.
///
/// # Panics
/// If it does not fit. Whoever counts has bounded what is counted: rows and bytes of a day, zones, queries at once.
#[inline]
pub fn in_32_bits(length: usize) -> u32 {
    u32::try_from(length).expect("what is counted here is bounded far below 32 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_cut_off() {
        assert_eq!(in_32_bits(u32::MAX as usize), u32::MAX);
        assert!(std::panic::catch_unwind(|| in_32_bits(1 << 32)).is_err());
    }
}
