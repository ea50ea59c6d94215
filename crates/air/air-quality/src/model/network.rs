//! Finds the tables that the views of a network read in one query.

use std::collections::BTreeSet;

use overlay_air_rules::names::parameter_name;
use overlay_air_rules::source::{is_agency, is_validated};
use overlay_core::api::sql_state::SqlError;
use overlay_core::declaration::Term;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::public_list::PublicList;
use overlay_core::site_edits;
use overlay_core::supporting::{self, SupportingKind};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};

use super::layout::{Layout, Source, missing_views_message};
use super::site_tables::SiteTable;

/// The tables of a network as a query has pinned them.
pub struct PinnedNetwork<'a> {
    /// The tables of readings, in order of precedence. There is at least one.
    pub members: Vec<Member<'a>>,
    /// Whether `members` is only one added table, whose readers may not know the other sites.
    pub is_partial: bool,
    /// `None` if there is no flag.
    pub flags: Option<&'a QueryTable>,
    /// `None` if there is no calibration.
    pub calibrations: Option<&'a QueryTable>,
    /// The declared tables of sites and the table of edits, of those that exist.
    pub sites: Vec<(&'a QueryTable, SiteTable)>,
}

/// A table of readings.
pub struct Member<'a> {
    pub table: &'a QueryTable,
    pub layout: Layout<'a>,
}

impl<'a> PinnedNetwork<'a> {
    /// Finds the tables that the views named after `table` read. Those of an added table have only its own readings.
    ///
    /// # Errors
    /// Fails if a table is missing or unsuitable. Ignoring it could omit readings, or misplace a site.
    pub fn of(table: &'a QueryTable, tables: &'a QueryTables) -> Result<PinnedNetwork<'a>, SqlError> {
        let own_name = table.name.split_once('@').map_or(&*table.name, |(name, _)| name);
        let names = match &table.table.pinned().network {
            Some(network) => network.tables().collect(),
            None => vec![own_name],
        };
        let network = names[0];
        let is_partial = own_name != network;
        let mut members = Vec::new();
        let mut sites = Vec::new();
        for name in names {
            let found = if name == own_name { Some(table) } else { tables.supporting(name)? };
            let found = found.ok_or_else(|| {
                format!(
                    "table \"{name}\" of the network {network} does not exist; restore it, or see `overlay network`"
                )
            })?;
            sites.extend(find_sites(found, tables)?);
            let mut layout = Layout::of(found.schema()).ok_or_else(|| missing_views_message(name))?;
            if name != network {
                layout.name_source(name);
            }
            if name == own_name || !is_partial {
                members.push(Member { table: found, layout });
            }
        }
        if let Some(edits) = find_supporting(supporting::SITE_EDITS, network, tables)? {
            sites.push((edits, SiteTable::new(&edits.name, edits.schema(), table.schema())?));
        }
        let flags = find_supporting(supporting::FLAGS, network, tables)?;
        let calibrations = find_supporting(supporting::CALIBRATIONS, network, tables)?;
        Ok(PinnedNetwork { members, is_partial, flags, calibrations, sites })
    }

    /// Returns the jurisdiction whose rules apply.
    pub fn jurisdiction(&self) -> Jurisdiction {
        self.members[0].table.table.pinned().jurisdiction()
    }

    /// Returns the public list, if one is stored.
    pub fn public_list(&self) -> Option<&'a PublicList> {
        let first: &'a QueryTable = self.members[0].table;
        first.table.pinned().public_list.as_deref()
    }

    /// Returns the user's own limits as CSV, which is empty if there are none.
    pub fn own_limits(&self) -> &'a str {
        let first: &'a QueryTable = self.members[0].table;
        first.table.pinned().network.as_ref().map_or("", |network| network.rules.limits.as_str())
    }

    /// Returns the descriptions of [`Self::sites`].
    pub fn site_tables(&self) -> Vec<SiteTable> {
        self.sites.iter().map(|(_, described)| described.clone()).collect()
    }
}

