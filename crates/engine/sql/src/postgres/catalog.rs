//! The relations of `pg_catalog` that have rows, with the columns that tools read.
//!
//! They describe the tables that a statement may read, and so respect the restrictions of its token. An OID is a
//! `bigint`.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_empty_array};
use arrow::datatypes::{DataType, Field};
use async_trait::async_trait;
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::MemTable;
use datafusion::sql::sqlparser::keywords::{RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};
use overlay_columnar::postgres_type::PostgresType;
use overlay_core::api::request::{CATALOG, SCHEMA};
use xxhash_rust::xxh3::xxh3_64;

use super::row_ids;
use crate::NamedSchema;
use crate::information_schema::{INFORMATION_SCHEMA, yes_or_no};

/// The name of the schema.
pub const NAME: &str = "pg_catalog";
/// The relations of this schema.
pub const RELATIONS: [&str; 12] = [
    "pg_attribute",
    "pg_class",
    "pg_database",
    "pg_description",
    "pg_namespace",
    "pg_stat_all_tables",
    "pg_stat_user_tables",
    "pg_tables",
    "pg_type",
    "pg_views",
    KEYWORDS,
    RECEIVE_FUNCTIONS,
];
/// The result of the table function of this name.
pub const KEYWORDS: &str = "pg_get_keywords";
/// The rows of `pg_proc` that `pg_type.typreceive` refers to. Their OIDs are their names, as in that column.
pub const RECEIVE_FUNCTIONS: &str = "pg_receive_functions";
/// The relations that stand in for those of `information_schema`. `columns` has PostgreSQL's names of types.
pub const INFORMATION_RELATIONS: [&str; 4] = ["character_sets", "columns", "schemata", "views"];

/// PostgreSQL's OIDs of its two schemas and of the first user.
const PG_CATALOG_OID: i64 = 11;
const PUBLIC_OID: i64 = 2200;
const OWNER_OID: i64 = 10;
/// The OID and the name of each schema.
pub(super) const SCHEMAS: [(i64, &str); 3] =
    [(PG_CATALOG_OID, NAME), (PUBLIC_OID, SCHEMA), (13_000, INFORMATION_SCHEMA)];
/// The lowest OID of an object that a user has created.
const FIRST_USER_OID: u64 = 16_384;
const NULL: Option<&str> = None;

/// Returns the OID of a table. It is a hash of the name, so that it stays the same while a tool browses, on any node.
/// It fits a signed 32-bit integer. Two of 1,000 tables have the same OID with a probability of 1 in 4,000.
pub fn table_oid(name: &str) -> i64 {
    (FIRST_USER_OID + xxh3_64(name.as_bytes()) % (i32::MAX as u64 - FIRST_USER_OID)) as i64
}

/// The schema. It builds a relation only when a statement reads it.
#[derive(Debug)]
pub struct Catalog {
    /// The tables and views.
    pub tables: Vec<NamedSchema>,
}

#[async_trait]
impl SchemaProvider for Catalog {
    fn table_names(&self) -> Vec<String> {
        RELATIONS.into_iter().chain(INFORMATION_RELATIONS).map(str::to_owned).collect()
    }

    fn table_exist(&self, name: &str) -> bool {
        RELATIONS.contains(&name) || INFORMATION_RELATIONS.contains(&name)
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let Some(columns) = self.relation(name) else { return Ok(None) };
        let rows = RecordBatch::try_from_iter(columns.into_iter().collect::<Result<Vec<_>>>()?)?;
        Ok(Some(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?)))
    }
}

/// A column of a table or a view.
struct Attribute<'a> {
    table: &'a str,
    /// Starts at 1, and is negative for a system column.
    number: i32,
    field: &'a Field,
    description: &'a str,
    default: Option<&'a str>,
}

impl Attribute<'_> {
    fn postgres_type(&self) -> PostgresType {
        PostgresType::of(self.field.data_type())
    }

    fn precision_and_scale(&self) -> Option<(i32, i32)> {
        match *self.field.data_type() {
            DataType::Decimal128(precision, scale) => Some((precision.into(), scale.into())),
            _ => None,
        }
    }
}

