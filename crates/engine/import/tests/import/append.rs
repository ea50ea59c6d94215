//! Imports into an existing table.

use std::sync::Arc;

use arrow::array::{
    BooleanArray, Float64Array, Int8Array, StringArray, TimestampNanosecondArray, TimestampSecondArray,
};
use overlay_core::TableSchema;
use overlay_core::table::TableDefinition;
use overlay_import::{ErrorKind, Identity};

use super::*;

const FIRST: &str = "t,id,n,x\n2024-01-01 00:00,a,1,1.5\n";

#[test]
fn matches_columns_by_name_and_appends_new_ones() {
    let first = import(FIRST, "");
    let text = "Extra,N,ID,T\n5,2,007,2024-02-01\n6,x,b,2024-02-01\n7,3,c,soon\n";
    let second = import_with(text, &appending(&first, ""));
    assert!(second.schema.extends(&first.schema));
    assert_eq!(rows(&second), ["2024-02-01T00:00:00Z|007|2|~|5"]);
    assert_eq!(rejects(&second), [(3, "n"), (4, "t")]);
}

#[test]
fn leading_zeros_are_dropped_only_on_request() {
    let first = import(FIRST, "");
    let text = "t,n\n2024-02-01,007\n2024-02-01,0\n";
    assert_eq!(rejects(&import_with(text, &appending(&first, ""))), [(2, "n")]);
    let declared = prepare(vec![file("data", text)], &appending(&first, "types = { n = 'BIGINT' }")).unwrap();
    assert_eq!(declared.report.rows_accepted, 2);
}

