//! Plans the scans of the views that reduce readings.
//!
//! A view is the union of parts. [`Plans::by_series`] has a part for each value of a table, which computes each series alone.
//! Checks compare series, so [`Plans::by_site`] has a part for each parameter, which gets a site's rows from all tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::logical_expr::{Expr, ident, lit};
use overlay_air_rules::HOUR_S;
use overlay_air_rules::checks::{HUMIDITY, LOOK_BACK_S};
use overlay_air_rules::kind::{DEPENDENT_PARAMETERS, Kind, WIND_SPEEDS};
use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_air_rules::neighbours;
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::Term;
use overlay_engine::series::reduction::{Normalizer, Reducer};
use overlay_planner::tables::comparison::Comparison;
use overlay_planner::tables::series_view::{InnerKey, Lookup, SeriesScan, SeriesView};

use super::arguments::{ArgumentList, Label};
use super::checked_hours::CheckedHours;
use super::site_readings::{Input, Parameters, SiteReader, TableReader};
use super::summaries::{Summarized, ViewBoundaries};
use super::verdicts::{self, COMPARED, Verdicts};
use crate::model::calibrations::Calibrations;
use crate::model::expr_layout::{ExprLayout, ValueExprs, starts_between};
use crate::model::layout::{Layout, Source, Value, common_unit};
use crate::model::lookups::{FlagRules, text};
use crate::model::network::{Member, PinnedNetwork};
use crate::model::site_columns::SiteColumns;

/// The [`SeriesScan::margin_s`] of a view of hours.
pub const HOUR_MARGIN_S: i64 = 2 * HOUR_S;

/// Creates the reducer of a part that is computed by site.
pub type SiteReducer<'a> = &'a dyn Fn(SiteReader) -> Arc<dyn Reducer>;

