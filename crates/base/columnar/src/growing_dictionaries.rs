//! Gives each dictionary column of a stream one append-only dictionary.
//!
//! Each batch of a result has its own dictionaries. In an Arrow stream each replaces the previous one, so a reader that
//! keeps only the last dictionary shows wrong strings for all earlier rows. If every dictionary extends the previous
//! one, the last is valid for all rows.
//!
//! A dictionary is resent in full whenever it has grown. To keep that cost below the cost of the rows, batches are
//! buffered until they have at least as many rows as the dictionary has strings.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::plain_strings::{is_string_dictionary, with_plain_strings};
use crate::row_slice::new_batch;

/// Rewrites the batches of a stream to use append-only dictionaries.
pub struct GrowingDictionaries {
    /// The schema of the output batches.
    schema: SchemaRef,
    /// One entry per column; `None` for columns that are not string dictionaries.
    columns: Vec<Option<GrowingDictionary>>,
    buffered_batches: Vec<UnsentBatch>,
    buffered_rows: usize,
}

/// The distinct strings of a column, in order of first appearance.
#[derive(Default)]
struct GrowingDictionary {
    keys: HashMap<Arc<str>, i32>,
    strings: Vec<Arc<str>>,
    /// The dictionary that was sent most recently.
    last_sent: Option<Arc<StringArray>>,
}

/// A buffered batch whose dictionaries have not been built yet.
struct UnsentBatch {
    rows: usize,
    /// The keys of each dictionary column, and the final values of every other column.
    columns: Vec<ArrayRef>,
}

impl GrowingDictionaries {
    /// Creates an instance for input batches of this schema.
    pub fn new(schema: &Schema) -> GrowingDictionaries {
        let dictionary_type = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        let plain = with_plain_strings(schema);
        let fields = schema.fields().iter().zip(plain.fields()).map(|(field, plain)| match field.data_type() {
            data_type if is_string_dictionary(data_type) => {
                Arc::new(Field::clone(plain).with_data_type(dictionary_type.clone()))
            }
            _ => Arc::clone(plain),
        });
        let columns = schema.fields().iter().map(|field| is_string_dictionary(field.data_type()));
        GrowingDictionaries {
            schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
            columns: columns.map(|is_dictionary| is_dictionary.then(GrowingDictionary::default)).collect(),
            buffered_batches: Vec::new(),
            buffered_rows: 0,
        }
    }

    /// Returns the schema of the output batches.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Adds a batch and returns the batches that are ready to send.
    pub fn push(&mut self, batch: &RecordBatch) -> Result<Vec<RecordBatch>, ArrowError> {
        let mut columns = Vec::with_capacity(batch.num_columns());
        for (index, column) in batch.columns().iter().enumerate() {
            columns.push(match &mut self.columns[index] {
                Some(dictionary) => dictionary.remap_keys(column)?,
                None => cast(column, self.schema.field(index).data_type())?,
            });
        }
        self.buffered_batches.push(UnsentBatch { rows: batch.num_rows(), columns });
        self.buffered_rows += batch.num_rows();
        let dictionary_len =
            self.columns.iter().flatten().map(|dictionary| dictionary.strings.len()).max().unwrap_or(0);
        if self.buffered_rows < dictionary_len { Ok(Vec::new()) } else { self.finish() }
    }

    /// Returns all buffered batches.
    pub fn finish(&mut self) -> Result<Vec<RecordBatch>, ArrowError> {
        self.buffered_rows = 0;
        let dictionaries: Vec<_> =
            self.columns.iter_mut().map(|dictionary| dictionary.as_mut().map(GrowingDictionary::dictionary)).collect();
        let build_batch = |buffered: UnsentBatch| {
            let columns =
                buffered.columns.into_iter().zip(&dictionaries).map(|(column, dictionary)| match dictionary {
                    Some(strings) => {
                        let keys = column.as_primitive::<Int32Type>().clone();
                        let strings: ArrayRef = Arc::clone(strings) as _;
                        Ok(Arc::new(DictionaryArray::try_new(keys, strings)?) as ArrayRef)
                    }
                    None => Ok(column),
                });
            new_batch(&self.schema, columns.collect::<Result<_, ArrowError>>()?, buffered.rows)
        };
        self.buffered_batches.drain(..).map(build_batch).collect()
    }
}

impl GrowingDictionary {
    /// Maps a column to keys in this dictionary, appending new strings. Strings that no row references are skipped.
    fn remap_keys(&mut self, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let dictionary = column.as_any_dictionary();
        let strings = cast(dictionary.values(), &DataType::Utf8)?;
        let strings = strings.as_string::<i32>();
        let mut new_keys: Vec<Option<i32>> = vec![None; strings.len()];
        let keys = cast(dictionary.keys(), &DataType::Int64)?;
        let keys = keys.as_primitive::<Int64Type>().iter().map(|key| {
            let key = usize::try_from(key?).ok().filter(|key| strings.is_valid(*key))?;
            Some(*new_keys[key].get_or_insert_with(|| self.intern(strings.value(key))))
        });
        Ok(Arc::new(keys.collect::<Int32Array>()))
    }

    fn intern(&mut self, text: &str) -> i32 {
        if let Some(key) = self.keys.get(text) {
            return *key;
        }
        // A result has fewer than 2^31 distinct strings; more would not fit in memory.
        let key = self.strings.len() as i32;
        let text = Arc::<str>::from(text);
        self.keys.insert(Arc::clone(&text), key);
        self.strings.push(text);
        key
    }

    /// Returns the dictionary. The same array is returned until a string is added, so that the writer does not resend
    /// it.
    fn dictionary(&mut self) -> Arc<StringArray> {
        self.last_sent.take_if(|sent| sent.len() != self.strings.len());
        Arc::clone(self.last_sent.get_or_insert_with(|| Arc::new(StringArray::from_iter_values(&self.strings))))
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Int32Type;

    use super::*;

    #[test]
    fn last_dictionary_is_valid_for_all_rows() {
        let mut random = fastrand::Rng::with_seed(5);
        let mut random_strings = |range: std::ops::Range<u32>| -> Vec<Option<String>> {
            (0..40).map(|_| (random.u8(..9) > 0).then(|| random.u32(range.clone()).to_string())).collect()
        };
        let batches: Vec<Vec<Option<String>>> =
            (0..20).map(|number| random_strings(number * 3..number * 5 + 9)).collect();
        let batch = |strings: &Vec<Option<String>>| {
            let dictionary: DictionaryArray<Int32Type> = strings.iter().map(Option::as_deref).collect();
            RecordBatch::try_from_iter_with_nullable([("t", Arc::new(dictionary) as ArrayRef, true)]).unwrap()
        };
        let mut dictionaries = GrowingDictionaries::new(&batch(&batches[0]).schema());
        let mut output: Vec<RecordBatch> =
            batches.iter().flat_map(|strings| dictionaries.push(&batch(strings)).unwrap()).collect();
        output.extend(dictionaries.finish().unwrap());
        let last_dictionary = output.last().unwrap().column(0).as_dictionary::<Int32Type>().values().clone();
        let last_dictionary = last_dictionary.as_string::<i32>();
        let decoded: Vec<Option<String>> = output
            .iter()
            .flat_map(|batch| batch.column(0).as_dictionary::<Int32Type>().keys().iter())
            .map(|key| key.map(|key| last_dictionary.value(key as usize).to_owned()))
            .collect();
        assert_eq!(decoded, batches.concat());
    }
}
