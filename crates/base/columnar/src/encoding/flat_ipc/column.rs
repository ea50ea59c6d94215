//! The values of a column in a form whose size in Arrow's format is known before they are written.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, DictionaryArray, StringArray, StringViewArray, downcast_dictionary_array,
};
use arrow::buffer::{Buffer, NullBuffer};
use arrow::compute::cast;
use arrow::datatypes::{ArrowDictionaryKeyType, ArrowNativeType, DataType};
use arrow::error::ArrowError;

/// The most bytes that writing a string overwrites after its end. A copy of fixed size takes a few instructions, whereas
/// one of the exact size takes a call.
pub(super) const OVERRUN_BYTES: usize = 64;

/// The longest string that a view contains itself, after its length.
const INLINE_VIEW_BYTES_MAX: usize = 12;

/// One column of one slice of rows.
pub(crate) struct FlatColumn {
    pub rows: usize,
    pub nulls: Option<NullBuffer>,
    pub values: Values,
}

pub(crate) enum Values {
    /// Booleans or primitive values.
    Fixed(ArrayRef),
    /// Such values that were not decoded, because only their size is needed.
    Omitted,
    /// Strings, as ranges of a buffer. A null is an empty range.
    Runs(Buffer, Vec<StringRun>),
    Views(StringViewArray),
}

/// Consecutive rows with the same string.
#[derive(Clone, Copy)]
pub(crate) struct StringRun {
    pub start: u32,
    pub len: u32,
    pub rows: u32,
}

impl FlatColumn {
    /// Describes an array of booleans, primitive values or strings, without copying its values.
    pub fn from_array(array: &ArrayRef) -> Result<FlatColumn, ArrowError> {
        let nulls = array.logical_nulls().filter(|nulls| nulls.null_count() > 0);
        let values = match array.data_type() {
            DataType::Utf8 => {
                let strings = array.as_string::<i32>();
                Values::Runs(strings.values().clone(), single_row_runs(strings, 0..strings.len(), nulls.as_ref()))
            }
            DataType::Dictionary(_, values) if **values == DataType::Utf8 => downcast_dictionary_array!(
                array => dictionary_runs(array, nulls.as_ref()),
                _ => unreachable!("the data type was matched as a dictionary")
            ),
            DataType::Dictionary(..) => Values::Views(cast(array, &DataType::Utf8View)?.as_string_view().clone()),
            DataType::Utf8View => Values::Views(array.as_string_view().clone()),
            _ => Values::Fixed(Arc::clone(array)),
        };
        Ok(FlatColumn { rows: array.len(), nulls, values })
    }

    /// Returns the total length of the strings in bytes.
    pub(super) fn string_bytes(&self) -> usize {
        match &self.values {
            Values::Fixed(_) | Values::Omitted => 0,
            Values::Runs(_, runs) => runs.iter().map(|run| run.len as usize * run.rows as usize).sum(),
            Values::Views(views) if views.null_count() == 0 => views.lengths().map(|len| len as usize).sum(),
            Values::Views(views) => views.iter().flatten().map(str::len).sum(),
        }
    }

    /// Writes the strings to `out` from position `at`, and the end of each to `ends`. Returns the end of the last.
    ///
    /// # Panics
    /// Panics unless `out` has room for [`OVERRUN_BYTES`] after the strings.
    pub(super) fn write_strings(&self, ends: &mut [[u8; 4]], out: &mut [u8], at: usize) -> usize {
        match &self.values {
            Values::Fixed(_) | Values::Omitted => at,
            Values::Runs(bytes, runs) => match runs.iter().fold(0, |longest, run| run.len.max(longest)) {
                0..=16 => write_runs::<16>(bytes, runs, ends, out, at),
                17..=32 => write_runs::<32>(bytes, runs, ends, out, at),
                _ => write_runs::<OVERRUN_BYTES>(bytes, runs, ends, out, at),
            },
            Values::Views(views) => write_views(views, ends, out, at),
        }
    }
}

