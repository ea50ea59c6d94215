use arrow::array::{DictionaryArray, Int16Array, StringArray};
use arrow::datatypes::Int32Type;

use super::*;
use crate::encoding::row_block::message::PackedEncoding;
use crate::encoding::{ENCODINGS, by_name};

fn one_text(text: String) -> RowSlice {
    let column: ArrayRef = Arc::new(StringArray::from(vec!["short", &text]));
    RecordBatch::try_from_iter([("n", Arc::new(Int16Array::from(vec![1, 2])) as ArrayRef), ("names", column)])
        .expect("two columns")
        .into()
}

#[test]
fn a_row_is_refused_from_three_mebibytes_on_with_its_column_and_size() {
    // Names, schema and padding take some of it.
    let (fits, too_large) = ("x".repeat((3 << 20) - 4_096), "x".repeat((3 << 20) + 1));
    for line in ENCODINGS {
        let encoding = (line.make)();
        assert_eq!(portions(one_text(fits.clone()), &*encoding).expect("it fits").len(), 2, "{}", line.name);
        let refused = portions(one_text(too_large.clone()), &*encoding).expect_err("too large").to_string();
        assert!(
            refused.contains("column names") && refused.contains(" 31457") && refused.contains(line.name),
            "{refused}"
        );
    }
    // A byte that JSON writes as six.
    let control = one_text("\u{1}".repeat(1 << 20));
    assert!(portions(control.clone(), &*by_name("arrow_ipc").expect("in the table")).is_ok());
    assert!(portions(control, &*by_name("json").expect("in the table")).is_err());
}

#[test]
fn what_rows_share_goes_once_a_part() {
    let texts = StringArray::from_iter_values(["x".repeat(2 << 20), "y".repeat(2 << 20)]);
    let keys: Vec<i32> = (0..4_000).map(|row| row / 2_000).collect();
    let column = DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(texts)).expect("valid keys");
    let batch = RecordBatch::try_from_iter([("agency", Arc::new(column) as ArrayRef)]).expect("one column");
    assert_eq!(parts(&batch, &PackedEncoding, PORTION_BYTES).expect("measured"), [0..2_000, 2_000..4_000]);
}