impl Member<'_> {
    /// Returns whether it is known without reading the table that all its instruments are references.
    pub fn has_only_references(&self) -> bool {
        match self.layout.source {
            Source::Column(column) => !self.may_have(column, |source| !is_agency(source)),
            Source::Named { .. } => self.layout.is_reference,
        }
    }

    /// Returns whether it is known without reading the table that an agency has validated all its readings.
    pub fn is_validated(&self) -> bool {
        match self.layout.source {
            Source::Column(column) => !self.may_have(column, |source| !is_validated(source, None)),
            Source::Named { .. } => self.layout.is_reference,
        }
    }

    /// Returns whether the table may have a parameter whose usual name meets `condition`.
    pub fn may_measure(&self, condition: impl Fn(&str) -> bool) -> bool {
        self.layout.values.iter().any(|value| match &value.definition.parameter {
            Term::Constant(name) => condition(name),
            Term::Column(column) if self.layout.is_normalized => self.may_have(column, &condition),
            Term::Column(column) => self.may_have(column, |name| condition(&parameter_name(name))),
        })
    }

    /// Returns whether any instrument of the table may be a reference.
    pub fn may_have_references(&self) -> bool {
        match self.layout.source {
            Source::Column(column) => self.may_have(column, is_agency),
            Source::Named { .. } => self.layout.is_reference,
        }
    }

    /// Returns `false` if the statistics show that no string of `column` meets `condition`.
    fn may_have(&self, column: &str, condition: impl Fn(&str) -> bool) -> bool {
        let Ok(index) = self.layout.schema.arrow().index_of(column) else { return true };
        let pinned = self.table.table.pinned();
        let mut tested = BTreeSet::new();
        for partition in pinned.partitions.iter().chain(pinned.unassigned_days.iter()) {
            let Some(strings) = partition.stats.as_ref().and_then(|stats| stats.strings(index)) else { return true };
            if strings.iter().any(|string| tested.insert(string) && condition(string)) {
                return true;
            }
        }
        false
    }
}

/// Returns the table from which the declaration of `table` takes its sites, if any.
fn find_sites<'a>(
    table: &QueryTable,
    tables: &'a QueryTables,
) -> Result<Option<(&'a QueryTable, SiteTable)>, SqlError> {
    let schema = table.schema();
    let Some((declaration, name)) = schema.declaration.as_ref().zip(schema.sites_table()) else { return Ok(None) };
    let invalid = |reason: String| {
        format!(
            "correct table \"{name}\", which must describe the sites of \"{}\", or run `overlay table declare` again: \
             {reason}",
            table.name
        )
    };
    let found = tables.supporting(name)?.ok_or_else(|| invalid("it does not exist".to_owned()))?;
    declaration.check_sites(found.schema()).map_err(invalid)?;
    check_rows(found, site_edits::ROWS_MAX).map_err(invalid)?;
    Ok(Some((found, SiteTable::new(name, found.schema(), schema)?)))
}

/// Returns the supporting table of the table `name`, if it exists and has rows.
fn find_supporting<'a>(
    kind: SupportingKind,
    name: &str,
    tables: &'a QueryTables,
) -> Result<Option<&'a QueryTable>, SqlError> {
    let Some(found) = tables.supporting(&kind.table_name(name))? else { return Ok(None) };
    if let Err(reason) = (kind.check)(found.schema()).and_then(|()| check_rows(found, kind.rows_max)) {
        let purpose = format!("which must hold the {} of \"{name}\"", kind.contents());
        return Err(format!("correct or rename table \"{}\", {purpose}: {reason}", found.name).into());
    }
    Ok((!found.table.pinned().partitions.is_empty()).then_some(found))
}

fn check_rows(table: &QueryTable, rows_max: u64) -> Result<(), String> {
    match table.table.pinned().partitions.iter().filter_map(|partition| partition.rows()).sum::<u64>() {
        rows if rows > rows_max => Err(format!("it has {rows} rows, and the limit is {rows_max}")),
        _ => Ok(()),
    }
}