impl Catalog {
    fn attributes(&self) -> impl Iterator<Item = Attribute<'_>> {
        self.tables.iter().flat_map(|(table, schema)| {
            let columns = schema.arrow().fields().iter().zip(&schema.columns).zip(1..);
            columns.map(|((field, column), number)| Attribute {
                table,
                number,
                field,
                description: &column.description,
                default: column.default.as_deref(),
            })
        })
    }

    fn relation(&self, name: &str) -> Option<Vec<NamedColumn>> {
        let tables = || self.tables.iter();
        let types = PostgresType::ALL.into_iter().flat_map(|item| [(item, false), (item, true)]);
        Some(match name {
            "pg_database" => {
                Relation::of([()])
                    .constant("oid", 1_i64)
                    .constant("datname", CATALOG)
                    .constant("datdba", OWNER_OID)
                    .constant("encoding", 6)
                    .constant("datcollate datctype", "C")
                    .constant("datlocprovider", "c")
                    .constant("datistemplate", false)
                    .constant("datallowconn", true)
                    .constant("datconnlimit", -1)
                    .constant("dattablespace", 0_i64)
                    .constant("datacl daticulocale daticurules datlocale", NULL)
                    .columns
            }
            "pg_namespace" => {
                Relation::of(SCHEMAS)
                    .column("oid", |(oid, _)| *oid)
                    .column("nspname", |(_, name)| *name)
                    .constant("nspowner", OWNER_OID)
                    .constant("nspacl", NULL)
                    .columns
            }
            "pg_class" => {
                Relation::of(tables())
                    .column("oid", |(name, _)| table_oid(name))
                    .column("relname", |(name, _)| &**name)
                    .column("relkind", |(_, table)| if table.is_view() { "v" } else { "r" })
                    .column("relnatts", |(_, table)| table.columns.len() as i64)
                    .constant("relnamespace", PUBLIC_OID)
                    .constant("relowner", OWNER_OID)
                    .constant("relam relchecks reloftype relpages reltablespace reltoastrelid reltype", 0_i64)
                    .constant("reltuples", -1_f32)
                    .constant("relforcerowsecurity relhasindex relhasrules relhassubclass relhastriggers", false)
                    .constant("relispartition relisshared relrowsecurity", false)
                    .constant("relispopulated", true)
                    .constant("relpersistence", "p")
                    .constant("relreplident", "d")
                    .constant("relacl reloptions relpartbound", NULL)
                    .columns
            }
            "pg_attribute" => {
                // The modifier of `numeric` packs both numbers, and adds the size of a header.
                let modifier = |(precision, scale): (i32, i32)| (precision << 16) + scale + 4;
                let field = Field::new(row_ids::COLUMN, DataType::Int64, false);
                let row_ids = tables()
                    .filter(|(_, table)| !table.is_view() && table.arrow().index_of(row_ids::COLUMN).is_err())
                    .map(|(table, _)| Attribute { table, number: -1, field: &field, description: "", default: None });
                Relation::of(self.attributes().chain(row_ids))
                    .column("attrelid", |it| table_oid(it.table))
                    .column("attname", |it| it.field.name().as_str())
                    .column("attnum", |it| it.number)
                    .column("atttypid", |it| i64::from(it.postgres_type().oid))
                    .column("atttypmod", |it| it.precision_and_scale().map_or(-1, modifier))
                    .column("attlen", |it| it.postgres_type().bytes)
                    .column("attnotnull", |it| !it.field.is_nullable())
                    .constant("attcollation attndims", 0_i64)
                    .constant("attstattarget", -1)
                    .constant("atthasdef atthasmissing attisdropped", false)
                    .constant("attislocal", true)
                    .constant("attinhcount", 0)
                    .constant("attcompression attgenerated attidentity", "")
                    .constant("attstorage", "p")
                    .constant("attacl attfdwoptions attoptions", NULL)
                    .columns
            }
            "pg_description" => {
                Relation::of(self.attributes().filter(|it| !it.description.is_empty()))
                    .column("objoid", |it| table_oid(it.table))
                    .constant("classoid", table_oid("pg_class"))
                    .column("objsubid", |it| it.number)
                    .column("description", |it| it.description)
                    .columns
            }
            "pg_type" => {
                Relation::of(types)
                    .column("oid", |&(item, is_array)| i64::from(if is_array { item.array_oid } else { item.oid }))
                    .column("typname", |&(item, is_array)| ["_".repeat(is_array.into()), item.name.into()].concat())
                    .column("typlen", |&(item, is_array)| if is_array { -1 } else { item.bytes })
                    .column("typelem", |&(item, is_array)| if is_array { i64::from(item.oid) } else { 0 })
                    .column("typarray", |&(item, is_array)| if is_array { 0 } else { i64::from(item.array_oid) })
                    .column("typreceive", |&(item, is_array)| function_prefix(item, is_array) + "recv")
                    .column("typsend", |&(item, is_array)| function_prefix(item, is_array) + "send")
                    .column("typinput", |&(item, is_array)| function_prefix(item, is_array) + "in")
                    .column("typoutput", |&(item, is_array)| function_prefix(item, is_array) + "out")
                    .column("typcategory", |&(item, is_array)| category(item, is_array))
                    .constant("typnamespace", PG_CATALOG_OID)
                    .constant("typowner", OWNER_OID)
                    .constant("typisdefined", true)
                    .constant("typndims", 0)
                    .constant("typtype", "b")
                    .constant("typdelim", ",")
                    .constant("typbasetype typcollation typrelid", 0_i64)
                    .constant("typtypmod", -1)
                    .constant("typnotnull", false)
                    .constant("typacl typdefault", NULL)
                    .columns
            }
            RECEIVE_FUNCTIONS => {
                let names: BTreeSet<_> =
                    types.map(|(item, is_array)| function_prefix(item, is_array) + "recv").collect();
                Relation::of(names).column("oid", String::clone).column("proname", String::clone).columns
            }
            KEYWORDS => {
                let reserved = RESERVED_FOR_COLUMN_ALIAS.iter().chain(RESERVED_FOR_TABLE_ALIAS);
                let words: BTreeSet<_> = reserved.map(|keyword| format!("{keyword:?}").to_lowercase()).collect();
                Relation::of(words)
                    .column("word", String::clone)
                    .constant("catcode", "R")
                    .constant("catdesc", "reserved")
                    .columns
            }
            // The catalog has only schemas, so the statistics are unknown.
            "pg_stat_all_tables" | "pg_stat_user_tables" => {
                Relation::of(tables().filter(|(_, table)| !table.is_view()))
                    .column("relid", |(name, _)| table_oid(name))
                    .constant("schemaname", SCHEMA)
                    .column("relname", |(name, _)| &**name)
                    .constant("seq_scan seq_tup_read idx_scan idx_tup_fetch", None::<i64>)
                    .constant("n_tup_ins n_tup_upd n_tup_del n_live_tup n_dead_tup", None::<i64>)
                    .constant("last_vacuum last_autovacuum last_analyze last_autoanalyze", NULL)
                    .columns
            }
            "pg_tables" => {
                Relation::of(tables().filter(|(_, table)| !table.is_view()))
                    .constant("schemaname", SCHEMA)
                    .column("tablename", |(name, _)| &**name)
                    .constant("tableowner", CATALOG)
                    .constant("tablespace", NULL)
                    .constant("hasindexes hasrules hastriggers rowsecurity", false)
                    .columns
            }
            "pg_views" => {
                Relation::of(tables().filter(|(_, table)| table.is_view()))
                    .constant("schemaname", SCHEMA)
                    .column("viewname", |(name, _)| &**name)
                    .constant("viewowner", CATALOG)
                    .column("definition", |(_, view)| view.view_sql().unwrap_or_default())
                    .columns
            }
            "schemata" => Relation::of([()]).constant("catalog_name", CATALOG).constant("schema_name", SCHEMA).columns,
            "character_sets" => Relation::of([()]).constant("character_set_name form_of_use", "UTF8").columns,
            "views" => {
                Relation::of(tables().filter(|(_, table)| table.is_view()))
                    .constant("table_catalog", CATALOG)
                    .constant("table_schema", SCHEMA)
                    .column("table_name", |(name, _)| &**name)
                    .column("view_definition", |(_, view)| view.view_sql().unwrap_or_default())
                    .constant("check_option", "NONE")
                    .constant("is_updatable is_insertable_into", "NO")
                    .columns
            }
            "columns" => {
                Relation::of(self.attributes())
                    .constant("table_catalog", CATALOG)
                    .constant("table_schema", SCHEMA)
                    .column("table_name", |it| it.table)
                    .column("column_name", |it| it.field.name().as_str())
                    .column("ordinal_position", |it| it.number)
                    .column("is_nullable", |it| yes_or_no(it.field.is_nullable()))
                    .column("data_type", |it| it.postgres_type().sql_name)
                    .column("udt_name", |it| it.postgres_type().name)
                    .column("numeric_precision", |it| it.precision_and_scale().map(|(precision, _)| precision))
                    .column("numeric_scale", |it| it.precision_and_scale().map(|(_, scale)| scale))
                    .constant("character_maximum_length character_octet_length", None::<i32>)
                    .constant("datetime_precision numeric_precision_radix", None::<i32>)
                    .constant("udt_catalog", CATALOG)
                    .constant("udt_schema", NAME)
                    .constant("is_identity", "NO")
                    .constant("is_generated", "NEVER")
                    .column("column_default", |it| it.default)
                    .constant("generation_expression identity_generation", NULL)
                    .constant("character_set_catalog character_set_schema character_set_name", NULL)
                    .constant("collation_catalog collation_schema collation_name", NULL)
                    .constant("domain_catalog domain_schema domain_name", NULL)
                    .columns
            }
            _ => return None,
        })
    }
}