#[test]
fn typed_values_are_never_rounded() {
    let first = import(FIRST, "");
    let times = || Arc::new(TimestampNanosecondArray::from(vec![1000, 2000, 3001])) as ArrayRef;
    let input = || batches(vec![("t", times()), ("n", Arc::new(Float64Array::from(vec![1.0, 1.5, 2.0])))]);
    let second = prepare(vec![input()], &appending(&first, "")).unwrap();
    assert_eq!(columns(&second), "t TIMESTAMP(9), id VARCHAR, n DOUBLE, x DOUBLE");
    assert_eq!(rows(&second)[1..], ["1970-01-01T00:00:00.000002Z|~|1.5|~", "1970-01-01T00:00:00.000003001Z|~|2.0|~"]);

    let stated = import(FIRST, "types = { t = 'TIMESTAMP', n = 'BIGINT' }");
    let second = prepare(vec![input()], &appending(&stated, "")).unwrap();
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
    for spec in ["key = ['n']", "key = []", "time = 'none'", "granularity = 'day'", "types = { x = 'BIGINT' }"] {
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
    assert_eq!((rows(&second), second.report.rows_rejected), (vec!["3|4".into()], 0));
    assert_eq!(second.report.skipped_files, ["old", "copy"]);
}

#[test]
fn equal_rows_of_different_imports_get_different_partitions() {
    let id = |text: &str, identity| {
        import_with(text, &Options { identity, ..options("") }).partition_dir.manifest().partitions[0].id
    };
    assert_ne!(id("a\n1\n", Identity::Digest), id("a\r\n1\r\n", Identity::Digest));
    assert_ne!(id("a\n1\n", Identity::Unique(1)), id("a\n1\n", Identity::Unique(2)));
}

#[test]
fn first_value_decides_the_type_and_later_ones_widen_it() {
    for (first, second, expected) in [
        ("", "9.5", "DOUBLE"),
        ("nan", "7", "BIGINT"),
        ("NA", "US", "VARCHAR"),
        ("-", "true", "BOOLEAN"),
        ("0", "0.2", "DOUBLE"),
        ("0.2", "0", "DOUBLE"),
        ("1", "", "BIGINT"),
        ("2024-01-01", "2024-01-01 01:00", "TIMESTAMP"),
    ] {
        let first = import(format!("k,v\na,{first}\n"), "time = 'none'");
        let second = import_with(format!("k,v\nb,{second}\n"), &appending(&first, ""));
        assert_eq!(columns(&second), format!("k VARCHAR, v {expected}"));
        assert_eq!(first.schema.merged_with(&second.schema).as_ref(), Ok(&second.schema));
        assert_eq!(has_note(&second, expected), columns(&first) != columns(&second), "{}", second.report);
    }
}

#[test]
fn narrow_types_are_widened_only_if_a_value_needs_it() {
    let input =
        batches(vec![("t", Arc::new(TimestampSecondArray::from(vec![0]))), ("n", Arc::new(Int8Array::from(vec![1])))]);
    let first = prepare(vec![input], &options("")).unwrap();
    let append = |row| columns(&import_with(format!("t,n\n{row}\n"), &appending(&first, "")));
    assert_eq!(append("2024-01-01 00:00:01,127"), "t TIMESTAMP(0), n TINYINT");
    assert_eq!(append("2024-01-01 00:00:01.5,128"), "t TIMESTAMP, n BIGINT");
}

#[test]
fn later_files_are_read_with_the_options_of_the_first() {
    let spec =
        "time_zone = '+02:00'\nnulls = ['-1']\nheader = false\nnames = ['d', 'h', 'v']\ntime = 'd,h'\ndelimiter = '#'";
    let first = import("2024-01-01#05:00#1\n", spec);
    let second = import_with("2024-01-02#05:00#-1\n", &appending(&first, ""));
    assert_eq!(rows(&second), ["2024-01-02|05:00|~|2024-01-02T03:00:00Z"]);
    assert!(has_note(&second, "time_zone = \"+02:00\""));
    for own in ["datetime,v\n2024-01-03 05:00,2\n", r#"{"datetime": "2024-01-03 05:00", "v": 2}"#] {
        assert_eq!(rows(&import_with(own, &appending(&first, ""))), ["~|~|2|2024-01-03T03:00:00Z"]);
    }

    let other = import_with("2024-01-02#05:00#3\n", &appending(&first, "time_zone = 'UTC'"));
    assert_eq!(rows(&other), ["2024-01-02|05:00|3|2024-01-02T05:00:00Z"]);
    assert!(has_note(&other, "--replace") && other.schema == first.schema);
    let replacing = Options { replaced: Some(first.schema.clone()), ..options("") };
    assert_eq!(rows(&import_with("t,v\n2024-01-01 05:00,-1\n", &replacing)), ["2024-01-01T03:00:00Z|-1"]);
}

#[test]
fn corrected_options_are_applied_or_refused() {
    let is_refused =
        |first: &Prepared, spec| failure(FIRST, &appending(first, spec)).hint.unwrap().contains("--replace");
    let keyless = import(FIRST, "nulls = ['x']");
    for spec in [
        "nulls = ['1']",
        "time_zone = 'Asia/Tokyo'",
        "key = ['id']",
        "time = 'none'",
        "granularity = 'day'",
        "types = { n = 'DOUBLE' }",
    ] {
        assert!(is_refused(&keyless, spec), "{spec}");
    }
    for spec in ["", "nulls = ['x']"] {
        assert_eq!(
            prepare(vec![file("data", FIRST)], &appending(&keyless, spec)).unwrap().report.skipped_files,
            ["data"]
        );
    }
    let keyed = import(FIRST, "key = ['id']");
    assert!(is_refused(&keyed, "time_zone = 'Asia/Tokyo'"));
    assert_eq!(rows(&import_with(FIRST, &appending(&keyed, "nulls = ['1']"))), ["2024-01-01T00:00:00Z|a|~|1.5"]);
}

#[test]
fn table_with_a_key_records_at_most_20_000_digests() {
    let schema = import(FIRST, "key = ['id']").schema;
    for (known, added) in [(19_998, 2), (20_000, 0)] {
        let existing = Some(ExistingTable { schema: schema.clone(), sources: (0..known).collect() });
        assert_eq!(import_with(FIRST, &Options { existing, ..options("") }).sources.len(), added);
    }
}

#[test]
fn grown_file_needs_a_key() {
    let first = import("n\n2\n3\n", "");
    for grown in ["n\n2\n3\n4\n", "n\n1\n2\n3\n", "n\r\n2\r\n3", r#"[{"n": 2}, {"n": 3}, {"n": 4}]"#] {
        assert!(failure(grown, &appending(&first, "")).hint.unwrap().contains("--key"), "{grown}");
        assert!(prepare(vec![file("old", "n\n2\n3\n"), file("new", grown)], &options("")).is_err());
    }
    for other in ["n\n3\n4\n", "n\n2\n4\n"] {
        assert_eq!(import_with(other, &appending(&first, "")).report.rows_accepted, 2);
    }
}

#[test]
fn rows_of_one_import_keep_what_later_ones_omit() {
    let json = "{\"k\": 1, \"a\": 1, \"c\": 1}\n{\"k\": 1, \"c\": null, \"b\": 2}";
    for inputs in [vec![file("1", "k,a,c\n1,1,1\n"), file("2", "k,c,b\n1,,2\n")], vec![file("1", json)]] {
        let prepared = prepare(inputs, &options("key = ['k']")).unwrap();
        assert_eq!(rows(&prepared), ["1|1|~|2"]);
        assert_eq!(prepared.unstated_columns.0, [1, 3].into());
    }
}

#[test]
fn stored_options_never_skip_rows() {
    for (first, spec, second) in [
        ("t,v\nTS,ppb\n2024-01-01,1\n", "unit_lines = 1", "t,v,w\n2024-02-01,1,1\n2024-02-02,1,1\n"),
        ("t,v\n0,10\n2024-01-01,1\n", "unit_lines = 1", "t,v\n0,10\n2024-02-01,1\n2024-02-02,1\n"),
        ("note\n2024-01-01,1\n", "skip_lines = 1", "2024-02-01,1\n2024-02-02,1\n"),
        ("t,v\n13/01/2024,1\n", "", "t,v\n01/02/2024,1\n02/02/2024,1\n"),
    ] {
        let second = import_with(second, &appending(&import(first, spec), ""));
        assert!(second.report.rows_read == 2 && rows(&second)[0].starts_with("2024-02-01"), "{}", second.report);
    }
}

#[test]
fn recognizes_half_written_files_and_those_of_earlier_builds() {
    assert!(failure("n\n1\n2\n35\n4\n", &appending(&import("n\n1\n2\n3", ""), "")).is_usage());
    let existing = Some(ExistingTable {
        schema: import(FIRST, "").schema,
        sources: [xxhash_rust::xxh3::xxh3_64(FIRST.as_bytes())].into(),
    });
    let again = prepare(vec![file("data", FIRST)], &Options { existing, ..options("time_zone = 'Asia/Tokyo'") });
    assert_eq!(again.unwrap().report.skipped_files, ["data"]);
}
