//! What there is to ask for, as the commands of Flight SQL want it told: tables and their columns, types, and what the
//! server can do. Tools for SQL read all of it before they show anything.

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
use overlay_columnar::plain_strings::with_plain_texts;
use overlay_columnar::sql_type::sql_type;
use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_ingest::schema::meaning;

/// What all tables are.
const TABLE: &str = "TABLE";

/// Keys of field metadata that Flight SQL defines.
const TYPE_NAME: &str = "ARROW:FLIGHT:SQL:TYPE_NAME";
const REMARKS: &str = "ARROW:FLIGHT:SQL:REMARKS";

/// The rows that a command asks for; `None` if it asks for something else.
pub fn rows(command: &Command, tables: &[(String, SchemaRef)]) -> Result<Option<RecordBatch>> {
    Ok(Some(match command.clone() {
        Command::CommandGetCatalogs(asked) => {
            let mut found = asked.into_builder();
            found.append(CATALOG);
            found.build()?
        }
        Command::CommandGetDbSchemas(asked) => {
            let mut found = asked.into_builder();
            found.append(CATALOG, SCHEMA);
            found.build()?
        }
        Command::CommandGetTables(asked) => {
            let mut found = asked.into_builder();
            for (name, schema) in tables {
                found.append(CATALOG, SCHEMA, name, TABLE, &table_schema(schema))?;
            }
            found.build()?
        }
        Command::CommandGetTableTypes(asked) => {
            let mut found = asked.into_builder();
            found.append(TABLE);
            found.build()?
        }
        Command::CommandGetSqlInfo(asked) => match &*SQL_INFO {
            Some(known) => asked.into_builder(known).build()?,
            None => return Err(FlightError::protocol("what the server can do could not be written")),
        },
        Command::CommandGetXdbcTypeInfo(asked) => match &*TYPES {
            Some(known) => asked.into_builder(known).build()?,
            None => return Err(FlightError::protocol("the types could not be written")),
        },
        // Rows of measurements have no keys.
        Command::CommandGetPrimaryKeys(_) => RecordBatch::new_empty(primary_keys()),
        Command::CommandGetExportedKeys(_)
        | Command::CommandGetImportedKeys(_)
        | Command::CommandGetCrossReference(_) => RecordBatch::new_empty(foreign_keys()),
        _ => return Ok(None),
    }))
}

/// Adds to each field the SQL name of its type, if it has one.
pub fn with_type_names(schema: &Schema) -> Schema {
    annotated(schema, TYPE_NAME, |field| sql_type(field.data_type()))
}

/// Returns the columns of a table with the type names and descriptions that `DESCRIBE` shows.
fn table_schema(table: &Schema) -> Schema {
    annotated(&with_type_names(&with_plain_texts(table)), REMARKS, |field| Some(meaning(field.name())))
}

fn annotated(schema: &Schema, key: &str, value: impl Fn(&Field) -> Option<&'static str>) -> Schema {
    let fields = schema.fields().iter().map(|field| {
        let mut metadata = field.metadata().clone();
        metadata.extend(value(field).map(|value| (key.to_owned(), value.to_owned())));
        Field::clone(field).with_metadata(metadata)
    });
    Schema::new(fields.collect::<Vec<_>>())
}

