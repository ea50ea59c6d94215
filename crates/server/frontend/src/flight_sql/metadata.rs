//! Serves the Flight SQL metadata commands: tables, columns, types and server capabilities. SQL tools request all of
//! these before they display anything.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow_flight::error::{FlightError, Result};
use arrow_flight::sql::metadata::{
    SqlInfoData, SqlInfoDataBuilder, XdbcTypeInfo, XdbcTypeInfoData, XdbcTypeInfoDataBuilder,
};
use arrow_flight::sql::{
    Command, Nullable, Searchable, SqlInfo, SqlNullOrdering, SqlOuterJoinsSupportLevel, SqlSupportedCaseSensitivity,
    SqlSupportedTransaction, SqlSupportsConvert, SqlTransactionIsolationLevel, XdbcDataType,
};
use overlay_columnar::plain_strings::with_plain_strings;
use overlay_columnar::sql_type::sql_type;
use overlay_core::TableSchema;
use overlay_core::api::request::{CATALOG, SCHEMA};

/// The table types, as JDBC names them.
const TABLE_TYPE: &str = "TABLE";
const VIEW_TYPE: &str = "VIEW";

/// Keys of field metadata that Flight SQL defines.
const TYPE_NAME: &str = "ARROW:FLIGHT:SQL:TYPE_NAME";
const REMARKS: &str = "ARROW:FLIGHT:SQL:REMARKS";
/// Keys of the metadata of a declared table's schema.
const DECLARATION: &str = "overlay:declaration";
const TIME_COLUMN: &str = "overlay:time_column";

/// Returns the result of a metadata command, or `None` for any other command.
pub fn command_result(command: &Command, tables: &[(String, TableSchema)]) -> Result<Option<RecordBatch>> {
    Ok(Some(match command.clone() {
        Command::CommandGetCatalogs(request) => {
            let mut builder = request.into_builder();
            builder.append(CATALOG);
            builder.build()?
        }
        Command::CommandGetDbSchemas(request) => {
            let mut builder = request.into_builder();
            builder.append(CATALOG, SCHEMA);
            builder.build()?
        }
        Command::CommandGetTables(request) => {
            let mut builder = request.into_builder();
            for (name, schema) in tables {
                let table_type = if schema.is_view() { VIEW_TYPE } else { TABLE_TYPE };
                builder.append(CATALOG, SCHEMA, name, table_type, &table_schema(schema))?;
            }
            builder.build()?
        }
        Command::CommandGetTableTypes(request) => {
            let mut builder = request.into_builder();
            builder.append(TABLE_TYPE);
            builder.append(VIEW_TYPE);
            builder.build()?
        }
        Command::CommandGetSqlInfo(request) => match &*SQL_INFO {
            Some(info) => request.into_builder(info).build()?,
            None => return Err(FlightError::protocol("cannot encode the server capabilities")),
        },
        Command::CommandGetXdbcTypeInfo(request) => match &*TYPES {
            Some(types) => request.into_builder(types).build()?,
            None => return Err(FlightError::protocol("cannot encode the type list")),
        },
        // Tables have no primary or foreign keys.
        Command::CommandGetPrimaryKeys(_) => RecordBatch::new_empty(primary_keys_schema()),
        Command::CommandGetExportedKeys(_)
        | Command::CommandGetImportedKeys(_)
        | Command::CommandGetCrossReference(_) => RecordBatch::new_empty(foreign_keys_schema()),
        _ => return Ok(None),
    }))
}

/// Adds to each field the SQL name of its type, if it has one.
pub fn with_type_names(schema: &Schema) -> Schema {
    with_field_metadata(schema, TYPE_NAME, |_, field| sql_type(field.data_type()))
}

/// Returns the columns of a table with the type names and descriptions that `DESCRIBE` shows.
fn table_schema(table: &TableSchema) -> Schema {
    let description = |column: usize, _: &Field| Some(table.columns[column].description.as_str());
    let mut schema = with_field_metadata(&with_type_names(&with_plain_strings(table.arrow())), REMARKS, description);
    if let Some((declaration, time)) = table.declaration.as_ref().zip(table.time_column()) {
        schema.metadata.insert(DECLARATION.to_owned(), declaration.to_json());
        schema.metadata.insert(TIME_COLUMN.to_owned(), table.columns[time].name.clone());
    }
    schema
}

