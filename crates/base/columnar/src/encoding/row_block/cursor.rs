//! A cursor over the bytes of a row block. Reading past the end returns an error and never panics.

/// The unread bytes of a block.
pub(super) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Input<'a> {
        Input(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of unread bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn read_bytes(&mut self, count: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or("the block is truncated")?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn read_array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or("the block is truncated")?;
        self.0 = rest;
        Ok(*taken)
    }

    /// Reads a count or length, stored as a little-endian `u32`.
    pub fn read_count(&mut self) -> Result<usize, String> {
        Ok(u32::from_le_bytes(self.read_array()?) as usize)
    }
}
