//! Exports a table in the Delta format, in a directory or on S3.
//!
//! The table has one Parquet file per partition and one commit; see "Actions" and "Schema Serialization Format" in the
//! [Delta protocol](https://github.com/delta-io/delta/blob/master/PROTOCOL.md). The files are encoded again, because
//! Delta lacks some of our types, and some readers reject the dictionaries that our files declare.
//!
//! Invariant: the commit is written last and names only files of this export, so readers see a whole table or none.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit};
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use arrow::util::display::array_value_to_string;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use overlay_columnar::ordered;
use overlay_columnar::parquet_writer::ParquetRowWriter;
use overlay_core::TableSchema;
use overlay_storage::PartitionReplica;
use overlay_storage::rows::concat_rows;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::ExportError;
use crate::store::{open_store, put, store_error};

const COMMIT_PATH: &str = "_delta_log/00000000000000000000.json";

/// A table that has not been committed yet.
pub struct DeltaTable {
    store: Box<dyn ObjectStore>,
    /// The directory or URL, for messages.
    location: String,
    id: Uuid,
    created_ms: u64,
    table: TableSchema,
    file_schema: SchemaRef,
    /// The actions of the commit.
    actions: Vec<Value>,
    files: Vec<Path>,
}

impl DeltaTable {
    /// Prepares a table at `location`, which is a directory or an `s3://` URL.
    ///
    /// # Errors
    /// Fails if the location is not empty or not accessible, or if Delta has no type for a column.
    pub async fn create(
        location: &str,
        name: &str,
        table: &TableSchema,
        now: SystemTime,
    ) -> Result<DeltaTable, ExportError> {
        let (fields, delta_schema) = convert_fields(table.arrow().fields())?;
        let store = open_store(location)?;
        if store.list(None).try_next().await.map_err(|error| store_error(location, &error))?.is_some() {
            let error = ExportError::new(format!("{location} is not empty"));
            return Err(error.hint("export to a new directory or prefix"));
        }
        let file_schema = Arc::new(Schema::new(fields));
        let is_local_time = |field: &&Field| matches!(field.data_type(), DataType::Timestamp(_, None));
        let protocol = match file_schema.flattened_fields().iter().any(is_local_time) {
            true => json!({
                "minReaderVersion": 3, "readerFeatures": ["timestampNtz"],
                "minWriterVersion": 7, "writerFeatures": ["timestampNtz"],
            }),
            false => json!({ "minReaderVersion": 1, "minWriterVersion": 2 }),
        };
        let id = Uuid::new_v4();
        let created_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let metadata = json!({
            "id": id.to_string(), "name": name, "createdTime": created_ms, "schemaString": delta_schema.to_string(),
            "format": { "provider": "parquet", "options": {} }, "partitionColumns": [], "configuration": {},
        });
        let actions = vec![json!({ "protocol": protocol }), json!({ "metaData": metadata })];
        let location = location.to_owned();
        let table = table.clone();
        Ok(DeltaTable { store, location, id, created_ms, table, file_schema, actions, files: Vec::new() })
    }

    /// Writes one partition and returns the size of its file in bytes.
    pub async fn add(&mut self, partition: &PartitionReplica) -> Result<u64, ExportError> {
        // An older partition lacks the columns that were added later.
        let rows =
            concat_rows(&self.table, &[partition.rows().map_err(ExportError::other)?]).map_err(ExportError::other)?;
        let columns = rows.columns().iter().zip(self.file_schema.fields());
        let columns = columns.map(|(values, field)| cast_exactly(values, field)).collect::<Result<_, _>>()?;
        let rows = RecordBatch::try_new(Arc::clone(&self.file_schema), columns).map_err(ExportError::other)?;
        let mut writer = ParquetRowWriter::new(Vec::new(), &self.file_schema).map_err(ExportError::other)?;
        let file = writer.write(&rows).and_then(|()| writer.finish()).map_err(ExportError::other)?;

        let path = Path::from(format!("part-{:05}-{}.parquet", self.files.len(), self.id));
        let bytes = file.len();
        self.files.push(path.clone());
        put(&*self.store, &self.location, path.as_ref(), file, PutMode::Overwrite).await?;
        self.actions.push(json!({ "add": {
            "path": path.as_ref(), "size": bytes, "modificationTime": self.created_ms, "dataChange": true,
            "partitionValues": {}, "stats": self.statistics(&rows).to_string(),
        } }));
        Ok(bytes as u64)
    }

    /// Makes the table visible. Fails if another writer has created one there in the meantime.
    pub async fn commit(self) -> Result<(), ExportError> {
        let lines: String = self.actions.iter().map(|action| format!("{action}\n")).collect();
        // The files are kept after an error, because the commit may have been stored nevertheless.
        put(&*self.store, &self.location, COMMIT_PATH, lines.into_bytes(), PutMode::Create).await
    }

    /// Removes the files that have been written, as far as the store allows.
    pub async fn abort(self) {
        for file in &self.files {
            if self.store.delete(file).await.is_err() {
                return;
            }
        }
    }

