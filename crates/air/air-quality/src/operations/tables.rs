//! Finds the tables of a network for an operation.

use overlay_air_rules::names::parameter_name;
use overlay_core::TableSchema;
use overlay_core::declaration::Term;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::network::Rules;
use overlay_core::quote::identifier;
use overlay_core::supporting::{SITE_EDITS, SupportingKind};
use overlay_core::table::ColumnDef;

use super::cluster::Cluster;
use super::error::{OperationError, Result};
use crate::model::layout::{Layout, LayoutError, Source, Value};
use crate::model::site_tables::SiteTable;
use crate::model::sql_layout::SqlLayout;
use crate::sql_text::as_instant;

/// The tables of readings of a network.
pub(super) struct Tables<'a> {
    /// The name of the network. For a caller that may use only an added table, it is the name of that.
    pub name: String,
    /// The tables that the caller may use, in order of precedence. The first has the `name`.
    pub members: Vec<Member<'a>>,
    /// Whether the views read further tables.
    pub has_hidden_members: bool,
    rules: Rules,
}

/// A table of readings.
pub(super) struct Member<'a> {
    pub name: String,
    pub layout: Layout<'a>,
}

/// The flags, calibrations or site edits of a network. A user may have made the table, with other types and without the
/// optional columns.
pub(super) struct SupportingTable<'a> {
    pub name: String,
    schema: Option<&'a TableSchema>,
}

impl<'a> Tables<'a> {
    /// Finds the network of any of its tables.
    ///
    /// # Errors
    /// Fails if `table` does not exist, or if a table has no views.
    pub fn find(cluster: &'a dyn Cluster, table: &str) -> Result<Tables<'a>> {
        if cluster.schema(table)?.is_none() {
            return Err(OperationError::UnknownTable(table.to_owned()));
        }
        let network = cluster.network(table);
        let names = match &network {
            Some(network) if cluster.schema(&network.name)?.is_some() => network.tables().collect(),
            _ => vec![table],
        };
        let mut members = Vec::new();
        for &name in &names {
            let Some(schema) = cluster.schema(name)? else { continue };
            let layout = Layout::of(schema).ok_or_else(|| OperationError::NoViews(name.to_owned()))?;
            members.push(Member { name: name.to_owned(), layout });
        }
        let rules = network.as_ref().map(|network| network.rules.clone()).unwrap_or_default();
        Ok(Tables { name: names[0].to_owned(), has_hidden_members: members.len() < names.len(), members, rules })
    }

    /// Returns the jurisdiction whose rules apply.
    pub fn jurisdiction(&self) -> Jurisdiction {
        self.rules.jurisdiction()
    }

    /// Returns whether neither a user nor an agency's files have set the jurisdiction.
    pub fn has_default_jurisdiction(&self) -> bool {
        self.rules.chosen.is_none() && self.rules.implied.is_none()
    }

    /// Returns the user's own limits as CSV, which is empty if there are none.
    pub fn own_limits(&self) -> &str {
        &self.rules.limits
    }

    /// Returns the quoted name of a view of the network.
    pub fn view(&self, suffix: &str) -> String {
        view(&self.name, suffix)
    }

    /// Returns the table, if the network has no other.
    pub fn only_member(&self) -> Option<&Member<'a>> {
        match self.members.as_slice() {
            [only] if !self.has_hidden_members => Some(only),
            _ => None,
        }
    }

    /// Returns whether any instrument may be a reference.
    pub fn may_have_monitors(&self) -> bool {
        self.has_hidden_members || self.members.iter().any(Member::may_have_monitors)
    }

    /// Returns whether any table computes a parameter by an expression.
    pub fn computes(&self, parameter: &str) -> bool {
        self.values().any(|value| value.parameter() == Some(parameter) && value.definition.expression.is_some())
    }

    /// Returns the parameter and the variant of the first value that has this name, ignoring case.
    pub fn named_value(&self, name: &str) -> Option<(String, Option<String>)> {
        // `pm25` means all channels, even if one of them has that name.
        if self.values().any(|value| value.parameter() == Some(&parameter_name(name))) {
            return None;
        }
        let value = self.values().find(|value| value.definition.column.eq_ignore_ascii_case(name))?;
        Some((value.parameter()?.to_owned(), value.variant.as_ref().and_then(constant)))
    }

