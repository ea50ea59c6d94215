//! Interns strings as integer IDs and builds canonical Arrow dictionaries.
//!
//! A canonical dictionary is sorted bytewise and has no duplicate or unused values. A partition's dictionaries
//! therefore depend only on its rows, not on the order in which files were read or on how Parquet encoded them.

use ahash::AHashMap;
use arrow::array::StringArray;
use overlay_core::lengths::to_u32;

/// Assigns consecutive IDs, starting at 0, to distinct strings.
#[derive(Default)]
pub(crate) struct Interner(AHashMap<Box<[u8]>, u32>);

impl Interner {
    pub(crate) fn intern(&mut self, text: &[u8]) -> u32 {
        if let Some(id) = self.0.get(text) {
            return *id;
        }
        let id = to_u32(self.0.len());
        self.0.insert(text.into(), id);
        id
    }

    /// Returns the strings in sorted order, and for each ID the index of its string in that order.
    pub(crate) fn sorted_with_ranks(&self) -> (StringArray, Vec<i32>) {
        let mut sorted = Vec::from_iter(self.0.iter().map(|(text, id)| (&**text, *id)));
        sorted.sort_unstable();
        let mut ranks = vec![0; sorted.len()];
        for (rank, (_, id)) in sorted.iter().enumerate() {
            ranks[*id as usize] = rank as i32;
        }
        let text = |(text, _)| std::str::from_utf8(text).expect("the splitter accepts only valid UTF-8");
        (StringArray::from_iter_values(sorted.into_iter().map(text)), ranks)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Array;

    use super::*;

    #[test]
    fn equal_strings_share_an_id_and_ranks_are_sorted() {
        let mut interner = Interner::default();
        let strings: Vec<String> = (0..5000).map(|i| format!("{}", (i * 7919) % 1000)).collect();
        let ids: Vec<u32> = strings.iter().map(|text| interner.intern(text.as_bytes())).collect();
        let (values, ranks) = interner.sorted_with_ranks();
        assert_eq!(values.len(), 1000);
        for (text, id) in strings.iter().zip(ids) {
            assert_eq!(values.value(ranks[id as usize] as usize), text);
        }
        assert!((1..values.len()).all(|i| values.value(i - 1) < values.value(i)));
        assert_eq!(Interner::default().sorted_with_ranks().0.len(), 0);
    }
}
