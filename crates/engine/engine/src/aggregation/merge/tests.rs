use arrow::datatypes::{Field, Schema};

use super::*;

/// Returns the state of a mean without keys, for `count` values that sum to `tenths / 10`. The column `beyond`
/// holds the inexact part of the sum.
fn state(count: Option<i64>, tenths: i64) -> RecordBatch {
    let integer = |name, number: Option<i64>| (name, Arc::new(Int64Array::from(vec![number])) as ArrayRef);
    let inexact = ("beyond", Arc::new(Float64Array::from(vec![0.0])) as ArrayRef);
    RecordBatch::try_from_iter([
        integer("count", count),
        integer("high", Some(tenths)),
        integer("low", Some(0)),
        inexact,
    ])
    .unwrap()
}

fn merged(states: &[RecordBatch]) -> Result<GroupMerger, ArrowError> {
    let mut merger = GroupMerger::new(&states[0].schema(), 0, &[FinalAggregate::Mean]);
    states.iter().try_for_each(|state| merger.add(state))?;
    Ok(merger)
}

#[test]
fn memory_estimate_covers_table_growth() {
    let states = |from: i64| {
        let numbers = Arc::new(Int64Array::from_iter_values(from..from + 100)) as ArrayRef;
        RecordBatch::try_from_iter([("key", Arc::clone(&numbers)), ("count", numbers)]).unwrap()
    };
    let mut merger = GroupMerger::new(&states(0).schema(), 1, &[FinalAggregate::Count]);
    merger.add(&states(0)).unwrap();
    for from in (100..5_000).step_by(100) {
        let estimate = merger.memory_bytes(100);
        merger.add(&states(from)).unwrap();
        assert!(merger.memory_bytes(0) <= estimate, "after {from} groups");
    }
}

#[test]
fn rejects_invalid_states() {
    let schema = Arc::new(Schema::new(vec![Field::new("mean", DataType::Float64, true)]));
    let valid = merged(&[state(Some(1), 174), state(Some(1), 176)]).unwrap().rows(0..1, &schema).unwrap();
    assert_eq!(valid.column(0).as_primitive::<Float64Type>().value(0), 17.5);
    for (invalid, expected) in [
        (vec![state(Some(-1), 0)], "negative count -1"),
        (vec![state(None, 0)], "an unexpected NULL"),
        (vec![state(Some(i64::MAX), 0), state(Some(1), 0)], "count or sum is out of range"),
    ] {
        let error = merged(&invalid).map(|merge| merge.len()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
