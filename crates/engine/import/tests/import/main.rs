//! Tests `prepare` as its callers use it: bytes and options in, partitions and a report out.

mod advice;
mod ames;
mod append;
mod damage;
mod field_files;
mod influx;
mod layout;
mod sources;
mod steps;
mod text;
mod typed;

use std::io::Cursor;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchIterator};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use overlay_import::{Error, ExistingTable, ImportSpec, Input, Options, Prepared, prepare};

fn options(spec: &str) -> Options {
    Options { spec: ImportSpec::from_toml(spec).unwrap(), ..Options::default() }
}

/// Returns the options for appending to the table that `first` created.
fn appending(first: &Prepared, spec: &str) -> Options {
    let existing = ExistingTable { schema: first.schema.clone(), sources: first.sources.clone() };
    Options { existing: Some(existing), ..options(spec) }
}

fn file(name: &str, bytes: impl AsRef<[u8]>) -> Input {
    Input::Reader { name: name.to_owned(), reader: Box::new(Cursor::new(bytes.as_ref().to_vec())) }
}

fn batches(columns: Vec<(&str, ArrayRef)>) -> Input {
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    Input::Batches(Box::new(RecordBatchIterator::new([Ok(batch.clone())], batch.schema())))
}

/// Imports one file, and checks that the resolved spec repeats the import exactly.
#[track_caller]
fn import_with(bytes: impl AsRef<[u8]>, options: &Options) -> Prepared {
    let prepared = prepare(vec![file("data", &bytes)], options).unwrap();
    let report = &prepared.report;
    assert_eq!(report.rows_read, report.rows_accepted + report.rows_rejected + report.rows_filtered);
    let stored: u64 = prepared.partition_dir.manifest().partitions.iter().map(|entry| entry.rows).sum();
    assert_eq!(stored, report.rows_accepted - report.rows_duplicate);

    let spec = ImportSpec::from_toml(&prepared.spec.to_toml()).unwrap();
    let again = prepare(vec![file("data", &bytes)], &Options { spec, ..options.clone() }).unwrap();
    // The table stores the options that were stated, and the ids of its partitions cover them.
    let content = |prepared: &Prepared| {
        let partitions = prepared.partition_dir.manifest().partitions.iter();
        (
            prepared.schema.with_reader_options([].into()),
            Vec::from_iter(partitions.map(|entry| entry.file_digest.clone())),
        )
    };
    assert_eq!(content(&again), content(&prepared));
    prepared
}

#[track_caller]
fn import(bytes: impl AsRef<[u8]>, spec: &str) -> Prepared {
    import_with(bytes, &options(spec))
}

#[track_caller]
fn failure(bytes: impl AsRef<[u8]>, options: &Options) -> Error {
    prepare(vec![file("data", bytes)], options).unwrap_err()
}

fn partitions(prepared: &Prepared) -> impl Iterator<Item = RecordBatch> {
    prepared.partition_dir.manifest().partitions.iter().map(|entry| prepared.partition_dir.load(entry).unwrap().batch)
}

/// Returns the stored rows with `|` between values and `~` for null.
fn rows(prepared: &Prepared) -> Vec<String> {
    let mut rows = Vec::new();
    let format = FormatOptions::new().with_null("~");
    for batch in partitions(prepared) {
        let columns: Vec<_> = batch.columns().iter().map(|c| ArrayFormatter::try_new(c, &format).unwrap()).collect();
        let row = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join("|");
        rows.extend((0..batch.num_rows()).map(row));
    }
    rows
}

fn columns(prepared: &Prepared) -> String {
    let columns = prepared.report.columns.iter().map(|column| format!("{} {}", column.name, column.sql_type));
    columns.collect::<Vec<_>>().join(", ")
}

/// Returns the line and column of each reported reject.
fn rejects(prepared: &Prepared) -> Vec<(u64, &str)> {
    prepared.report.rejects.iter().map(|reject| (reject.line, reject.column.as_str())).collect()
}

fn has_note(prepared: &Prepared, text: &str) -> bool {
    prepared.report.notes.iter().any(|note| note.to_string().contains(text))
}

fn seeded() -> fastrand::Rng {
    let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(45);
    println!("OVERLAY_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}