fn dictionary_runs<K: ArrowDictionaryKeyType>(column: &DictionaryArray<K>, nulls: Option<&NullBuffer>) -> Values {
    let strings = column.values().as_string::<i32>();
    let keys = column.keys().values();
    // Padding a small dictionary once is cheaper than padding its last strings for each of their runs.
    let bytes =
        if strings.values().len() < keys.len() { padded_buffer(strings.values()) } else { strings.values().clone() };
    if nulls.is_some() {
        let runs = single_row_runs(strings, keys.iter().map(|key| key.as_usize()), nulls);
        return Values::Runs(bytes, runs);
    }
    let runs = keys.chunk_by(|key, next| key == next).map(|run| string_run(strings, run[0].as_usize(), run.len()));
    Values::Runs(bytes, runs.collect())
}

/// Copies the strings of a dictionary, and pads them so that the last can be copied like the others.
pub(crate) fn padded_buffer(bytes: &[u8]) -> Buffer {
    Buffer::from_vec([bytes, [0_u8; OVERRUN_BYTES].as_slice()].concat())
}

/// Returns one run for each index into `strings`. The index of a null row may be out of bounds.
fn single_row_runs(
    strings: &StringArray,
    indices: impl Iterator<Item = usize>,
    nulls: Option<&NullBuffer>,
) -> Vec<StringRun> {
    let runs = indices.enumerate().map(|(row, index)| match nulls {
        Some(nulls) if nulls.is_null(row) => StringRun { start: 0, len: 0, rows: 1 },
        _ => string_run(strings, index, 1),
    });
    runs.collect()
}

#[inline]
fn string_run(strings: &StringArray, index: usize, rows: usize) -> StringRun {
    let offsets = strings.value_offsets();
    StringRun { start: offsets[index] as u32, len: (offsets[index + 1] - offsets[index]) as u32, rows: rows as u32 }
}

/// Copies `WIDTH` bytes for each string that is no longer. The next string overwrites the excess.
fn write_runs<const WIDTH: usize>(
    bytes: &[u8],
    runs: &[StringRun],
    ends: &mut [[u8; 4]],
    out: &mut [u8],
    mut at: usize,
) -> usize {
    let mut row = 0;
    for run in runs {
        let len = run.len as usize;
        let source = &bytes[run.start as usize..];
        let run_ends = &mut ends[row..row + run.rows as usize];
        row += run_ends.len();
        if len > WIDTH {
            for end in run_ends {
                out[at..at + len].copy_from_slice(&source[..len]);
                at += len;
                *end = (at as u32).to_le_bytes();
            }
            continue;
        }
        let padded = source.first_chunk::<WIDTH>().copied().unwrap_or_else(|| zero_padded(source));
        for end in run_ends {
            out[at..at + WIDTH].copy_from_slice(&padded);
            at += len;
            *end = (at as u32).to_le_bytes();
        }
    }
    at
}

#[cold]
fn zero_padded<const WIDTH: usize>(bytes: &[u8]) -> [u8; WIDTH] {
    let mut padded = [0; WIDTH];
    padded[..bytes.len()].copy_from_slice(bytes);
    padded
}

fn write_views(strings: &StringViewArray, ends: &mut [[u8; 4]], out: &mut [u8], mut at: usize) -> usize {
    for (row, (view, end)) in strings.views().iter().zip(ends).enumerate() {
        let len = if strings.is_null(row) { 0 } else { *view as u32 as usize };
        if len <= INLINE_VIEW_BYTES_MAX {
            out[at..at + size_of::<u128>()].copy_from_slice(&(*view >> u32::BITS).to_le_bytes());
        } else {
            out[at..at + len].copy_from_slice(strings.value(row).as_bytes());
        }
        at += len;
        *end = (at as u32).to_le_bytes();
    }
    at
}