    /// Returns the row count and the range of the time column, by which readers skip files.
    fn statistics(&self, rows: &RecordBatch) -> Value {
        let mut statistics = json!({ "numRecords": rows.num_rows() });
        if let Some(column) = self.table.time_column()
            && let Some([first, last]) = time_bounds(rows.column(column))
        {
            let name = self.file_schema.field(column).name();
            statistics["minValues"] = json!({ name: first });
            statistics["maxValues"] = json!({ name: last });
            statistics["nullCount"] = json!({ name: rows.column(column).null_count() });
        }
        statistics
    }
}

/// Returns bounds of dates or timestamps in Delta's format, which has whole milliseconds.
fn time_bounds(times: &ArrayRef) -> Option<[String; 2]> {
    let format = match times.data_type() {
        DataType::Timestamp(_, Some(_)) => "%FT%T%.3fZ",
        DataType::Timestamp(_, None) => "%FT%T%.3f",
        _ => "%F",
    };
    let (first, last) = ordered::key_bounds(&cast(times, &DataType::Timestamp(TimeUnit::Microsecond, None)).ok()?)?;
    let text = |micros: i64| Some(timestamp_ms_to_datetime(micros.div_euclid(1000))?.format(format).to_string());
    Some([text(first)?, text(last.checked_add(999)?)?])
}

fn not_representable(message: String) -> ExportError {
    ExportError::new(message).hint("use --format parquet, which keeps every type")
}

/// Casts a column to the type of `field`. Fails if that would change a value, such as a timestamp with nanoseconds.
fn cast_exactly(values: &ArrayRef, field: &Field) -> Result<ArrayRef, ExportError> {
    let converted = cast(values, field.data_type()).map_err(ExportError::other)?;
    if field.data_type() == values.data_type() || field.data_type().is_string() {
        return Ok(converted);
    }
    let restored = cast(&converted, values.data_type()).map_err(ExportError::other)?;
    if restored == Arc::clone(values) {
        return Ok(converted);
    }
    let row = (0..values.len()).find(|row| restored.slice(*row, 1) != values.slice(*row, 1)).unwrap_or(0);
    let value = array_value_to_string(values, row).map_err(ExportError::other)?;
    let name = field.name();
    Err(not_representable(format!("Delta cannot store the value {value} of column {name:?} exactly")))
}

/// Returns the fields as they are written, and their Delta struct type.
fn convert_fields(fields: &Fields) -> Result<(Fields, Value), ExportError> {
    let mut names = HashSet::new();
    if let Some(field) = fields.iter().find(|field| !names.insert(field.name().to_lowercase())) {
        return Err(not_representable(format!(
            "column {:?} differs from another only in case, which Delta ignores",
            field.name()
        )));
    }
    let convert = |field: &FieldRef| {
        let (field, delta_type) = convert_field(field)?;
        let entry =
            json!({ "name": field.name(), "type": delta_type, "nullable": field.is_nullable(), "metadata": {} });
        Ok((field, entry))
    };
    let (fields, entries): (Vec<_>, Vec<_>) = fields.iter().map(convert).collect::<Result<_, ExportError>>()?;
    Ok((fields.into(), json!({ "type": "struct", "fields": entries })))
}

/// Returns a field as it is written, and its Delta type.
fn convert_field(field: &Field) -> Result<(FieldRef, Value), ExportError> {
    use DataType::*;
    let (data_type, delta_type) = match field.data_type() {
        Boolean => (Boolean, json!("boolean")),
        Int8 => (Int8, json!("byte")),
        Int16 | UInt8 => (Int16, json!("short")),
        Int32 | UInt16 => (Int32, json!("integer")),
        Int64 | UInt32 => (Int64, json!("long")),
        UInt64 => (Decimal128(20, 0), json!("decimal(20,0)")),
        Float16 | Float32 => (Float32, json!("float")),
        Float64 => (Float64, json!("double")),
        Decimal128(precision, scale @ 0..) => {
            (Decimal128(*precision, *scale), json!(format!("decimal({precision},{scale})")))
        }
        Utf8 | LargeUtf8 | Utf8View | Time32(_) | Time64(_) | Null => (Utf8, json!("string")),
        Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => (Binary, json!("binary")),
        Date32 | Date64 => (Date32, json!("date")),
        Timestamp(_, Some(_)) => (Timestamp(TimeUnit::Microsecond, Some("UTC".into())), json!("timestamp")),
        Timestamp(_, None) => (Timestamp(TimeUnit::Microsecond, None), json!("timestamp_ntz")),
        Dictionary(_, values) => return convert_field(&field.clone().with_data_type(values.as_ref().clone())),
        List(item) | LargeList(item) | FixedSizeList(item, _) => {
            let (item, item_type) = convert_field(&Field::new("element", item.data_type().clone(), true))?;
            (List(item), json!({ "type": "array", "elementType": item_type, "containsNull": true }))
        }
        Struct(fields) => convert_fields(fields).map(|(fields, delta_type)| (Struct(fields), delta_type))?,
        Map(entries, is_sorted) => {
            let (entries, pair) = convert_field(entries)?;
            let [key, value] = [0, 1].map(|index| &pair["fields"][index]["type"]);
            (
                Map(entries, *is_sorted),
                json!({ "type": "map", "keyType": key, "valueType": value, "valueContainsNull": true }),
            )
        }
        other => return Err(not_representable(format!("Delta has no type for column {:?} ({other})", field.name()))),
    };
    Ok((Arc::new(Field::new(field.name(), data_type, field.is_nullable())), delta_type))
}
