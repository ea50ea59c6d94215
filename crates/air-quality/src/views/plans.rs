//! Plans the scans of the views that reduce readings.
//!
//! A view is the union of parts. [`Plans::by_series`] has a part for each value of a table, which computes each series alone.
//! Checks compare series, so [`Plans::by_site`] has a part for each parameter, which gets a site's rows from all tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, ident, lit};
use overlay_air_rules::checks::HUMIDITY;
use overlay_air_rules::kind::{DEPENDENT_PARAMETERS, Kind, WIND_SPEEDS};
use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::Term;
use overlay_engine::series::reduction::{Normalizer, Reducer};
use overlay_planner::tables::series_view::{InnerKey, Lookup, SeriesScan, SeriesView};

use super::site_readings::{Input, Label, Parameters, SiteReader, TableReader};
use crate::model::calibrations::Calibrations;
use crate::model::expr_layout::{ExprLayout, ValueExprs, starts_between};
use crate::model::layout::{Layout, Source, Value, common_unit};
use crate::model::lookups::{FlagRules, text};
use crate::model::network::{Member, PinnedNetwork};
use crate::model::site_columns::SiteColumns;

/// Creates the reducer of a part that is computed by site.
pub type SiteReducer<'a> = &'a dyn Fn(SiteReader) -> Arc<dyn Reducer>;

/// Plans the parts of one view of a network.
pub struct Plans<'a> {
    tables: Vec<Table<'a>>,
    /// The flags and the sites.
    lookups: Vec<Lookup>,
    calibrations: Option<(Lookup, Arc<Calibrations>)>,
}

struct Table<'a> {
    member: &'a Member<'a>,
    exprs: ExprLayout,
    /// The conditions of every scan.
    conditions: Vec<Expr>,
    margin_s: i64,
}

impl<'a> Plans<'a> {
    /// Prepares a view with the given [`SeriesScan::margin_s`].
    pub fn new(network: &'a PinnedNetwork<'a>, margin_s: i64) -> Result<Plans<'a>, SqlError> {
        let (flags, is_flagged) = network.flags.map(FlagRules::lookup).unzip();
        let (site_lookups, sites) = SiteColumns::lookups(&network.sites);
        let sites = if site_lookups.is_empty() { None } else { Some(&sites) };
        let mut tables = Vec::new();
        for member in &network.members {
            let layout = &member.layout;
            tables.push(Table {
                member,
                exprs: ExprLayout::new(layout, sites, is_flagged.as_ref())?,
                conditions: Vec::from_iter(is_stated(layout, &layout.site)),
                margin_s: margin_s + layout.time_margin_s(),
            });
        }
        let lookups = flags.into_iter().chain(site_lookups).collect();
        Ok(Plans { tables, lookups, calibrations: network.calibrations.map(Calibrations::lookup) })
    }

    /// Reads only the readings from `first` to `last`, in Unix seconds. Returns `None` if a table cannot hold those times.
    pub fn between(mut self, first: i64, last: i64) -> Option<Plans<'a>> {
        for table in &mut self.tables {
            table.conditions.push(starts_between(&table.member.layout, first, last)?);
        }
        Some(self)
    }

    /// Returns the parts of a view without checks and calibrations. `reducer` takes the arguments that `averaging` lists,
    /// and omits the [`DEPENDENT_PARAMETERS`]. `dependent` computes those, and may look back by `look_back_s`.
    pub fn by_series(
        mut self,
        reducer: Arc<dyn Reducer>,
        dependent: SiteReducer<'_>,
        look_back_s: i64,
    ) -> Vec<SeriesView> {
        self.calibrations = None;
        let mut parts = Vec::new();
        for table in &self.tables {
            for (value, exprs) in table.member.layout.values.iter().zip(&table.exprs.values) {
                if value.parameter().is_none_or(|name| !DEPENDENT_PARAMETERS.contains(&name)) {
                    let scans = vec![table.series_scan(value, exprs)];
                    parts.push(SeriesView { scans, reducer: Arc::clone(&reducer), lookups: self.lookups.clone() });
                }
            }
        }
        for name in DEPENDENT_PARAMETERS {
            parts.extend(self.site_part(Parameters::Only(name.to_owned()), dependent, look_back_s));
        }
        parts
    }

    /// Returns the parts of a checked view. See [`SeriesScan::look_back_s`].
    pub fn by_site(self, reducer: SiteReducer<'_>, look_back_s: i64) -> Vec<SeriesView> {
        let values = self.tables.iter().flat_map(|table| &table.member.layout.values);
        let names: BTreeSet<String> =
            values.filter_map(Value::parameter).chain(DEPENDENT_PARAMETERS).map(String::from).collect();
        let mut parts = Vec::new();
        for name in &names {
            parts.extend(self.site_part(Parameters::Only(name.clone()), reducer, look_back_s));
        }
        parts.extend(self.site_part(Parameters::Except(names), reducer, look_back_s));
        parts
    }

    /// Returns the part that computes `parameters`, or `None` if no table has any of them.
    fn site_part(&self, parameters: Parameters, reducer: SiteReducer<'_>, look_back_s: i64) -> Option<SeriesView> {
        let mut tables = Vec::from_iter(&self.tables);
        tables.retain(|table| table.member.may_measure(|name| parameters.contains(name)));
        if tables.is_empty() {
            return None;
        }
        let (lookup, calibrations) = self.calibrations.clone().unzip();
        let mut scans = Vec::new();
        let mut readers = Vec::new();
        for table in &tables {
            let (mut scan, reader) = table.site_scan(&parameters, calibrations.is_some());
            scan.look_back_s = look_back_s;
            if tables.len() > 1 {
                // The stored IDs may have different types.
                scan.keys = vec![(table.exprs.site_id.clone(), None)];
                // The row that describes an hour need not be of the table that has its value.
                scan.copied.retain(|(name, _)| *name != "source");
            }
            scans.push(scan);
            readers.push(reader);
        }
        let unit = match &parameters {
            Parameters::Only(name) => common_unit(self.tables.iter().map(|table| &table.member.layout), name),
            Parameters::Except(_) => None,
        };
        let reducer = reducer(SiteReader { tables: readers, parameters, unit, calibrations });
        Some(SeriesView { scans, reducer, lookups: self.lookups.iter().cloned().chain(lookup).collect() })
    }
}