/// Plans the parts of one view of a network.
pub struct Plans<'a> {
    network: &'a PinnedNetwork<'a>,
    tables: Vec<Table<'a>>,
    /// The flags and the sites.
    lookups: Vec<Lookup>,
    calibrations: Option<(Lookup, Arc<Calibrations>)>,
    boundaries: ViewBoundaries,
    /// Plans the hours from which the neighbours' verdicts are made, if the view has those.
    compared: Option<Box<Plans<'a>>>,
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
        let (mut lookups, sites, functions) = SiteColumns::lookups(&network.sites);
        let mut boundaries = ViewBoundaries { flags: None, sites, period: i64::MIN..=i64::MAX, recent_from: None };
        let sites = if lookups.is_empty() { None } else { Some(&functions) };
        let mut is_flagged = None;
        if let Some((lookup, rules, function)) = network.flags.map(FlagRules::lookup) {
            lookups.insert(0, lookup);
            boundaries.flags = Some(rules);
            is_flagged = Some(function);
        }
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
        Ok(Plans {
            network,
            tables,
            lookups,
            calibrations: network.calibrations.map(Calibrations::lookup),
            boundaries,
            compared: None,
        })
    }

    /// Makes [`Self::by_site`] apply the verdicts of the neighbours, unless no sensor can have a position.
    pub fn with_neighbours(mut self) -> Result<Plans<'a>, SqlError> {
        let network = self.network;
        let mut sensors = network.members.iter().filter(|member| !member.has_only_references());
        if sensors.any(|member| member.layout.properties.position.is_some() || !network.sites.is_empty()) {
            let mut compared = Plans::new(network, HOUR_MARGIN_S)?;
            compared.calibrations = None;
            compared.boundaries.period = self.boundaries.period.clone();
            self.compared = Some(Box::new(compared));
        }
        Ok(self)
    }

    /// Prepares `NAME_recent` for the readings from `from` to `last`, in Unix seconds. Returns `None` if a table cannot
    /// hold those times.
    pub fn recent(mut self, from: i64, last: i64) -> Option<Plans<'a>> {
        // The oldest hour can start an hour before its reading.
        let first = from - HOUR_S - LOOK_BACK_S;
        self.boundaries.recent_from = Some(from);
        self.between(first, last)
    }

    /// Reads only the readings from `first` to `last`, in Unix seconds. Returns `None` if a table cannot hold those times.
    pub fn between(mut self, first: i64, last: i64) -> Option<Plans<'a>> {
        self.boundaries.period = first..=last;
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
            for (index, value) in table.member.layout.values.iter().enumerate() {
                if value.parameter().is_none_or(|name| !DEPENDENT_PARAMETERS.contains(&name)) {
                    let scans = vec![table.series_scan(index, &self.boundaries)];
                    parts.push(SeriesView {
                        scans,
                        reducer: Arc::clone(&reducer),
                        lookups: self.lookups.clone(),
                        comparison: None,
                    });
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
        let (comparison, verdicts) = self.comparison(&parameters).unzip();
        let mut scans = Vec::new();
        let mut readers = Vec::new();
        let last_readings = Arc::default();
        for (table, summarized) in tables.iter().zip(self.summarized(&tables, &parameters)) {
            let (mut scan, mut reader) = table.site_scan(&parameters, calibrations.is_some(), summarized.as_ref());
            if verdicts.is_some() {
                let mut arguments = ArgumentList(scan.arguments);
                reader.site = arguments.label(&table.exprs.site_id);
                scan.arguments = arguments.0;
            }
            if let Some(summarized) = summarized {
                summarized.convert(&mut scan, &self.boundaries, &|name| parameters.contains(name), &last_readings);
            }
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
        let reducer = reducer(SiteReader { tables: readers, parameters, unit, verdicts, calibrations });
        Some(SeriesView { scans, reducer, lookups: self.lookups.iter().cloned().chain(lookup).collect(), comparison })
    }

    /// Returns the comparison of the sites that have `parameters`, and its results, or `None` if no verdict is possible.
    fn comparison(&self, parameters: &Parameters) -> Option<(Box<Comparison>, Arc<Verdicts>)> {
        let compared = self.compared.as_ref()?;
        let judged = Vec::from_iter(neighbours::PARAMETERS.into_iter().filter(|name| parameters.contains(name)));
        let mut members = self.tables.iter().map(|table| table.member);
        if !members.any(|member| member.may_measure(|name| judged.contains(&name)) && !member.has_only_references()) {
            return None;
        }
        let conditions = match parameters {
            Parameters::Only(_) if judged.is_empty() => return None,
            Parameters::Only(_) => Vec::new(),
            Parameters::Except(_) => vec![is_one_of(&ident("parameter"), &judged)?],
        };
        let reducer = |reader| Arc::new(CheckedHours { reader, recent_from: None }) as Arc<dyn Reducer>;
        let input = compared.site_part(parameters.clone(), &reducer, LOOK_BACK_S + verdicts::LOOK_BACK_S)?;
        let identity = format!("neighbours {judged:?} {:?}", self.network.site_tables());
        let verdicts = Arc::new(Verdicts::new(self.boundaries.flags.clone()));
        let comparer = Arc::<Verdicts>::clone(&verdicts);
        Some((Box::new(Comparison { input, schema: COMPARED.clone(), conditions, identity, comparer }), verdicts))
    }

    /// Returns the summaries that the part for `parameters` reads of each of `tables`.
    fn summarized<'b>(&self, tables: &[&'b Table<'b>], parameters: &Parameters) -> Vec<Option<Summarized<'b>>> {
        let mut all = Vec::new();
        for table in tables {
            let read = table.values_for(parameters, self.calibrations.is_some());
            all.push(Summarized::new(table.member, &table.exprs, &read));
        }
        let is_dependent = DEPENDENT_PARAMETERS.iter().any(|name| parameters.contains(name));
        let suits_all =
            all.iter().all(Option::is_some) && all.iter().flatten().any(|it| it.is_faster(&self.boundaries));
        for summarized in &mut all {
            summarized.take_if(|summarized| match self.boundaries.recent_from {
                _ if is_dependent => true,
                // The hours of one table may end with a reading of another, which only a survey finds.
                Some(_) => !suits_all,
                None => !summarized.is_faster(&self.boundaries),
            });
        }
        all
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
            summaries: None,
        }
    }

    fn series_scan(&self, index: usize, view: &ViewBoundaries) -> SeriesScan {
        let layout = &self.member.layout;
        let of = &layout.values[index];
        let ExprLayout { monitor_id, utc, duration_s, statistic, flag, site, .. } = &self.exprs;
        let ValueExprs { value, parameter, unit, variant, is_flagged } = &self.exprs.values[index];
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
        let summarized = Summarized::new(self.member, &self.exprs, &[index]).filter(|it| it.is_faster(view));
        let value = &summarized.as_ref().map_or(value.clone(), |summarized| summarized.mean(0));
        let arguments = [utc, duration_s, value, &site.time_zone, parameter, unit, statistic, flag, is_flagged];
        scan.arguments = arguments.map(Expr::clone).into();
        scan.arguments.push(site.status.clone());
        if let Some(summarized) = summarized {
            scan.arguments.push(summarized.count(0));
            summarized.convert(&mut scan, view, &|_| true, &Arc::default());
        }
        scan
    }

    /// Returns the indices of the values that are read to compute `parameters`.
    fn values_for(&self, parameters: &Parameters, has_calibrations: bool) -> Vec<usize> {
        let values = &self.member.layout.values;
        let companions = self.companions(parameters, has_calibrations);
        let mut read = Vec::from_iter(0..values.len());
        read.retain(|index| {
            values[*index].parameter().is_none_or(|name| parameters.contains(name) || companions.contains(&name))
        });
        read
    }

    fn site_scan(
        &self,
        parameters: &Parameters,
        has_calibrations: bool,
        summarized: Option<&Summarized<'_>>,
    ) -> (SeriesScan, TableReader) {
        let layout = &self.member.layout;
        let companions = self.companions(parameters, has_calibrations);
        let read = self.values_for(parameters, has_calibrations);
        let (arguments, reader) = self.reader(parameters, has_calibrations, summarized);
        let mut scan = SeriesScan { arguments, ..self.scan() };
        // The reducer names the monitors, because a value may be made from several.
        if matches!(layout.source, Source::Named { .. }) && layout.monitor.is_none() {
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

    /// Returns the arguments that `parameters` need, and their description.
    fn reader(
        &self,
        parameters: &Parameters,
        has_calibrations: bool,
        summarized: Option<&Summarized<'_>>,
    ) -> (Vec<Expr>, TableReader) {
        let layout = &self.member.layout;
        let exprs = &self.exprs;
        let mut arguments = ArgumentList::default();
        let mut inputs = Vec::new();
        for (position, index) in self.values_for(parameters, has_calibrations).into_iter().enumerate() {
            let is_shown = layout.values[index].parameter().is_none_or(|name| parameters.contains(name));
            let ValueExprs { value, parameter, unit, variant, is_flagged } = &exprs.values[index];
            inputs.push(Input {
                index,
                value: arguments.add(&summarized.map_or(value.clone(), |summarized| summarized.mean(position))),
                segments: summarized.map(|summarized| summarized.arguments(position, is_shown, &mut arguments)),
                is_flagged: arguments.add(is_flagged),
                parameter: arguments.label(parameter),
                unit: arguments.label(unit),
                variant: arguments.label(variant),
                checks: layout.values[index].definition.checks.clone(),
                limits: Default::default(),
                first_channel: layout.values[index].first_channel,
                column: layout.values[layout.values[index].first_channel.unwrap_or(index)].definition.column.clone(),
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