fn with_field_metadata<'a>(schema: &Schema, key: &str, value: impl Fn(usize, &Field) -> Option<&'a str>) -> Schema {
    let fields = schema.fields().iter().enumerate().map(|(column, field)| {
        let mut metadata = field.metadata().clone();
        metadata.extend(value(column, field).map(|value| (key.to_owned(), value.to_owned())));
        Field::clone(field).with_metadata(metadata)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

fn columns(columns: &[(&str, DataType, bool)]) -> SchemaRef {
    let field = |(name, data_type, nullable): &(&str, DataType, bool)| Field::new(*name, data_type.clone(), *nullable);
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

fn primary_keys_schema() -> SchemaRef {
    columns(&[
        ("catalog_name", DataType::Utf8, true),
        ("db_schema_name", DataType::Utf8, true),
        ("table_name", DataType::Utf8, false),
        ("column_name", DataType::Utf8, false),
        ("key_name", DataType::Utf8, true),
        ("key_sequence", DataType::Int32, false),
    ])
}

fn foreign_keys_schema() -> SchemaRef {
    columns(&[
        ("pk_catalog_name", DataType::Utf8, true),
        ("pk_db_schema_name", DataType::Utf8, true),
        ("pk_table_name", DataType::Utf8, false),
        ("pk_column_name", DataType::Utf8, false),
        ("fk_catalog_name", DataType::Utf8, true),
        ("fk_db_schema_name", DataType::Utf8, true),
        ("fk_table_name", DataType::Utf8, false),
        ("fk_column_name", DataType::Utf8, false),
        ("key_sequence", DataType::Int32, false),
        ("fk_key_name", DataType::Utf8, true),
        ("pk_key_name", DataType::Utf8, true),
        ("update_rule", DataType::UInt8, false),
        ("delete_rule", DataType::UInt8, false),
    ])
}

/// Boolean properties that are true for this server.
const TRUE_PROPERTIES: [SqlInfo; 14] = [
    SqlInfo::SqlDdlTable,
    SqlInfo::FlightSqlServerBulkIngestion,
    SqlInfo::FlightSqlServerSql,
    SqlInfo::FlightSqlServerCancel,
    SqlInfo::SqlAllTablesAreSelectable,
    SqlInfo::SqlSupportsColumnAliasing,
    SqlInfo::SqlNullPlusNullIsNull,
    SqlInfo::SqlSupportsTableCorrelationNames,
    SqlInfo::SqlSupportsExpressionsInOrderBy,
    SqlInfo::SqlSupportsOrderByUnrelated,
    SqlInfo::SqlSupportsLikeEscapeClause,
    SqlInfo::SqlSupportsNonNullableColumns,
    SqlInfo::SqlCatalogAtStart,
    SqlInfo::SqlCorrelatedSubqueriesSupported,
];

/// Boolean properties that are false for this server.
const FALSE_PROPERTIES: [SqlInfo; 18] = [
    SqlInfo::FlightSqlServerSubstrait,
    SqlInfo::FlightSqlServerReadOnly,
    SqlInfo::FlightSqlServerIngestTransactionsSupported,
    SqlInfo::SqlDdlCatalog,
    SqlInfo::SqlDdlSchema,
    SqlInfo::SqlSupportsDifferentTableCorrelationNames,
    SqlInfo::SqlSupportsIntegrityEnhancementFacility,
    SqlInfo::SqlSelectForUpdateSupported,
    SqlInfo::SqlStoredProceduresSupported,
    SqlInfo::SqlMaxRowSizeIncludesBlobs,
    SqlInfo::SqlTransactionsSupported,
    SqlInfo::SqlDataDefinitionCausesTransactionCommit,
    SqlInfo::SqlDataDefinitionsInTransactionsIgnored,
    SqlInfo::SqlBatchUpdatesSupported,
    SqlInfo::SqlSavepointsSupported,
    SqlInfo::SqlNamedParametersSupported,
    SqlInfo::SqlLocatorsUpdateCopy,
    SqlInfo::SqlStoredFunctionsUsingCallSyntaxSupported,
];

/// Limits reported as 0, which means unlimited or not expressible as a number.
const UNLIMITED_PROPERTIES: [SqlInfo; 20] = [
    SqlInfo::SqlMaxBinaryLiteralLength,
    SqlInfo::SqlMaxCharLiteralLength,
    SqlInfo::SqlMaxColumnNameLength,
    SqlInfo::SqlMaxColumnsInGroupBy,
    SqlInfo::SqlMaxColumnsInIndex,
    SqlInfo::SqlMaxColumnsInOrderBy,
    SqlInfo::SqlMaxColumnsInSelect,
    SqlInfo::SqlMaxColumnsInTable,
    SqlInfo::SqlMaxConnections,
    SqlInfo::SqlMaxCursorNameLength,
    SqlInfo::SqlMaxIndexLength,
    SqlInfo::SqlDbSchemaNameLength,
    SqlInfo::SqlMaxProcedureNameLength,
    SqlInfo::SqlMaxCatalogNameLength,
    SqlInfo::SqlMaxRowSize,
    SqlInfo::SqlMaxStatementLength,
    SqlInfo::SqlMaxStatements,
    SqlInfo::SqlMaxTableNameLength,
    SqlInfo::SqlMaxTablesInSelect,
    SqlInfo::SqlMaxUsernameLength,
];

/// Properties whose value is an enum variant or a bit mask. In a mask, bit `n` is set if variant `n` of the
/// corresponding enum in `FlightSql.proto` is supported.
const ENUM_PROPERTIES: [(SqlInfo, i32); 22] = [
    (SqlInfo::FlightSqlServerTransaction, SqlSupportedTransaction::None as i32),
    // A handle contains the statement itself, so it never expires.
    (SqlInfo::FlightSqlServerStatementTimeout, 0),
    (SqlInfo::FlightSqlServerTransactionTimeout, 0),
    (SqlInfo::SqlIdentifierCase, SqlSupportedCaseSensitivity::SqlCaseSensitivityLowercase as i32),
    // Quoted identifiers keep their case, which the protocol cannot express.
    (SqlInfo::SqlQuotedIdentifierCase, SqlSupportedCaseSensitivity::SqlCaseSensitivityUnknown as i32),
    (SqlInfo::SqlNullOrdering, SqlNullOrdering::SqlNullsSortedHigh as i32),
    (SqlInfo::SqlSupportedGroupBy, 0b11),
    (SqlInfo::SqlSupportedGrammar, 0b11),
    (SqlInfo::SqlAnsi92SupportedLevel, 0b1),
    (SqlInfo::SqlOuterJoinsSupportLevel, SqlOuterJoinsSupportLevel::SqlFullOuterJoins as i32),
    (SqlInfo::SqlSchemasSupportedActions, 0),
    (SqlInfo::SqlCatalogsSupportedActions, 0),
    (SqlInfo::SqlSupportedPositionedCommands, 0),
    (SqlInfo::SqlSupportedSubqueries, 0b1111),
    (SqlInfo::SqlSupportedUnions, 0b11),
    (SqlInfo::SqlDefaultTransactionIsolation, SqlTransactionIsolationLevel::SqlTransactionNone as i32),
    (SqlInfo::SqlSupportedTransactionsIsolationLevels, 1 << SqlTransactionIsolationLevel::SqlTransactionNone as i32),
    // Result sets are forward-only and read-only.
    (SqlInfo::SqlSupportedResultSetTypes, 0b10),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetForwardOnly, 0b10),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetUnspecified, 0),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetScrollInsensitive, 0),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetScrollSensitive, 0),
];

