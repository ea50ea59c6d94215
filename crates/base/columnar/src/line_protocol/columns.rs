//! Collects the lines of one table in columns.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use ahash::AHashMap;
use arrow::array::{
    Array, ArrayRef, BooleanArray, DictionaryArray, Float64Array, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampNanosecondArray, UInt64Array,
};
use arrow::buffer::{Buffer, NullBuffer};
use arrow::datatypes::{Field, Schema};

use super::syntax::{Line, Text, Value, quoted};
use super::{EXACT_TIMES_KEY, MEASUREMENT_TAG, Precision, Source, TIME_COLUMN, TableRows};

/// The size of a value or a null.
const CELL_BYTES: usize = 8;
/// The approximate size of an empty column, without its name.
const COLUMN_BYTES: usize = 512;
/// The approximate size of a stored string, without its text.
const STRING_BYTES: usize = 32;

const IS_UTF8: &str = "the scanner rejects lines that are not UTF-8";

pub struct TableBuilder<'a> {
    pub name: String,
    times_ns: Vec<i64>,
    lines: Vec<u32>,
    columns: Vec<Column<'a>>,
    by_name: AHashMap<(Text<'a>, Discriminant<Value<'a>>), usize>,
    /// The column of each value of the latest line. Most lines have the same columns as their predecessor.
    layout: Vec<usize>,
    /// The size of everything but the cells.
    other_bytes: usize,
}

struct Column<'a> {
    name: Text<'a>,
    /// The first value, which determines the type.
    example: Value<'a>,
    /// The bits of a number or a Boolean, or an index in `strings`. Both vectors omit the trailing nulls.
    cells: Vec<u64>,
    is_valid: Vec<bool>,
    strings: Vec<Text<'a>>,
    /// The index of each tag value in `strings`.
    dictionary: AHashMap<Text<'a>, u64>,
    /// The number of the latest line that named the column.
    latest_line: u32,
}

impl<'a> TableBuilder<'a> {
    pub fn new(name: &str) -> TableBuilder<'a> {
        TableBuilder {
            name: name.to_owned(),
            times_ns: Vec::new(),
            lines: Vec::new(),
            columns: Vec::new(),
            by_name: AHashMap::new(),
            layout: Vec::new(),
            other_bytes: 0,
        }
    }

    /// Returns the estimated size of the finished rows, which never decreases.
    pub fn bytes(&self) -> usize {
        self.lines.len() * self.row_bytes() + self.other_bytes
    }

    fn row_bytes(&self) -> usize {
        (1 + self.columns.len()) * CELL_BYTES
    }

    /// Adds a row and takes the values of `line`. Returns `false` instead if that may need more than `room` bytes.
    ///
    /// # Errors
    /// Fails if the line repeats a tag. Of a repeated field, the last value is kept.
    pub fn add(&mut self, line: &mut Line<'a>, time_ns: i64, room: usize) -> Result<bool, String> {
        let bytes_before = self.bytes();
        let mut repeated_tag = None;
        self.layout.resize(line.values.len(), usize::MAX);
        for (position, (name, value)) in line.values.iter().enumerate() {
            let is_match = |column: &Column<'a>| column.name == *name && column.has_type_of(value);
            if !self.columns.get(self.layout[position]).is_some_and(is_match) {
                self.layout[position] = self.find_or_add_column(name, value);
            }
            let column = &mut self.columns[self.layout[position]];
            if std::mem::replace(&mut column.latest_line, line.number) == line.number && column.is_tag() {
                repeated_tag = Some(name);
            }
        }
        // A new column has no cells yet, but will have one for every earlier row.
        if self.bytes() - bytes_before + self.row_bytes() + line.bytes > room {
            return Ok(false);
        }
        if let Some(name) = repeated_tag {
            return Err(format!("the tag {} appears twice", quoted(name)));
        }
        for ((_, value), index) in line.values.drain(..).zip(&self.layout) {
            self.other_bytes += self.columns[*index].set(self.lines.len(), value);
        }
        self.times_ns.push(time_ns);
        self.lines.push(line.number);
        Ok(true)
    }

    fn find_or_add_column(&mut self, name: &Text<'a>, value: &Value<'a>) -> usize {
        *self.by_name.entry((name.clone(), discriminant(value))).or_insert_with(|| {
            self.other_bytes += COLUMN_BYTES + name.len();
            self.columns.push(Column {
                name: name.clone(),
                example: value.clone(),
                cells: Vec::new(),
                is_valid: Vec::new(),
                strings: Vec::new(),
                dictionary: AHashMap::new(),
                latest_line: 0,
            });
            self.columns.len() - 1
        })
    }

    /// Returns the rows, if there are any.
    pub fn finish(mut self, source: &Source, precision: Precision) -> Option<TableRows> {
        let row_count = Some(self.lines.len()).filter(|count| *count > 0)?;
        // These columns were named only by lines that were not added.
        self.columns.retain(|column| !column.cells.is_empty());
        self.columns.sort_by_key(|column| (!column.is_tag(), *column.name == *MEASUREMENT_TAG.as_bytes()));
        let times: ArrayRef = Arc::new(TimestampNanosecondArray::from(self.times_ns).with_timezone("UTC"));
        let mut fields = vec![Field::new(TIME_COLUMN, times.data_type().clone(), false)];
        let mut arrays = vec![times];
        for column in self.columns {
            let name = str::from_utf8(&column.name).expect(IS_UTF8).to_owned();
            let array = column.finish(row_count);
            fields.push(Field::new(name, array.data_type().clone(), true));
            arrays.push(array);
        }
        for (name, value) in source.tags() {
            let keys = Int32Array::from_value(0, row_count);
            let array = DictionaryArray::new(keys, Arc::new(StringArray::from_iter_values([value])));
            fields.push(Field::new(name, array.data_type().clone(), true));
            arrays.push(Arc::new(array));
        }
        let mut schema = Schema::new(fields);
        if precision == Precision::Exact {
            schema.metadata.insert(EXACT_TIMES_KEY.to_owned(), String::new());
        }
        let rows = RecordBatch::try_new(Arc::new(schema), arrays).expect("the columns have one length");
        Some(TableRows { table: self.name, rows, lines: self.lines })
    }
}

