//! Writes rows as JSON: either one array of objects, closed after the last row, or one object per line.
//!
//! Arrow encodes all values except temporal ones, which are formatted as in the other text formats. JSON cannot
//! represent NaN or infinity. As is customary they become null, and [`JsonRowWriter::warning`] reports it.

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

/// Writes rows as JSON objects in the layout `F`, by default one array.
pub struct JsonRowWriter<W: Write, F: JsonFormat = JsonArray> {
    writer: Writer<W, F>,
    issues: Arc<EncodingIssues>,
}

/// Problems that the value encoders found but cannot report through Arrow's writer.
#[derive(Debug, Default)]
struct EncodingIssues {
    /// Whether a NaN or infinity was written as null.
    is_lossy: AtomicBool,
    /// The first error from formatting a value.
    error: OnceLock<String>,
}

impl<W: Write, F: JsonFormat> JsonRowWriter<W, F> {
    /// Creates a writer. The planner has made the column names unique.
    pub fn new(out: W) -> JsonRowWriter<W, F> {
        let issues = Arc::default();
        let writer = WriterBuilder::new()
            .with_explicit_nulls(true)
            .with_encoder_factory(Arc::new(TemporalEncoderFactory(Arc::clone(&issues))))
            .build(out);
        JsonRowWriter { writer, issues }
    }

    /// Writes a batch.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        self.writer.write(batch)?;
        self.issues.error.get().map_or(Ok(()), |error| Err(ArrowError::JsonError(error.clone())))
    }

    /// Closes the array.
    pub fn finish(&mut self) -> Result<(), ArrowError> {
        self.writer.finish()
    }

    /// Returns a warning for the user if any NaN or infinity was written as null.
    pub fn warning(&self) -> Option<&'static str> {
        let is_lossy = self.issues.is_lossy.load(Ordering::Relaxed);
        is_lossy.then_some(
            "NaN and infinity were written as null because JSON cannot represent them; the csv and arrow formats \
             preserve them",
        )
    }

    /// Returns the underlying writer.
    pub fn into_inner(self) -> W {
        self.writer.into_inner()
    }
}

#[derive(Debug)]
struct TemporalEncoderFactory(Arc<EncodingIssues>);

impl EncoderFactory for TemporalEncoderFactory {
    /// Inspects a column. Arrow calls this for every column, including those nested in lists and structs.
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
                let encoder =
                    TemporalEncoder { values: formatter(values)?, text: String::new(), issues: Arc::clone(&self.0) };
                return Ok(Some(NullableEncoder::new(Box::new(encoder), values.nulls().cloned())));
            }
            _ => false,
        };
        self.0.is_lossy.fetch_or(is_lossy, Ordering::Relaxed);
        Ok(None)
    }
}

struct TemporalEncoder<'a> {
    values: ArrayFormatter<'a>,
    text: String,
    issues: Arc<EncodingIssues>,
}

impl Encoder for TemporalEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        self.text.clear();
        if let Err(error) = self.values.value(row).write(&mut self.text) {
            // `Encoder::encode` cannot return an error. Record the first one, so that `JsonRowWriter::write` fails with
            // it.
            let _ = self.issues.error.set(error.to_string());
        }
        // Temporal values contain no characters that need escaping.
        out.push(b'"');
        out.extend_from_slice(self.text.as_bytes());
        out.push(b'"');
    }
}