impl Table<'_> {
    /// Returns a scan without arguments that divides the table by site.
    fn scan(&self) -> SeriesScan {
        SeriesScan {
            table: Arc::clone(&self.member.table.table),
            keys: vec![(self.member.layout.site.column().map_or(lit(0), ident), None)],
            inner_key: None,
            conditions: self.conditions.clone(),
            copied: self.exprs.origin_columns(),
            arguments: Vec::new(),
            margin_s: self.margin_s,
            look_back_s: 0,
        }
    }

    fn series_scan(&self, of: &Value, exprs: &ValueExprs) -> SeriesScan {
        let layout = &self.member.layout;
        let ExprLayout { monitor_id, utc, duration_s, statistic, flag, site, .. } = &self.exprs;
        let ValueExprs { value, parameter, unit, variant, is_flagged } = exprs;
        let mut scan = self.scan();
        let mut keys = vec![
            (layout.monitor, None),
            (of.definition.parameter.column(), Some(parameter_name as Normalizer)),
            (of.definition.unit.as_ref().and_then(Term::column), Some(unit_name as Normalizer)),
            (of.variant.as_ref().and_then(Term::column), None),
        ];
        keys.extend(layout.source.columns().into_iter().map(|column| (Some(column), None)));
        for (column, normalizer) in keys {
            let Some(key) = column.map(ident) else { continue };
            if scan.keys.iter().all(|(other, _)| *other != key) {
                scan.keys.push((key, if layout.is_normalized { None } else { normalizer }));
            }
        }
        scan.conditions.extend(is_stated(layout, &of.definition.parameter));
        let labels = [("monitor_id", monitor_id), ("parameter", parameter), ("unit", unit), ("variant", variant)];
        scan.copied.extend(labels.map(|(name, expr)| (name, expr.clone())));
        let arguments = [utc, duration_s, value, &site.time_zone, parameter, unit, statistic, flag, is_flagged];
        scan.arguments = arguments.map(Expr::clone).into();
        scan
    }

    fn site_scan(&self, parameters: &Parameters, has_calibrations: bool) -> (SeriesScan, TableReader) {
        let layout = &self.member.layout;
        let companions = self.companions(parameters, has_calibrations);
        let mut read = Vec::from_iter(0..layout.values.len());
        read.retain(|index| {
            layout.values[*index].parameter().is_none_or(|name| parameters.contains(name) || companions.contains(&name))
        });
        let (arguments, reader) = self.reader(&read, has_calibrations);
        let mut scan = SeriesScan { arguments, ..self.scan() };
        // The reducer names the instruments of presets, whose monitors may be channels.
        if matches!(layout.source, Source::Named { .. }) {
            scan.copied.push(("monitor_id", self.exprs.monitor_id.clone()));
        }
        // Rows can be selected by parameter only if one column names that of all their values.
        let parameter = &self.exprs.values[read[0]].parameter;
        let is_selectable = parameter.as_literal().is_none()
            && read.iter().all(|index| self.exprs.values[*index].parameter == *parameter);
        match parameters {
            Parameters::Only(name) => {
                scan.copied.push(("parameter", text(Some(name))));
                if is_selectable {
                    scan.conditions.extend(is_one_of(parameter, &[&[name.as_str()], &companions[..]].concat()));
                }
            }
            Parameters::Except(names) if is_selectable => {
                // The dependent parameters are too rare to be worth a condition on every scan.
                for name in names.iter().map(String::as_str) {
                    if !companions.contains(&name) && !DEPENDENT_PARAMETERS.contains(&name) {
                        scan.conditions.push(parameter.clone().not_eq(text(Some(name))));
                    }
                }
                scan.copied.push(("parameter", parameter.clone()));
                let companion = is_one_of(&ident("parameter"), &companions);
                scan.inner_key = Some(InnerKey { column: "parameter", companion });
            }
            Parameters::Except(_) => {}
        }
        (scan, reader)
    }

    /// Returns the other parameters on which the values of `parameters` may depend.
    fn companions(&self, parameters: &Parameters, has_calibrations: bool) -> Vec<&'static str> {
        let layout = &self.member.layout;
        let mut values =
            layout.values.iter().filter(|value| value.parameter().is_none_or(|name| parameters.contains(name)));
        let is_corrected = match layout.source {
            Source::Column(_) => parameters.contains("PM2.5") && !self.member.has_only_references(),
            Source::Named { .. } => values.any(|value| value.definition.checks.correction.is_some()),
        };
        let mut companions = Vec::new();
        if has_calibrations || is_corrected {
            companions.push(HUMIDITY);
        }
        if matches!(parameters, Parameters::Only(name) if Kind::of(name, "") == Kind::Direction) {
            companions.extend(WIND_SPEEDS);
        }
        companions
    }

    /// Returns the arguments for the values with the indices `read`, and their description.
    fn reader(&self, read: &[usize], has_calibrations: bool) -> (Vec<Expr>, TableReader) {
        let layout = &self.member.layout;
        let exprs = &self.exprs;
        let mut arguments = Arguments::default();
        let mut inputs = Vec::new();
        for &index in read {
            let ValueExprs { value, parameter, unit, variant, is_flagged } = &exprs.values[index];
            inputs.push(Input {
                index,
                value: arguments.add(value),
                is_flagged: arguments.add(is_flagged),
                parameter: arguments.label(parameter),
                unit: arguments.label(unit),
                variant: arguments.label(variant),
                checks: layout.values[index].definition.checks.clone(),
                first_channel: layout.values[index].first_channel,
            });
        }
        let reader = TableReader {
            utc: arguments.add(&exprs.utc),
            duration: arguments.add(&exprs.duration_s),
            hold: exprs.hold_s.as_ref().map(|hold_s| arguments.add(hold_s)),
            time_zone: arguments.add(&exprs.site.time_zone),
            source: arguments.label(&exprs.source),
            site: if has_calibrations { arguments.label(&exprs.site_id) } else { Label::Constant(None) },
            site_status: arguments.label(&exprs.site.status),
            monitor: if layout.monitor.is_some() { arguments.label(&exprs.monitor_id) } else { Label::Constant(None) },
            statistic: arguments.label(&exprs.statistic),
            flag: arguments.label(&exprs.flag),
            inputs,
            interval_s: layout.interval_s,
            is_reference: layout.is_reference,
            has_presets: matches!(layout.source, Source::Column(_)),
        };
        (arguments.0, reader)
    }
}

/// Returns the condition that a row has `term`, unless every row does.
fn is_stated(layout: &Layout<'_>, term: &Term) -> Option<Expr> {
    if layout.is_normalized { None } else { Some(ident(term.column()?).is_not_null()) }
}

fn is_one_of(parameter: &Expr, names: &[&str]) -> Option<Expr> {
    names.iter().map(|name| parameter.clone().eq(text(Some(name)))).reduce(Expr::or)
}

/// The arguments of a reducer. Each is evaluated for every row, so equal ones are shared and constant strings omitted.
#[derive(Default)]
struct Arguments(Vec<Expr>);

impl Arguments {
    fn add(&mut self, expr: &Expr) -> usize {
        if let Some(index) = self.0.iter().position(|other| other == expr) {
            return index;
        }
        self.0.push(expr.clone());
        self.0.len() - 1
    }

    fn label(&mut self, expr: &Expr) -> Label {
        if let Some(constant) = expr.as_literal().and_then(ScalarValue::try_as_str) {
            return Label::Constant(constant.map(str::to_owned));
        }
        Label::Argument(self.add(expr))
    }
}
