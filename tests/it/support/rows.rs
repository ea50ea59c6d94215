//! Converts result batches to the oracle's format, one string per row, so that results can be compared as multisets.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimestampSecondType};

/// Returns each row of the batch as its values joined by `|`.
pub fn row_strings(batch: &RecordBatch) -> Vec<String> {
    let columns: Vec<Vec<String>> = batch.columns().iter().map(|column| format_column(column.as_ref())).collect();
    let row = |row: usize| columns.iter().map(|column| column[row].as_str()).collect::<Vec<_>>().join("|");
    (0..batch.num_rows()).map(row).collect()
}

fn format_column(column: &dyn Array) -> Vec<String> {
    let or_null = |row: usize, text: String| if column.is_null(row) { "null".to_owned() } else { text };
    let rows = 0..column.len();
    match column.data_type() {
        DataType::Float64 => {
            let numbers = column.as_primitive::<Float64Type>();
            rows.map(|row| or_null(row, numbers.value(row).to_string())).collect()
        }
        DataType::Timestamp(_, _) => {
            let seconds = column.as_primitive::<TimestampSecondType>();
            rows.map(|row| or_null(row, format_minute(seconds.value(row)))).collect()
        }
        integer if integer.is_integer() => {
            let widened = cast(column, &DataType::Int64).expect("an integer fits");
            let numbers = widened.as_primitive::<Int64Type>();
            rows.map(|row| or_null(row, numbers.value(row).to_string())).collect()
        }
        _ => {
            let strings = cast(column, &DataType::Utf8).expect("all other types cast to strings");
            let strings = strings.as_string::<i32>();
            rows.map(|row| or_null(row, strings.value(row).to_owned())).collect()
        }
    }
}

/// Formats a timestamp as `YYYY-MM-DDTHH:MM` by counting days from 2020-01-01. All test data is from 2020.
fn format_minute(seconds: i64) -> String {
    const START_OF_2020_S: i64 = 1_577_836_800;
    let mut day = (seconds - START_OF_2020_S).div_euclid(86_400);
    let second_of_day = (seconds - START_OF_2020_S).rem_euclid(86_400);
    for (month, days) in [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31].into_iter().enumerate() {
        if day < days {
            return format!(
                "2020-{:02}-{:02}T{:02}:{:02}",
                month + 1,
                day + 1,
                second_of_day / 3600,
                second_of_day / 60 % 60
            );
        }
        day -= days;
    }
    panic!("{seconds} is not in 2020")
}

/// Asserts that two sorted row lists are equal, and shows the first rows that differ.
#[track_caller]
pub fn assert_same(actual: &[String], expected: &[String], label: &str) {
    if actual == expected {
        return;
    }
    let difference = |left: &[String], right: &[String]| {
        let missing = left.iter().filter(|row| right.binary_search(row).is_err());
        missing.take(3).cloned().collect::<Vec<_>>()
    };
    panic!(
        "{label}: {} rows, expected {}; only in the result {:?}; only in the oracle {:?}",
        actual.len(),
        expected.len(),
        difference(actual, expected),
        difference(expected, actual),
    );
}
