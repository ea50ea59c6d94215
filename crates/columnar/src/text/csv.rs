//! Rows as CSV, or with tabs for commas. A null is an empty cell and an empty text is `""`, which Arrow's writer cannot
//! tell apart; in all else this one writes what that does.

use std::io::{self, Write};

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;

use super::values::formatter;

/// Text that is gathered before it is written.
const TEXT_BYTES: usize = 1 << 16;

/// Writes rows below a header.
pub struct CsvRows<W> {
    out: W,
    text: String,
    separator: char,
}

impl<W: Write> CsvRows<W> {
    /// Writes the header, so that an answer without rows has one too.
    pub fn new(out: W, schema: &Schema) -> io::Result<CsvRows<W>> {
        CsvRows::separated_by(',', out, schema)
    }

    /// The same with another character between the cells.
    pub fn separated_by(separator: char, mut out: W, schema: &Schema) -> io::Result<CsvRows<W>> {
        let mut text = String::with_capacity(TEXT_BYTES);
        for (place, field) in schema.fields().iter().enumerate() {
            end_cell(&mut text, place, separator);
            let start = text.len();
            text.push_str(field.name());
            quote(&mut text, start, separator);
        }
        text.push('\n');
        out.write_all(text.as_bytes())?;
        out.flush()?;
        text.clear();
        Ok(CsvRows { out, text, separator })
    }

    /// Writes rows, and leaves none of them behind.
    pub fn write(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        let column = |column| Ok((formatter(column)?, column.logical_nulls()));
        let columns = batch.columns().iter().map(|values| column(values.as_ref()));
        let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
        for row in 0..batch.num_rows() {
            for (place, (values, nulls)) in columns.iter().enumerate() {
                end_cell(&mut self.text, place, self.separator);
                let start = self.text.len();
                let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
                if !is_null {
                    values.value(row).write(&mut self.text)?;
                }
                // Readers skip empty lines, and a row with them.
                if !is_null || columns.len() == 1 {
                    quote(&mut self.text, start, self.separator);
                }
            }
            self.text.push('\n');
            if self.text.len() >= TEXT_BYTES {
                self.hand_on()?;
            }
        }
        self.hand_on()?;
        Ok(self.out.flush()?)
    }

    fn hand_on(&mut self) -> io::Result<()> {
        let written = self.out.write_all(self.text.as_bytes());
        self.text.clear();
        written
    }

    /// The place, which has everything.
    pub fn into_inner(self) -> W {
        self.out
    }
}

fn end_cell(text: &mut String, place: usize, separator: char) {
    if place > 0 {
        text.push(separator);
    }
}

/// Puts what stands behind `start` in quotes if it has to be.
fn quote(text: &mut String, start: usize, separator: char) {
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

    fn written(columns: Vec<(&str, ArrayRef)>) -> (RecordBatch, String) {
        let columns = columns.into_iter().map(|(name, column)| (name, column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let mut rows = CsvRows::new(Vec::new(), &batch.schema()).unwrap();
        rows.write(&batch).unwrap();
        (batch, String::from_utf8(rows.into_inner()).unwrap())
    }

    #[test]
    fn a_null_is_told_from_an_empty_text() {
        let texts: StringArray = [Some(""), None, Some("x")].into_iter().collect();
        let (_, two) = written(vec![("a", Arc::new(texts.clone())), ("b", Arc::new(texts.clone()))]);
        assert_eq!(two, "a,b\n\"\",\"\"\n,\nx,x\n");
        let (_, one) = written(vec![("a", Arc::new(texts))]);
        assert_eq!(one, "a\n\"\"\n\"\"\nx\n", "no row is an empty line");
        let values = Arc::new(StringArray::from(vec![Some("y"), None]));
        let coded = Arc::new(DictionaryArray::<Int32Type>::try_new(vec![0, 1].into(), values).unwrap());
        let (_, coded) = written(vec![("a", Arc::clone(&coded) as ArrayRef), ("b", coded)]);
        assert_eq!(coded, "a,b\ny,y\n,\n", "also where the null is among the texts");
    }

    #[test]
    fn the_rest_is_what_arrow_writes() {
        const PIECES: [&str; 9] = ["a", ",", "\"", "\n", "\r", " ", "#", "é", "\\"];
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut text = || (0..random.usize(1..5)).map(|_| PIECES[random.usize(..9)]).collect::<String>();
            let texts: StringArray = (0..20).map(|_| Some(text())).collect();
            let numbers = [1.5, -0.0, f64::NAN, f64::INFINITY, 1e300, 5e-324].into_iter().cycle().take(20);
            let numbers = Float64Array::from_iter_values(numbers);
            let (batch, ours) = written(vec![("t,\"", Arc::new(texts)), ("n", Arc::new(numbers))]);
            let mut writer = Writer::new(Vec::new());
            writer.write(&batch).unwrap();
            assert_eq!(ours, String::from_utf8(writer.into_inner()).unwrap(), "seed {seed}");
        }
    }
}
