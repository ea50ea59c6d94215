//! Numbers the strings of dictionary columns, so that batches with different dictionaries can be compared as integers.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, StringArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::Int32Type;
use datafusion::common::cast::as_dictionary_array;
use datafusion::common::{HashMap, Result};
use datafusion::execution::memory_pool::MemoryReservation;

/// The id of NULL, and of a string that has none.
const NO_ID: i32 = -1;

/// The id of a dictionary entry that no row has used yet.
const UNSEEN: i32 = -2;

/// The bytes of a string's entry in a half-full hash table.
const ENTRY_BYTES: usize = 2 * size_of::<(Box<str>, i32)>();

/// Distinct strings, numbered from 0.
#[derive(Default)]
pub(super) struct StringIds(HashMap<Box<str>, i32>);

impl StringIds {
    /// Returns the id of each row, and charges new strings to `memory`.
    pub(super) fn insert(
        &mut self,
        column: &ArrayRef,
        recent: &mut RecentIds,
        memory: &MemoryReservation,
    ) -> Result<Int32Array> {
        let mut bytes = 0;
        let ids = recent.translate(column, |string| {
            if let Some(id) = self.0.get(string) {
                return *id;
            }
            let id = self.0.len() as i32;
            self.0.insert(string.into(), id);
            bytes += ENTRY_BYTES + string.len();
            id
        })?;
        memory.try_grow(bytes)?;
        Ok(ids)
    }

    /// Returns the id of each row, or NULL if its string has none.
    pub(super) fn find(&self, column: &ArrayRef, recent: &mut RecentIds) -> Result<Int32Array> {
        recent.translate(column, |string| self.0.get(string).copied().unwrap_or(NO_ID))
    }

    /// Returns the strings in the order of their ids.
    pub(super) fn to_array(&self) -> ArrayRef {
        let mut strings = vec![""; self.0.len()];
        for (string, id) in &self.0 {
            strings[*id as usize] = &**string;
        }
        Arc::new(StringArray::from(strings))
    }
}

/// The ids of the entries of the latest dictionary, which the zones of a partition share.
#[derive(Default, Clone)]
pub(super) struct RecentIds {
    dictionary: Option<ArrayRef>,
    ids: Vec<i32>,
}

impl RecentIds {
    fn translate(&mut self, column: &ArrayRef, mut id_of: impl FnMut(&str) -> i32) -> Result<Int32Array> {
        let column = as_dictionary_array::<Int32Type>(column.as_ref())?;
        let strings = column.values().as_string::<i32>();
        if !self.dictionary.as_ref().is_some_and(|recent| recent.to_data().ptr_eq(&strings.to_data())) {
            self.dictionary = Some(Arc::clone(column.values()));
            self.ids = vec![UNSEEN; strings.len()];
        }
        let known = self.ids.as_mut_slice();
        let codes = column.keys().values();
        // The code of a NULL may be out of range.
        let mut ids: Vec<i32> = codes.iter().map(|code| known.get(*code as usize).copied().unwrap_or(NO_ID)).collect();
        if ids.contains(&UNSEEN) {
            for (row, id) in ids.iter_mut().enumerate() {
                if *id == UNSEEN && column.is_valid(row) {
                    let code = codes[row] as usize;
                    if known[code] == UNSEEN {
                        known[code] = if strings.is_valid(code) { id_of(strings.value(code)) } else { NO_ID };
                    }
                    *id = known[code];
                }
            }
        }
        let mut nulls = column.nulls().cloned();
        if ids.contains(&NO_ID) || nulls.is_some() {
            let has_id = NullBuffer::new(BooleanBuffer::collect_bool(ids.len(), |row| ids[row] >= 0));
            nulls = NullBuffer::union(nulls.as_ref(), Some(&has_id));
            for id in &mut ids {
                *id = (*id).max(0);
            }
        }
        Ok(Int32Array::new(ids.into(), nulls))
    }
}
