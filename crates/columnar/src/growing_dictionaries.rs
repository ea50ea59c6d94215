//! One dictionary for a column of a whole stream, which only grows.
//!
//! Each batch of an answer has dictionaries of its own. In a stream of Arrow they replace each other, and a reader that
//! keeps the last one shows wrong texts for all rows before it. If every dictionary begins with the one before, the
//! last is right for all.
//!
//! A dictionary is sent whole each time it has grown. So that sending it does not cost more than the rows, they wait
//! until there are as many as it has texts.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, DictionaryArray, Int32Array, RecordBatch, RecordBatchOptions, StringArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::plain_strings::{is_text_dictionary, with_plain_texts};

/// Gives batches of a stream dictionaries that grow.
pub struct GrowingDictionaries {
    /// Of the batches that come out.
    schema: SchemaRef,
    /// By column; `None` for those that are no dictionaries of texts.
    columns: Vec<Option<Grown>>,
    waiting: Vec<WaitingRows>,
    waiting_rows: usize,
}

/// The texts of a column, in the order in which they came.
#[derive(Default)]
struct Grown {
    places: HashMap<Arc<str>, i32>,
    texts: Vec<Arc<str>>,
    /// As they were sent last.
    sent: Option<Arc<StringArray>>,
}

/// A batch whose dictionaries are not made yet.
struct WaitingRows {
    rows: usize,
    /// The keys of dictionaries, and other columns as they will be.
    columns: Vec<ArrayRef>,
}

impl GrowingDictionaries {
    /// For batches of this schema.
    pub fn new(schema: &Schema) -> GrowingDictionaries {
        let keyed = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        let plain = with_plain_texts(schema);
        let fields = schema.fields().iter().zip(plain.fields()).map(|(field, plain)| match field.data_type() {
            listed if is_text_dictionary(listed) => Arc::new(Field::clone(plain).with_data_type(keyed.clone())),
            _ => Arc::clone(plain),
        });
        let columns = schema.fields().iter().map(|field| is_text_dictionary(field.data_type()).then(Grown::default));
        GrowingDictionaries {
            schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
            columns: columns.collect(),
            waiting: Vec::new(),
            waiting_rows: 0,
        }
    }

    /// The schema of what comes out.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Takes a batch, and gives those that can go now.
    pub fn push(&mut self, batch: &RecordBatch) -> Result<Vec<RecordBatch>, ArrowError> {
        let mut columns = Vec::with_capacity(batch.num_columns());
        for (place, column) in batch.columns().iter().enumerate() {
            columns.push(match &mut self.columns[place] {
                Some(grown) => grown.keys_of(column)?,
                None => cast(column, self.schema.field(place).data_type())?,
            });
        }
        self.waiting.push(WaitingRows { rows: batch.num_rows(), columns });
        self.waiting_rows += batch.num_rows();
        let texts = self.columns.iter().flatten().map(|grown| grown.texts.len()).max().unwrap_or(0);
        if self.waiting_rows < texts { Ok(Vec::new()) } else { self.finish() }
    }

    /// Gives all that still waits.
    pub fn finish(&mut self) -> Result<Vec<RecordBatch>, ArrowError> {
        self.waiting_rows = 0;
        let dictionaries: Vec<_> = self.columns.iter_mut().map(|grown| grown.as_mut().map(Grown::dictionary)).collect();
        let made = |waiting: WaitingRows| {
            let columns = waiting.columns.into_iter().zip(&dictionaries).map(|(column, texts)| match texts {
                Some(texts) => {
                    let keys = column.as_primitive::<Int32Type>().clone();
                    let texts: ArrayRef = Arc::clone(texts) as _;
                    Ok(Arc::new(DictionaryArray::try_new(keys, texts)?) as ArrayRef)
                }
                None => Ok(column),
            });
            let options = RecordBatchOptions::new().with_row_count(Some(waiting.rows));
            let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
            RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)
        };
        self.waiting.drain(..).map(made).collect()
    }
}

impl Grown {
    /// The column's keys among the texts, which grow by those that are new. Texts that no row has are left out.
    fn keys_of(&mut self, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let listed = column.as_any_dictionary();
        let texts = cast(listed.values(), &DataType::Utf8)?;
        let texts = texts.as_string::<i32>();
        let mut places: Vec<Option<i32>> = vec![None; texts.len()];
        let keys = cast(listed.keys(), &DataType::Int64)?;
        let keys = keys.as_primitive::<Int64Type>().iter().map(|key| {
            let key = usize::try_from(key?).ok().filter(|key| texts.is_valid(*key))?;
            Some(*places[key].get_or_insert_with(|| self.place(texts.value(key))))
        });
        Ok(Arc::new(keys.collect::<Int32Array>()))
    }

    fn place(&mut self, text: &str) -> i32 {
        if let Some(place) = self.places.get(text) {
            return *place;
        }
        // An answer has less than 2^31 texts: they would take more memory than any machine of today has.
        let (place, text) = (self.texts.len() as i32, Arc::<str>::from(text));
        self.places.insert(Arc::clone(&text), place);
        self.texts.push(text);
        place
    }

    /// The same array as long as no text is new: then it is not sent again.
    fn dictionary(&mut self) -> Arc<StringArray> {
        match &self.sent {
            Some(sent) if sent.len() == self.texts.len() => Arc::clone(sent),
            _ => {
                let texts = Arc::new(StringArray::from_iter_values(&self.texts));
                self.sent = Some(Arc::clone(&texts));
                texts
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Int32Type;

    use super::*;

    #[test]
    fn the_last_dictionary_is_right_for_all_rows() {
        let mut random = fastrand::Rng::with_seed(5);
        let mut texts = |range: std::ops::Range<u32>| -> Vec<Option<String>> {
            (0..40).map(|_| (random.u8(..9) > 0).then(|| random.u32(range.clone()).to_string())).collect()
        };
        let batches: Vec<Vec<Option<String>>> = (0..20).map(|number| texts(number * 3..number * 5 + 9)).collect();
        let batch = |texts: &Vec<Option<String>>| {
            let listed: DictionaryArray<Int32Type> = texts.iter().map(Option::as_deref).collect();
            RecordBatch::try_from_iter_with_nullable([("t", Arc::new(listed) as ArrayRef, true)]).unwrap()
        };
        let mut grown = GrowingDictionaries::new(&batch(&batches[0]).schema());
        let mut sent: Vec<RecordBatch> = batches.iter().flat_map(|texts| grown.push(&batch(texts)).unwrap()).collect();
        sent.extend(grown.finish().unwrap());
        let last = sent.last().unwrap().column(0).as_dictionary::<Int32Type>().values().clone();
        let last = last.as_string::<i32>();
        let shown: Vec<Option<String>> = sent
            .iter()
            .flat_map(|batch| batch.column(0).as_dictionary::<Int32Type>().keys().iter())
            .map(|key| key.map(|key| last.value(key as usize).to_owned()))
            .collect();
        assert_eq!(shown, batches.concat());
    }
}
