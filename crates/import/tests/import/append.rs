//! Imports into an existing table.

use std::sync::Arc;

use arrow::array::{BooleanArray, Float64Array, StringArray, TimestampNanosecondArray};
use overlay_core::TableSchema;
use overlay_core::table::TableDefinition;
use overlay_import::{ErrorKind, Identity};

use super::*;

const FIRST: &str = "t,id,n,x\n2024-01-01 00:00,a,1,1.5\n";

#[test]
fn matches_columns_by_name_and_appends_new_ones() {
    let first = import(FIRST, "");
    let text = "Extra,N,ID,T\n5,2.0,007,2024-02-01\n6,2.5,b,2024-02-01\n7,3,c,soon\n";
    let second = import_with(text, &appending(&first, ""));
    assert!(second.schema.extends(&first.schema));
    assert_eq!(rows(&second), ["2024-02-01T00:00:00Z|007|2|~|5"]);
    assert_eq!(rejects(&second), [(3, "n"), (4, "t")]);
}

#[test]
fn leading_zeros_are_dropped_only_on_request() {
    let (first, text) = (import(FIRST, ""), "t,n\n2024-02-01,007\n2024-02-01,0\n");
    assert_eq!(rejects(&import_with(text, &appending(&first, ""))), [(2, "n")]);
    let declared = prepare(vec![file("data", text)], &appending(&first, "types = { n = 'BIGINT' }")).unwrap();
    assert_eq!(declared.report.rows_accepted, 2);
}

#[test]
fn typed_values_are_never_rounded() {
    let first = import(FIRST, "");
    let times = || Arc::new(TimestampNanosecondArray::from(vec![1000, 2000, 3001])) as ArrayRef;
    let input = batches(vec![("t", times()), ("n", Arc::new(Float64Array::from(vec![1.0, 1.5, 2.0])))]);
    let second = prepare(vec![input], &appending(&first, "")).unwrap();
    assert_eq!(rows(&second), ["1970-01-01T00:00:00.000001Z|~|1|~"]);
    assert_eq!(rejects(&second), [(2, "n"), (3, "t")]);

    for other in [Arc::new(BooleanArray::from(vec![true; 3])) as ArrayRef, Arc::new(StringArray::from(vec!["1"; 3]))] {
        let error = prepare(vec![batches(vec![("t", times()), ("n", other)])], &appending(&first, "")).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Input);
    }
}

#[test]
fn refuses_changes_to_the_table() {
    let first = import(FIRST, "key = ['id']");
    for text in ["id,n\na,1\n", "t,n\n2024-01-01,1\n", "t,id,n\n2024-01-01,a,many\n"] {
        assert_eq!(failure(text, &appending(&first, "")).kind, ErrorKind::Input, "{text}");
    }
    for spec in ["key = ['n']", "key = []", "time = 'none'", "granularity = 'day'", "types = { n = 'DOUBLE' }"] {
        assert!(failure(FIRST, &appending(&first, spec)).is_usage(), "{spec}");
    }
    let same = import_with(FIRST, &appending(&first, "key = ['T', 'id']\ntime = 't'\ngranularity = 'year'"));
    assert_eq!((same.report.rows_accepted, same.sources.len()), (1, 0));
}

#[test]
fn null_in_a_required_column_is_rejected() {
    let mut definition = TableDefinition::clone(&import(FIRST, "").schema);
    definition.columns[2].nullable = false;
    let existing = ExistingTable { schema: TableSchema::new(definition).unwrap(), sources: [].into() };
    let prepared =
        import_with("t,n\n2024-01-01,1\n2024-01-01,NA\n", &Options { existing: Some(existing), ..options("") });
    assert_eq!(rejects(&prepared), [(3, "n")]);
}

#[test]
fn skips_known_content_with_its_columns_and_rejects() {
    let old = "a,b\n1,2\nragged\n";
    let first = import(old, "");
    let nothing = prepare(vec![file("renamed", old)], &appending(&first, "")).unwrap();
    assert_eq!((nothing.report.rows_read, rows(&nothing).len(), &nothing.schema), (0, 0, &first.schema));

    let inputs = vec![file("new", "a,b\n3,4\n"), file("old", old), file("copy", "a,b\n3,4\n")];
    let second = prepare(inputs, &appending(&first, "")).unwrap();
    assert_eq!((rows(&second), second.report.rows_rejected, second.sources.len()), (vec!["3|4".into()], 0, 1));
    assert_eq!(second.report.skipped_files, ["old", "copy"]);
}

#[test]
fn equal_rows_of_different_imports_get_different_partitions() {
    let id = |text: &str, identity| {
        import_with(text, &Options { identity, ..options("") }).cache.manifest().partitions[0].id
    };
    assert_ne!(id("a\n1\n", Identity::Digest), id("a\r\n1\r\n", Identity::Digest));
    assert_ne!(id("a\n1\n", Identity::Unique(1)), id("a\n1\n", Identity::Unique(2)));
}
