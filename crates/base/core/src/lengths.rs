//! Checked narrowing of lengths, counts and indexes.

/// Converts a length to `u32`.
///
/// # Panics
/// Panics if the length does not fit. Use this only for bounded quantities, such as the rows, bytes or zones of a
/// partition, or the number of concurrent queries.
#[inline]
pub fn to_u32(length: usize) -> u32 {
    u32::try_from(length).expect("the length is bounded well below u32::MAX")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_instead_of_truncating() {
        assert_eq!(to_u32(u32::MAX as usize), u32::MAX);
        assert!(std::panic::catch_unwind(|| to_u32(1 << 32)).is_err());
    }
}