    /// Returns the query of one site's [readings](SqlLayout::readings) in all tables.
    pub fn readings_of(&self, cluster: &dyn Cluster, site: &str, skips_lost: bool) -> Result<String> {
        let sites = self.site_tables(cluster)?;
        let mut queries = Vec::new();
        for member in &self.members {
            queries.push(member.sql(&sites)?.readings_of(site, skips_lost));
        }
        Ok(queries.join(" UNION ALL "))
    }

    /// Returns the declared tables of sites and the table of edits, of those that exist.
    pub fn site_tables(&self, cluster: &dyn Cluster) -> Result<Vec<SiteTable>> {
        let edits = SITE_EDITS.table_name(&network_name(cluster, &self.name));
        let declared = self.members.iter().filter_map(|member| Some((member.layout.schema.sites_table()?, member)));
        let mut tables = Vec::new();
        for (name, member) in declared.chain([(edits.as_str(), &self.members[0])]) {
            if let Some(schema) = cluster.schema(name)? {
                tables
                    .push(SiteTable::new(name, schema, member.layout.schema).map_err(|reason| member.invalid(reason))?);
            }
        }
        Ok(tables)
    }

    fn values(&self) -> impl Iterator<Item = &Value> {
        self.members.iter().flat_map(|member| &member.layout.values)
    }
}

impl<'a> Member<'a> {
    /// Renders the layout. `sites` are the tables that describe the sites.
    pub fn sql(&self, sites: &[SiteTable]) -> Result<SqlLayout<'a>> {
        SqlLayout::render(&self.name, self.layout.clone(), sites).map_err(|reason| self.invalid(reason))
    }

    /// Returns whether any instrument may be a reference.
    pub fn may_have_monitors(&self) -> bool {
        self.layout.is_reference || matches!(self.layout.source, Source::Column(_))
    }

    fn invalid(&self, reason: LayoutError) -> OperationError {
        OperationError::InvalidDeclaration { table: self.name.clone(), reason }
    }
}

impl<'a> SupportingTable<'a> {
    /// Looks for the table of a `kind` in the network of `table`.
    ///
    /// # Errors
    /// Fails if it exists, but lacks a required column.
    pub fn find(cluster: &'a dyn Cluster, table: &str, kind: SupportingKind) -> Result<SupportingTable<'a>> {
        let name = kind.table_name(&network_name(cluster, table));
        let schema = cluster.schema(&name)?;
        if let Some(schema) = schema
            && let Err(reason) = (kind.check)(schema)
        {
            return Err(OperationError::InvalidSupportingTable { table: name, contents: kind.contents(), reason });
        }
        Ok(SupportingTable { name, schema })
    }

    /// Returns whether the table existed at the start of the operation.
    pub fn exists(&self) -> bool {
        self.schema.is_some()
    }

    /// Returns whether the table exists without a column.
    pub fn lacks(&self, column: &str) -> bool {
        self.exists() && self.column(column).is_none()
    }

    /// Creates the table, unless it exists or another operation has created it meanwhile.
    pub async fn create_if_missing(&self, cluster: &dyn Cluster, schema: TableSchema) -> Result<()> {
        if !self.exists()
            && let Err(failure) = cluster.create(self.name.clone(), schema).await
            && cluster.count(&identifier(&self.name)).await.is_err()
        {
            return Err(failure.into());
        }
        Ok(())
    }

    /// Returns the SQL that reads a column as `sql_type`. A missing column is NULL.
    pub fn cast(&self, column: &str, sql_type: &str) -> String {
        format!("{}::{sql_type}", if self.lacks(column) { "NULL" } else { column })
    }

    /// Returns the SQL that reads a column of times as the views do. A missing column is NULL.
    pub fn instant(&self, column: &str) -> String {
        match self.column(column) {
            Some(stored) => format!("({})", as_instant(column, &stored.data_type)),
            None => self.cast(column, "timestamptz"),
        }
    }

    fn column(&self, name: &str) -> Option<&ColumnDef> {
        self.schema?.columns.iter().find(|column| column.name == name)
    }
}

/// Returns the name of a table's network.
pub fn network_name(cluster: &dyn Cluster, table: &str) -> String {
    cluster.network(table).map_or_else(|| table.to_owned(), |network| network.name)
}

/// Returns the quoted name of a view of `table`. That of an added table has only its own readings.
pub(super) fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}

/// Returns the text of a term that is the same in all rows.
pub(super) fn constant(term: &Term) -> Option<String> {
    match term {
        Term::Constant(text) => Some(text.clone()),
        Term::Column(_) => None,
    }
}
