//! Lists the parameters of a network or of a plain table.

use std::collections::BTreeSet;

use overlay_air_rules::DAY_S;
use overlay_air_rules::daily::Rules;
use overlay_air_rules::kind::Kind;
use overlay_air_rules::source::is_validated;
use overlay_air_rules::units::convert_unit;
use overlay_core::aqi::Standard;
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::CALIBRATIONS;
use serde::{Deserialize, Serialize};

use crate::model::layout::{Duration, Source, common_unit};
use crate::model::sql_layout::{SqlLayout, ValueSql};
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::{Member, SupportingTable, Tables, constant, view};

/// The maximum number of [`Labels`] that are read of one value.
const LABELS_MAX: usize = 2000;

/// A quantity in one unit. Finding it can take a scan of the table, so a client passes it back with each request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Parameter {
    pub name: String,
    /// Empty if it is unknown.
    pub unit: String,
    /// Whether all its readings last a day or longer.
    pub is_daily: bool,
    /// Whether the checked hours are the means of the stored readings, apart from flags.
    pub is_final: bool,
    /// Whether the value of a period is the sum of its parts.
    pub is_additive: bool,
    /// The statistic from which the index of a day is computed, such as `max 8-hour mean`, if days have one.
    pub rated_by: Option<String>,
    /// Whether another parameter has the same name.
    pub has_other_units: bool,
    /// In order of precedence.
    pub parts: Vec<StoredPart>,
}

/// The readings of a parameter that one table stores in one unit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredPart {
    pub table: String,
    pub unit: String,
    /// Their positions among the values of the table's layout.
    pub values: BTreeSet<usize>,
    pub variants: BTreeSet<String>,
}

/// The columns of a plain table or view. An empty name means that there is no such column.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Columns {
    pub time: String,
    /// Whether the times are dates.
    pub is_daily: bool,
    pub latitude: String,
    pub longitude: String,
    pub name: String,
    pub parameter: String,
    pub unit: String,
    pub value: String,
    pub aqi: String,
    pub valid: String,
}

/// The properties that some readings of a value share. NULL is an empty string.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Labels {
    name: String,
    unit: String,
    variant: String,
    source: String,
    duration_s: i64,
    /// The position of the value in the layout.
    value: usize,
}

/// Returns the parameters in some `columns` of a table, or else those of its network.
pub async fn list(cluster: &dyn Cluster, table: &str, columns: Option<&Columns>) -> Result<Vec<Parameter>> {
    let mut parameters = match columns {
        Some(columns) => of_columns(cluster, table, columns).await?,
        None => of_network(cluster, table).await?,
    };
    let names = Vec::from_iter(parameters.iter().map(|parameter| parameter.name.clone()));
    for parameter in &mut parameters {
        parameter.has_other_units = names.iter().filter(|name| **name == parameter.name).count() > 1;
    }
    Ok(parameters)
}

impl Columns {
    /// Returns the SQL for the parameter and the unit of a row.
    pub fn labels(&self) -> [String; 2] {
        [text_or(&self.parameter, &self.value), text_or(&self.unit, "")]
    }
}

/// Returns the SQL for a column as text, or for a constant if there is no such column.
pub fn text_or(column: &str, constant: &str) -> String {
    if column.is_empty() { literal(constant) } else { format!("{}::text", identifier(column)) }
}

/// Returns the suffix of the view that stands in for the stored readings of a table, if these cannot be used.
pub fn substitute(tables: &Tables<'_>, member: &Member<'_>) -> Option<&'static str> {
    if tables.has_hidden_members {
        return Some("hourly");
    }
    // The start of a date depends on the time zone of its site, which the view has.
    member.layout.schema.is_time_a_date().then_some("daily")
}

async fn of_columns(cluster: &dyn Cluster, table: &str, columns: &Columns) -> Result<Vec<Parameter>> {
    let mut found = vec![Labels { name: columns.value.clone(), ..Labels::default() }];
    if !columns.parameter.is_empty() || !columns.unit.is_empty() {
        let [name, unit] = columns.labels();
        let rows = format!("{} WHERE {name} IS NOT NULL", identifier(table));
        found = read_distinct(cluster, &format!("{name} AS name, coalesce({unit}, '') AS unit"), &rows).await?;
    }
    let describe = |Labels { name, unit, .. }| Parameter {
        name,
        unit,
        is_daily: columns.is_daily,
        rated_by: Some("mean".to_owned()),
        parts: vec![StoredPart::default()],
        ..Parameter::default()
    };
    Ok(found.into_iter().map(describe).collect())
}