impl<'a> Column<'a> {
    fn is_tag(&self) -> bool {
        matches!(self.example, Value::Tag(_))
    }

    fn has_type_of(&self, value: &Value<'a>) -> bool {
        discriminant(&self.example) == discriminant(value)
    }

    /// Sets the value of the last row. Returns the size of the string that this stores, if any.
    fn set(&mut self, row: usize, value: Value<'a>) -> usize {
        let mut bytes = 0;
        let mut store = |string: Text<'a>| {
            bytes = STRING_BYTES + string.len();
            self.strings.push(string);
            self.strings.len() as u64 - 1
        };
        let cell = match value {
            Value::Tag(tag) => *self.dictionary.entry(tag).or_insert_with_key(|tag| store(tag.clone())),
            Value::Float(float) => float.to_bits(),
            Value::Integer(integer) => integer.cast_unsigned(),
            Value::Unsigned(unsigned) => unsigned,
            Value::Boolean(boolean) => u64::from(boolean),
            Value::String(string) => store(string),
        };
        if self.cells.len() != row {
            self.resize(row);
        }
        self.cells.push(cell);
        self.is_valid.push(true);
        bytes
    }

    fn resize(&mut self, row_count: usize) {
        self.cells.resize(row_count, 0);
        self.is_valid.resize(row_count, false);
    }

    fn finish(mut self, row_count: usize) -> ArrayRef {
        self.resize(row_count);
        let Column { example, cells, is_valid, strings, .. } = self;
        let nulls = is_valid.contains(&false).then(|| NullBuffer::from(&is_valid[..]));
        let string = |index: usize| str::from_utf8(&strings[index]).expect(IS_UTF8);
        match example {
            Value::Tag(_) => {
                let keys = Int32Array::new(cells.iter().map(|cell| *cell as i32).collect(), nulls);
                let values = StringArray::from_iter_values((0..strings.len()).map(string));
                Arc::new(DictionaryArray::new(keys, Arc::new(values)))
            }
            Value::Float(_) => Arc::new(Float64Array::new(Buffer::from_vec(cells).into(), nulls)),
            Value::Integer(_) => Arc::new(Int64Array::new(Buffer::from_vec(cells).into(), nulls)),
            Value::Unsigned(_) => Arc::new(UInt64Array::new(cells.into(), nulls)),
            Value::Boolean(_) => Arc::new(BooleanArray::new(cells.iter().map(|cell| *cell != 0).collect(), nulls)),
            Value::String(_) => {
                let values =
                    cells.iter().zip(is_valid).map(|(cell, is_valid)| is_valid.then(|| string(*cell as usize)));
                Arc::new(values.collect::<StringArray>())
            }
        }
    }
}