/// Returns the start of the names of a type's input and output functions. ADBC recognizes types by them.
fn function_prefix(item: PostgresType, is_array: bool) -> String {
    match item.name {
        _ if is_array => "array_".to_owned(),
        "bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "text" => item.name.to_owned(),
        name => format!("{name}_"),
    }
}

/// Returns the code of a type's category ("typcategory Codes" in the PostgreSQL manual).
fn category(item: PostgresType, is_array: bool) -> &'static str {
    match item.name {
        _ if is_array => "A",
        "bool" => "B",
        "date" | "time" | "timestamp" | "timestamptz" => "D",
        "interval" => "T",
        "text" => "S",
        _ => "N",
    }
}

type NamedColumn = Result<(&'static str, ArrayRef)>;

/// Builds the columns of a relation from its rows.
struct Relation<R> {
    rows: Vec<R>,
    columns: Vec<NamedColumn>,
}

impl<R> Relation<R> {
    fn of(rows: impl IntoIterator<Item = R>) -> Relation<R> {
        Relation { rows: rows.into_iter().collect(), columns: Vec::new() }
    }

    fn column<T: Into<ScalarValue> + Default>(mut self, name: &'static str, value: impl Fn(&R) -> T) -> Relation<R> {
        let values = self.rows.iter().map(|row| value(row).into()).collect();
        self.columns.push(to_column(name, values, &T::default().into().data_type()));
        self
    }

    /// Adds a column for each of `names`, which are separated by spaces.
    fn constant(mut self, names: &'static str, value: impl Into<ScalarValue>) -> Relation<R> {
        let value = value.into();
        self.columns.extend(names.split(' ').map(|name| Ok((name, value.to_array_of_size(self.rows.len())?))));
        self
    }
}

fn to_column(name: &'static str, values: Vec<ScalarValue>, data_type: &DataType) -> NamedColumn {
    Ok((name, if values.is_empty() { new_empty_array(data_type) } else { ScalarValue::iter_to_array(values)? }))
}
