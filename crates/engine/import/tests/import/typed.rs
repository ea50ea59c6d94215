//! Parquet files, Arrow files and uploaded batches.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::*;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int32Type, TimeUnit};
use arrow::ipc::writer::{FileWriter, StreamWriter};
use overlay_core::table::dictionary_type;
use parquet::arrow::ArrowWriter;

use super::*;

pub fn parquet(columns: Vec<(&str, ArrayRef)>) -> Vec<u8> {
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    writer.into_inner().unwrap()
}

fn decimals(values: &[i128]) -> ArrayRef {
    Arc::new(Decimal128Array::from(values.to_vec()).with_precision_and_scale(38, 18).unwrap())
}

#[test]
fn recognizes_binary_formats_by_content() {
    let column: ArrayRef = Arc::new(Int16Array::from(vec![Some(1), None]));
    let batch = RecordBatch::try_from_iter([("N", Arc::clone(&column))]).unwrap();
    let mut stream = StreamWriter::try_new(Vec::new(), &batch.schema()).unwrap();
    let mut seekable = FileWriter::try_new(Vec::new(), &batch.schema()).unwrap();
    stream.write(&batch).and(seekable.write(&batch)).unwrap();
    for bytes in [parquet(vec![("N", column)]), stream.into_inner().unwrap(), seekable.into_inner().unwrap()] {
        let prepared = import(&bytes, "");
        assert_eq!((columns(&prepared).as_str(), rows(&prepared)), ("n SMALLINT", vec!["1".into(), "~".into()]));
        assert!(!failure(&bytes[..bytes.len() - 20], &options("")).is_usage());
    }
}

#[test]
fn normalizes_types() {
    let numbers: ArrayRef = Arc::new(Int32Array::from(vec![0, 1]));
    let list: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>([Some([Some(1)]), None]));
    let tagged = Field::new("element", DataType::Int32, true).with_metadata(HashMap::from([("a".into(), "b".into())]));
    let timestamp = |time_zone: Option<&str>| DataType::Timestamp(TimeUnit::Millisecond, time_zone.map(Into::into));
    let zoned: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![0, 1]).with_timezone("Asia/Tokyo"));
    for (source, from, to, expected) in [
        (&numbers, DataType::Utf8View, dictionary_type(), "0 1"),
        (&numbers, DataType::Dictionary(DataType::Int8.into(), DataType::Int64.into()), DataType::Int64, "0 1"),
        (&numbers, DataType::Float16, DataType::Float32, "0.0 1.0"),
        (&numbers, DataType::Date64, DataType::Date32, "1970-01-01 1970-01-02"),
        (&numbers, DataType::Decimal32(5, 2), DataType::Decimal128(5, 2), "0.00 1.00"),
        (&new_null_array(&DataType::Null, 2), DataType::Null, dictionary_type(), "~ ~"),
        (&zoned, zoned.data_type().clone(), timestamp(Some("UTC")), "1970-01-01T00:00:00Z 1970-01-01T00:00:00.001Z"),
        (&numbers, timestamp(None), timestamp(None), "1970-01-01T00:00:00 1970-01-01T00:00:00.001"),
        (&list, DataType::LargeList(tagged.into()), list.data_type().clone(), "[1] ~"),
    ] {
        let input = batches(vec![("Mixed Case", cast(source, &from).unwrap())]);
        let prepared = prepare(vec![input], &Options { buffer_bytes_max: 0, ..options("") }).unwrap();
        let column = &prepared.schema.columns[0];
        assert_eq!((column.name.as_str(), &column.data_type), ("Mixed Case", &to));
        assert_eq!(rows(&prepared).join(" "), expected);
    }
}

#[test]
fn wide_decimal_becomes_double_only_if_every_value_survives() {
    let unit = 10i128.pow(18);
    let bytes = parquet(vec![("a", decimals(&[-9900 * unit, 131 * unit / 10])), ("b", decimals(&[0, unit + 1]))]);
    let prepared = import(&bytes, "");
    assert_eq!(columns(&prepared), "a DOUBLE, b DECIMAL(38,18)");
    assert_eq!(rows(&prepared), ["-9900.0|0.000000000000000000", "13.1|1.000000000000000001"]);
    let declared = import(&bytes, "nulls = ['-9900']\ntypes = { a = 'DECIMAL(6,1)' }");
    assert_eq!(rows(&declared), ["~|0.000000000000000000", "13.1|1.000000000000000001"]);
}

#[test]
fn naive_times_move_to_the_given_time_zone_and_distant_ones_are_rejected() {
    let times: ArrayRef = Arc::new(TimestampSecondArray::from(vec![3600, 253_402_300_800 + 3600, i64::MAX]));
    for (spec, expected) in [("time = 't'", "1970-01-01T01:00:00"), ("time_zone = '+01:00'", "1970-01-01T00:00:00Z")] {
        let prepared = prepare(vec![batches(vec![("t", Arc::clone(&times))])], &options(spec)).unwrap();
        assert_eq!((rows(&prepared), rejects(&prepared)), (vec![expected.into()], vec![(2, "t"), (3, "t")]));
    }
}

#[test]
fn unites_files_of_different_formats_by_name() {
    let typed = parquet(vec![("B", Arc::new(Int8Array::from(vec![3]))), ("c", Arc::new(StringArray::from(vec!["4"])))]);
    let inputs = vec![file("1", "a,b\nx,1.5\n"), file("2", typed), file("3", "{\"A\": \"y\"}"), file("4", "")];
    let prepared = prepare(inputs, &options("")).unwrap();
    assert_eq!(columns(&prepared), "a VARCHAR, b DOUBLE, c VARCHAR");
    assert_eq!(rows(&prepared), ["x|1.5|~", "~|3.0|4", "y|~|~"]);
}
