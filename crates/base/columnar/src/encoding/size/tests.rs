use arrow::array::{DictionaryArray, Int16Array, StringArray};
use arrow::datatypes::Int32Type;

use super::*;
use crate::encoding::row_block::message::PackedEncoding;
use crate::encoding::{ENCODINGS, by_name};

fn rows_with_string(text: String) -> RowSlice {
    let column: ArrayRef = Arc::new(StringArray::from(vec!["short", &text]));
    RecordBatch::try_from_iter([("n", Arc::new(Int16Array::from(vec![1, 2])) as ArrayRef), ("names", column)])
        .expect("the columns have equal lengths")
        .into()
}

#[test]
fn rejects_row_above_3_mib_and_names_its_column() {
    // Column names, the schema and padding count toward the limit. The error must report the row's size, which is just
    // above 3 MiB (3,145,728 bytes) and therefore starts with the digits 31457.
    let fits = "x".repeat((3 << 20) - 4_096);
    let too_large = "x".repeat((3 << 20) + 1);
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        assert_eq!(
            split_into_portions(rows_with_string(fits.clone()), &*encoding).expect("the row is within the limit").len(),
            2,
            "{}",
            entry.name
        );
        let error = split_into_portions(rows_with_string(too_large.clone()), &*encoding)
            .expect_err("the row exceeds the limit")
            .to_string();
        assert!(error.contains("column names") && error.contains(" 31457") && error.contains(entry.name), "{error}");
    }
    // JSON escapes this byte as six characters.
    let control_characters = rows_with_string("\u{1}".repeat(1 << 20));
    assert!(split_into_portions(control_characters.clone(), &*by_name("arrow_ipc").expect("a known encoding")).is_ok());
    assert!(split_into_portions(control_characters, &*by_name("json").expect("a known encoding")).is_err());
}

#[test]
fn counts_shared_values_once_per_portion() {
    let strings = StringArray::from_iter_values(["x".repeat(2 << 20), "y".repeat(2 << 20)]);
    let keys: Vec<i32> = (0..4_000).map(|row| row / 2_000).collect();
    let column = DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(strings)).expect("valid keys");
    let batch = RecordBatch::try_from_iter([("agency", Arc::new(column) as ArrayRef)]).expect("one column");
    assert_eq!(
        split_by_size(&batch, &PackedEncoding, PORTION_BYTES).expect("the rows can be measured"),
        [0..2_000, 2_000..4_000]
    );
}