async fn of_network(cluster: &dyn Cluster, table: &str) -> Result<Vec<Parameter>> {
    let tables = Tables::find(cluster, table)?;
    let calibrations = SupportingTable::find(cluster, table, CALIBRATIONS)?;
    let is_calibrated = calibrations.exists() && cluster.count(&identifier(&calibrations.name)).await? > 0;
    let mut parameters: Vec<Parameter> = Vec::new();
    for member in &tables.members {
        let substitute = substitute(&tables, member);
        for labels in read_member(cluster, member, substitute).await? {
            let Labels { name, unit: stored_unit, .. } = labels;
            let unit = match common_unit(tables.members.iter().map(|member| &member.layout), &name) {
                Some(common) if convert_unit(0.0, &stored_unit, common.name).is_some() => common.name,
                _ => &stored_unit,
            };
            let rules = Rules::new(&name, unit).under(tables.jurisdiction());
            let has_index = rules.aqi(0.0, 0, Some(Standard::Revision2024)).is_some();
            let new = Parameter {
                name: name.clone(),
                unit: unit.to_owned(),
                is_daily: true,
                is_final: !is_calibrated && substitute.is_none() && tables.only_member().is_some(),
                is_additive: rules.kind.is_additive(),
                rated_by: has_index.then(|| rules.rated_statistic().name().to_owned()),
                ..Parameter::default()
            };
            let parameter = find_or_push(&mut parameters, new, |other| other.name == name && other.unit == unit);
            parameter.is_daily &= substitute == Some("daily") || labels.duration_s >= DAY_S;
            parameter.is_final &= rules.kind == Kind::Concentration;
            parameter.is_final &= member.layout.is_reference || is_validated(&labels.source, None);

            let new = StoredPart { table: member.name.clone(), unit: stored_unit.clone(), ..StoredPart::default() };
            let part =
                find_or_push(&mut parameter.parts, new, |part| part.table == member.name && part.unit == stored_unit);
            part.values.insert(labels.value);
            part.variants.insert(labels.variant);
        }
        // The view of the first table has the readings of all.
        if tables.has_hidden_members {
            break;
        }
    }
    Ok(parameters)
}

fn find_or_push<T>(items: &mut Vec<T>, new: T, is_same: impl Fn(&T) -> bool) -> &mut T {
    let position = items.iter().position(is_same).unwrap_or(items.len());
    if position == items.len() {
        items.push(new);
    }
    &mut items[position]
}

async fn read_member(cluster: &dyn Cluster, member: &Member<'_>, substitute: Option<&str>) -> Result<Vec<Labels>> {
    if let Some(suffix) = substitute {
        return read_distinct(cluster, "parameter AS name, unit", &view(&member.name, suffix)).await;
    }
    let sql = member.sql(&[])?;
    let mut labels = Vec::new();
    for value in 0..sql.values.len() {
        labels.extend(read_labels(cluster, &sql, value).await?);
    }
    Ok(labels)
}

/// Returns the labels of the value at a position. It reads the table only if they are in columns.
async fn read_labels(cluster: &dyn Cluster, sql: &SqlLayout<'_>, value: usize) -> Result<Vec<Labels>> {
    let SqlLayout { layout, table, .. } = sql;
    let definition = &layout.values[value].definition;
    if let Some(name) = constant(&definition.parameter)
        && let Some(unit) = definition.unit.as_ref().map_or(Some(String::new()), constant)
        && let Duration::Fixed(duration_s) = layout.duration
    {
        return Ok(vec![Labels { name, unit, duration_s, value, ..Labels::default() }]);
    }
    let ValueSql { parameter, unit, variant, .. } = &sql.values[value];
    let duration = match layout.duration {
        Duration::Column(name) => identifier(name),
        Duration::Fixed(seconds) => seconds.to_string(),
    };
    let source = if matches!(layout.source, Source::Column(_)) { &sql.source } else { "''" };
    let mut rows = table.clone();
    if !layout.is_normalized {
        // The nodes group by stored columns, but not by their usual names.
        let terms = definition.unit.iter().chain([&definition.parameter]);
        let columns = BTreeSet::from_iter(terms.filter_map(|term| term.column()).map(identifier));
        rows = format!("(SELECT DISTINCT {} FROM {table}) AS stored", Vec::from_iter(columns).join(", "));
    }
    let columns = format!(
        "{parameter} AS name, {unit} AS unit, {variant} AS variant, {source} AS source, {duration} AS duration_s,
        {value} AS value"
    );
    read_distinct(cluster, &columns, &format!("{rows} WHERE {parameter} IS NOT NULL")).await
}

async fn read_distinct(cluster: &dyn Cluster, columns: &str, rows: &str) -> Result<Vec<Labels>> {
    cluster.rows(format!("SELECT DISTINCT {columns} FROM {rows} ORDER BY 1, 2 LIMIT {LABELS_MAX}")).await
}
