//! Rows as JSON: one array of objects, left open until everything is written, or an object a line.
//!
//! Arrow writes them, but for times, which read as in the other forms. JSON has no form for NaN and infinity; they
//! become null, as nearly everywhere, and [`JsonRows::remark`] says so.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use arrow::error::ArrowError;
use arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, JsonArray, JsonFormat, NullableEncoder, Writer, WriterBuilder,
};
use arrow::util::display::ArrayFormatter;

use super::values::formatter;

/// Writes rows as the elements of one array, or as `F` puts them.
pub struct JsonRows<W: Write, F: JsonFormat = JsonArray> {
    writer: Writer<W, F>,
    met: Arc<Met>,
}

/// What was met on the way that the writer has no words for.
#[derive(Debug, Default)]
struct Met {
    /// A number that is none, or has no end.
    is_lossy: AtomicBool,
    /// Why a value could not be written.
    error: OnceLock<String>,
}

impl<W: Write, F: JsonFormat> JsonRows<W, F> {
    /// Creates a writer. The planner has made the column names unique.
    pub fn new(out: W) -> JsonRows<W, F> {
        let met = Arc::default();
        let writer = WriterBuilder::new()
            .with_explicit_nulls(true)
            .with_encoder_factory(Arc::new(Encoders(Arc::clone(&met))))
            .build(out);
        JsonRows { writer, met }
    }

    /// Writes rows.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        self.writer.write(batch)?;
        self.met.error.get().map_or(Ok(()), |error| Err(ArrowError::JsonError(error.clone())))
    }

    /// Closes the array.
    pub fn finish(&mut self) -> Result<(), ArrowError> {
        self.writer.finish()
    }

    /// What a reader of the rows cannot know.
    pub fn remark(&self) -> Option<&'static str> {
        let is_lossy = self.met.is_lossy.load(Ordering::Relaxed);
        is_lossy.then_some("NaN and infinity are null here: JSON has no form for them; csv and arrow keep them")
    }

    /// The place, which has everything.
    pub fn into_inner(self) -> W {
        self.writer.into_inner()
    }
}

#[derive(Debug)]
struct Encoders(Arc<Met>);

impl EncoderFactory for Encoders {
    /// Sees every column, and what is within lists and objects.
    fn make_default_encoder<'a>(
        &self,
        _: &'a FieldRef,
        values: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let is_lossy = match values.data_type() {
            DataType::Float64 => values.as_primitive::<Float64Type>().iter().flatten().any(|value| !value.is_finite()),
            DataType::Float32 => values.as_primitive::<Float32Type>().iter().flatten().any(|value| !value.is_finite()),
            other if other.is_temporal() => {
                let times = TimeFormat { values: formatter(values)?, text: String::new(), met: Arc::clone(&self.0) };
                return Ok(Some(NullableEncoder::new(Box::new(times), values.nulls().cloned())));
            }
            _ => false,
        };
        self.0.is_lossy.fetch_or(is_lossy, Ordering::Relaxed);
        Ok(None)
    }
}

struct TimeFormat<'a> {
    values: ArrayFormatter<'a>,
    text: String,
    met: Arc<Met>,
}

impl Encoder for TimeFormat<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        self.text.clear();
        if let Err(error) = self.values.value(row).write(&mut self.text) {
            // Nobody takes an error here; the rows end with it. The first one is told.
            let _ = self.met.error.set(error.to_string());
        }
        // No time has a character that would have to be escaped.
        out.push(b'"');
        out.extend_from_slice(self.text.as_bytes());
        out.push(b'"');
    }
}