fn columns(columns: &[(&str, DataType, bool)]) -> SchemaRef {
    let field = |(name, data_type, nullable): &(&str, DataType, bool)| Field::new(*name, data_type.clone(), *nullable);
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

fn primary_keys() -> SchemaRef {
    columns(&[
        ("catalog_name", DataType::Utf8, true),
        ("db_schema_name", DataType::Utf8, true),
        ("table_name", DataType::Utf8, false),
        ("column_name", DataType::Utf8, false),
        ("key_name", DataType::Utf8, true),
        ("key_sequence", DataType::Int32, false),
    ])
}

fn foreign_keys() -> SchemaRef {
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

/// What is so here.
const TRUE: [SqlInfo; 13] = [
    SqlInfo::FlightSqlServerReadOnly,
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

/// What is not.
const FALSE: [SqlInfo; 19] = [
    SqlInfo::FlightSqlServerSubstrait,
    SqlInfo::FlightSqlServerBulkIngestion,
    SqlInfo::FlightSqlServerIngestTransactionsSupported,
    SqlInfo::SqlDdlCatalog,
    SqlInfo::SqlDdlSchema,
    SqlInfo::SqlDdlTable,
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

/// Where 0 says that there is no limit, or none that is a number.
const WITHOUT_LIMIT: [SqlInfo; 20] = [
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

/// Numbers that stand for a choice, or whose bits do.
const CHOICES: [(SqlInfo, i32); 22] = [
    (SqlInfo::FlightSqlServerTransaction, SqlSupportedTransaction::None as i32),
    // A handle is the statement itself, and never too old.
    (SqlInfo::FlightSqlServerStatementTimeout, 0),
    (SqlInfo::FlightSqlServerTransactionTimeout, 0),
    (SqlInfo::SqlIdentifierCase, SqlSupportedCaseSensitivity::SqlCaseSensitivityLowercase as i32),
    // As they are written, for which the protocol has no word.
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
    // Read forwards, and read only.
    (SqlInfo::SqlSupportedResultSetTypes, 0b10),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetForwardOnly, 0b10),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetUnspecified, 0),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetScrollInsensitive, 0),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetScrollSensitive, 0),
];

const TEXTS: [(SqlInfo, &str); 9] = [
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

/// Functions that tools offer while somebody writes.
const FUNCTIONS: [(SqlInfo, &[&str]); 5] = [
    (SqlInfo::SqlKeywords, &[]),
    (SqlInfo::SqlNumericFunctions, &["abs", "ceil", "exp", "floor", "ln", "log10", "power", "round", "sqrt"]),
    (
        SqlInfo::SqlStringFunctions,
        &["concat", "left", "length", "lower", "replace", "right", "substr", "trim", "upper"],
    ),
    (SqlInfo::SqlSystemFunctions, &[]),
    (SqlInfo::SqlDatetimeFunctions, &["date_bin", "date_part", "date_trunc", "now", "to_char"]),
];

/// JDBC's driver turns each of these into the answer of a method, and fails on one that is missing: so all are here.
static SQL_INFO: LazyLock<Option<SqlInfoData>> = LazyLock::new(|| {
    let mut known = SqlInfoDataBuilder::new();
    TRUE.iter().for_each(|name| known.append(*name, true));
    FALSE.iter().for_each(|name| known.append(*name, false));
    WITHOUT_LIMIT.iter().for_each(|name| known.append(*name, 0_i64));
    CHOICES.iter().for_each(|(name, value)| known.append(*name, *value));
    TEXTS.iter().for_each(|(name, value)| known.append(*name, *value));
    FUNCTIONS.iter().for_each(|(name, value)| known.append(*name, *value));
    let numbers = [SqlSupportsConvert::SqlConvertBigint as i32, SqlSupportsConvert::SqlConvertFloat as i32];
    let conversions: BTreeMap<i32, Vec<i32>> = numbers.iter().map(|from| (*from, numbers.to_vec())).collect();
    known.append(SqlInfo::SqlSupportsConvert, conversions);
    known.build().ok()
});

/// The types that columns of the tables have, and those that statements make.
static TYPES: LazyLock<Option<XdbcTypeInfoData>> = LazyLock::new(|| {
    let mut known = XdbcTypeInfoDataBuilder::new();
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
        known.append(XdbcTypeInfo {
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
    known.build().ok()
});

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use arrow::array::{AsArray, UInt32Array};
    use arrow::datatypes::UInt32Type;
    use arrow_flight::sql::{CommandGetSqlInfo, CommandGetXdbcTypeInfo};

    use super::*;

    #[test]
    fn everything_that_the_protocol_can_ask_of_a_server_has_an_answer() {
        let asked = Command::CommandGetSqlInfo(CommandGetSqlInfo::default());
        let told = rows(&asked, &[]).expect("rows").expect("known");
        let names: &UInt32Array = told.column(0).as_primitive::<UInt32Type>();
        let told: BTreeSet<i32> = names.values().iter().map(|name| *name as i32).collect();
        let all: BTreeSet<i32> = (0..1000).filter(|name| SqlInfo::try_from(*name).is_ok()).collect();
        // There is no Substrait here whose versions could be told.
        let without: BTreeSet<i32> =
            [SqlInfo::FlightSqlServerSubstraitMinVersion, SqlInfo::FlightSqlServerSubstraitMaxVersion]
                .map(|name| name as i32)
                .into();
        assert_eq!(all.difference(&told).copied().collect::<BTreeSet<_>>(), without);
        let types = Command::CommandGetXdbcTypeInfo(CommandGetXdbcTypeInfo { data_type: None });
        assert!(rows(&types, &[]).expect("rows").expect("known").num_rows() > 5);
    }

    #[test]
    fn table_columns_have_a_listed_type_name_and_a_description() {
        let types = Command::CommandGetXdbcTypeInfo(CommandGetXdbcTypeInfo { data_type: None });
        let types = rows(&types, &[]).expect("rows").expect("known");
        let listed: Vec<&str> = types.column(0).as_string::<i32>().iter().flatten().collect();
        for field in table_schema(&overlay_ingest::observations()).fields() {
            assert!(listed.contains(&field.metadata()[TYPE_NAME].as_str()), "{field}");
            assert!(!field.metadata()[REMARKS].is_empty(), "{field}");
        }
    }
}