const STRING_PROPERTIES: [(SqlInfo, &str); 9] = [
    (SqlInfo::FlightSqlServerName, "Overlay"),
    (SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION")),
    (SqlInfo::FlightSqlServerArrowVersion, arrow::ARROW_VERSION),
    (SqlInfo::SqlIdentifierQuoteChar, "\""),
    (SqlInfo::SqlSearchStringEscape, "\\"),
    (SqlInfo::SqlExtraNameCharacters, ""),
    (SqlInfo::SqlSchemaTerm, "schema"),
    (SqlInfo::SqlProcedureTerm, "procedure"),
    (SqlInfo::SqlCatalogTerm, "catalog"),
];

/// Functions that tools suggest for autocompletion.
const FUNCTION_LISTS: [(SqlInfo, &[&str]); 5] = [
    (SqlInfo::SqlKeywords, &[]),
    (SqlInfo::SqlNumericFunctions, &["abs", "ceil", "exp", "floor", "ln", "log10", "power", "round", "sqrt"]),
    (
        SqlInfo::SqlStringFunctions,
        &["concat", "left", "length", "lower", "replace", "right", "substr", "trim", "upper"],
    ),
    (SqlInfo::SqlSystemFunctions, &[]),
    (SqlInfo::SqlDatetimeFunctions, &["date_bin", "date_part", "date_trunc", "now", "to_char"]),
];

/// The values of all `SqlInfo` properties. The JDBC driver maps each to a method and fails if one is missing.
static SQL_INFO: LazyLock<Option<SqlInfoData>> = LazyLock::new(|| {
    let mut builder = SqlInfoDataBuilder::new();
    TRUE_PROPERTIES.iter().for_each(|name| builder.append(*name, true));
    FALSE_PROPERTIES.iter().for_each(|name| builder.append(*name, false));
    UNLIMITED_PROPERTIES.iter().for_each(|name| builder.append(*name, 0_i64));
    ENUM_PROPERTIES.iter().for_each(|(name, value)| builder.append(*name, *value));
    STRING_PROPERTIES.iter().for_each(|(name, value)| builder.append(*name, *value));
    FUNCTION_LISTS.iter().for_each(|(name, value)| builder.append(*name, *value));
    let numbers = [SqlSupportsConvert::SqlConvertBigint as i32, SqlSupportsConvert::SqlConvertFloat as i32];
    let conversions: BTreeMap<i32, Vec<i32>> = numbers.iter().map(|from| (*from, numbers.to_vec())).collect();
    builder.append(SqlInfo::SqlSupportsConvert, conversions);
    builder.build().ok()
});

/// The types of table columns and of the values that statements can compute.
static TYPES: LazyLock<Option<XdbcTypeInfoData>> = LazyLock::new(|| {
    let mut builder = XdbcTypeInfoDataBuilder::new();
    for (name, data_type, size, quote) in [
        ("BIGINT", XdbcDataType::XdbcBigint, 19, None),
        ("BOOLEAN", XdbcDataType::XdbcBit, 1, None),
        ("DATE", XdbcDataType::XdbcDate, 10, Some("'")),
        ("DECIMAL", XdbcDataType::XdbcDecimal, 38, None),
        ("DOUBLE", XdbcDataType::XdbcDouble, 15, None),
        ("INTEGER", XdbcDataType::XdbcInteger, 10, None),
        ("INTERVAL", XdbcDataType::XdbcInterval, 49, Some("'")),
        ("REAL", XdbcDataType::XdbcReal, 6, None),
        ("SMALLINT", XdbcDataType::XdbcSmallint, 5, None),
        ("TIME", XdbcDataType::XdbcTime, 15, Some("'")),
        ("TIMESTAMP", XdbcDataType::XdbcTimestamp, 26, Some("'")),
        ("TIMESTAMP WITH TIME ZONE", XdbcDataType::XdbcTimestamp, 32, Some("'")),
        ("TINYINT", XdbcDataType::XdbcTinyint, 3, None),
        ("VARCHAR", XdbcDataType::XdbcVarchar, i32::MAX, Some("'")),
    ] {
        let is_number = quote.is_none() && data_type != XdbcDataType::XdbcBit;
        builder.append(XdbcTypeInfo {
            type_name: name.to_owned(),
            data_type,
            column_size: Some(size),
            literal_prefix: quote.map(str::to_owned),
            literal_suffix: quote.map(str::to_owned),
            nullable: Nullable::NullabilityNullable,
            case_sensitive: data_type == XdbcDataType::XdbcVarchar,
            searchable: Searchable::Full,
            unsigned_attribute: is_number.then_some(false),
            auto_increment: is_number.then_some(false),
            local_type_name: Some(name.to_owned()),
            sql_data_type: data_type,
            num_prec_radix: is_number.then_some(10),
            ..XdbcTypeInfo::default()
        });
    }
    builder.build().ok()
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use arrow::array::{AsArray, UInt32Array};
    use arrow::datatypes::UInt32Type;
    use arrow_flight::sql::{CommandGetSqlInfo, CommandGetXdbcTypeInfo};

    use super::*;

    #[test]
    fn reports_every_sql_info_property() {
        let command = Command::CommandGetSqlInfo(CommandGetSqlInfo::default());
        let batch = command_result(&command, &[]).expect("the command succeeds").expect("a metadata command");
        let names: &UInt32Array = batch.column(0).as_primitive::<UInt32Type>();
        let reported: BTreeSet<i32> = names.values().iter().map(|name| *name as i32).collect();
        let defined: BTreeSet<i32> = (0..1000).filter(|name| SqlInfo::try_from(*name).is_ok()).collect();
        // Substrait is not supported, so it has no versions to report.
        let omitted: BTreeSet<i32> =
            [SqlInfo::FlightSqlServerSubstraitMinVersion, SqlInfo::FlightSqlServerSubstraitMaxVersion]
                .map(|name| name as i32)
                .into();
        assert_eq!(defined.difference(&reported).copied().collect::<BTreeSet<_>>(), omitted);
        let types = Command::CommandGetXdbcTypeInfo(CommandGetXdbcTypeInfo { data_type: None });
        assert!(command_result(&types, &[]).expect("the command succeeds").expect("a metadata command").num_rows() > 5);
    }

    #[test]
    fn table_columns_have_a_listed_type_name_and_a_description() {
        let types = Command::CommandGetXdbcTypeInfo(CommandGetXdbcTypeInfo { data_type: None });
        let types = command_result(&types, &[]).expect("the command succeeds").expect("a metadata command");
        let listed: Vec<&str> = types.column(0).as_string::<i32>().iter().flatten().collect();
        for field in table_schema(&overlay_core::observations::table()).fields() {
            assert!(listed.contains(&field.metadata()[TYPE_NAME].as_str()), "{field}");
            assert!(!field.metadata()[REMARKS].is_empty(), "{field}");
        }
    }
}
