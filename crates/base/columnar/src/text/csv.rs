//! Writes rows as CSV or TSV. A null is an empty cell and an empty string is `""`, a distinction that Arrow's writer
//! does not make. Otherwise the output matches Arrow's.

use std::io::{self, Write};

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;

use super::values::formatter;

/// The number of bytes buffered before they are written.
const BUFFER_BYTES: usize = 1 << 16;

/// Writes a header line followed by rows.
pub struct CsvRowWriter<W> {
    out: W,
    buffer: String,
    separator: char,
}

impl<W: Write> CsvRowWriter<W> {
    /// Creates a writer and writes the header immediately, so that an empty result also has one.
    pub fn new(separator: char, mut out: W, schema: &Schema) -> io::Result<CsvRowWriter<W>> {
        let mut buffer = String::with_capacity(BUFFER_BYTES);
        for (index, field) in schema.fields().iter().enumerate() {
            push_separator(&mut buffer, index, separator);
            let start = buffer.len();
            buffer.push_str(field.name());
            quote_if_needed(&mut buffer, start, separator);
        }
        buffer.push('\n');
        out.write_all(buffer.as_bytes())?;
        out.flush()?;
        buffer.clear();
        Ok(CsvRowWriter { out, buffer, separator })
    }

    /// Writes a batch and flushes the output.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        let prepare_column = |column| Ok((formatter(column)?, column.logical_nulls()));
        let columns = batch.columns().iter().map(|values| prepare_column(values.as_ref()));
        let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
        for row in 0..batch.num_rows() {
            for (index, (values, nulls)) in columns.iter().enumerate() {
                push_separator(&mut self.buffer, index, self.separator);
                let start = self.buffer.len();
                let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
                if !is_null {
                    values.value(row).write(&mut self.buffer)?;
                }
                // Quote a lone null, because readers skip empty lines and would lose the row.
                if !is_null || columns.len() == 1 {
                    quote_if_needed(&mut self.buffer, start, self.separator);
                }
            }
            self.buffer.push('\n');
            if self.buffer.len() >= BUFFER_BYTES {
                self.write_buffer()?;
            }
        }
        self.write_buffer()?;
        Ok(self.out.flush()?)
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        let result = self.out.write_all(self.buffer.as_bytes());
        self.buffer.clear();
        result
    }

    /// Returns the underlying writer. No data remains buffered.
    pub fn into_inner(self) -> W {
        self.out
    }
}

fn push_separator(text: &mut String, index: usize, separator: char) {
    if index > 0 {
        text.push(separator);
    }
}

/// Quotes the cell that begins at byte `start`, if necessary.
fn quote_if_needed(text: &mut String, start: usize, separator: char) {
    let cell = &text[start..];
    if cell.is_empty() || cell.contains(['"', separator, '\n', '\r']) {
        let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
        text.truncate(start);
        text.push_str(&quoted);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, DictionaryArray, Float64Array, StringArray};
    use arrow::csv::Writer;
    use arrow::datatypes::Int32Type;

    use super::*;

    fn write_csv(columns: Vec<(&str, ArrayRef)>) -> (RecordBatch, String) {
        let columns = columns.into_iter().map(|(name, column)| (name, column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let mut writer = CsvRowWriter::new(',', Vec::new(), &batch.schema()).unwrap();
        writer.write(&batch).unwrap();
        (batch, String::from_utf8(writer.into_inner()).unwrap())
    }

    #[test]
    fn distinguishes_null_from_empty_string() {
        let strings: StringArray = [Some(""), None, Some("x")].into_iter().collect();
        let (_, two_columns) = write_csv(vec![("a", Arc::new(strings.clone())), ("b", Arc::new(strings.clone()))]);
        assert_eq!(two_columns, "a,b\n\"\",\"\"\n,\nx,x\n");
        let (_, one_column) = write_csv(vec![("a", Arc::new(strings))]);
        assert_eq!(one_column, "a\n\"\"\n\"\"\nx\n", "a row must not be written as an empty line");
        let values = Arc::new(StringArray::from(vec![Some("y"), None]));
        let coded = Arc::new(DictionaryArray::<Int32Type>::try_new(vec![0, 1].into(), values).unwrap());
        let (_, coded) = write_csv(vec![("a", Arc::clone(&coded) as ArrayRef), ("b", coded)]);
        assert_eq!(coded, "a,b\ny,y\n,\n", "a null dictionary value is also an empty cell");
    }

    #[test]
    fn non_empty_values_match_arrow_writer() {
        const FRAGMENTS: [&str; 9] = ["a", ",", "\"", "\n", "\r", " ", "#", "é", "\\"];
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut text = || (0..random.usize(1..5)).map(|_| FRAGMENTS[random.usize(..9)]).collect::<String>();
            let strings: StringArray = (0..20).map(|_| Some(text())).collect();
            let numbers = [1.5, -0.0, f64::NAN, f64::INFINITY, 1e300, 5e-324].into_iter().cycle().take(20);
            let numbers = Float64Array::from_iter_values(numbers);
            let (batch, actual) = write_csv(vec![("t,\"", Arc::new(strings)), ("n", Arc::new(numbers))]);
            let mut writer = Writer::new(Vec::new());
            writer.write(&batch).unwrap();
            assert_eq!(actual, String::from_utf8(writer.into_inner()).unwrap(), "seed {seed}");
        }
    }
}
