//! Records the jurisdiction that an agency's files imply, and keeps a change of the index from disabling an alert.
//!
//! The implication is stored by the commit that brings an agency's first rows. Deleting, compacting or expiring rows
//! therefore never changes it, and the tables of earlier releases keep their rules.

use std::collections::BTreeSet;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use overlay_air_quality::INDEX_COLUMNS;
use overlay_air_rules::source::implied_jurisdiction;
use overlay_cluster::alerts::Alert;
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_cluster::tables::{Author, ChangeKind, Proposal, TableCatalog, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::network::Network;
use overlay_core::{PartitionId, readings};

use super::privacy::Purpose;
use crate::write::writer::{JobSize, TableWriter};

/// The jurisdiction that the network of a table gets from a change. `None` ends an earlier implication.
pub struct Implication(Option<Jurisdiction>);

/// Returns the implication of a `draft` that changes `table`, or `None` if the present one stays.
pub async fn find(
    writer: &TableWriter,
    before: &TableCatalog,
    draft: &Proposal,
    table: &str,
    purpose: Purpose<'_>,
) -> Option<Implication> {
    // A rename and a restore carry the rules themselves.
    if matches!(purpose, Purpose::Move { .. }) || table.starts_with(RESTORING_PREFIX) {
        return None;
    }
    let entry = draft.entry(table)?;
    let old = before.current_version(table).filter(|version| readings::is_table(&version.schema));
    let Some(new) = entry.current().filter(|version| readings::is_table(&version.schema)) else {
        let has_lost_presets = old.is_some() || entry.version.is_none();
        return (has_lost_presets && before.network_of(table).is_alone()).then_some(Implication(None));
    };
    let change = entry.history.changes.last().filter(|change| change.version == new.number);
    let may_replace = change.is_some_and(|change| change.kind == ChangeKind::Replace || change.undoes.is_some());
    if purpose != Purpose::WriteRows && !may_replace {
        return None;
    }
    let old_ids = old.map(partition_ids).unwrap_or_default();
    let new_ids = partition_ids(new);
    let network = before.network_of(table);
    let is_replaced = may_replace && network.is_alone() && old_ids.is_disjoint(&new_ids);
    let is_decided = network.rules.chosen.is_some() || (network.rules.implied.is_some() && !is_replaced);
    if is_decided || before.object::<Publication>(&network.name).is_some() {
        return None;
    }
    // Statistics do not list the sources, and one import has one preset, so the newest partition stands for the others.
    let mut present = agencies(writer, *new_ids.difference(&old_ids).max()?).await.ok()?;
    let mut earlier = BTreeSet::new();
    if let Some(newest) = old_ids.last()
        && !is_replaced
        && !present.is_empty()
    {
        earlier = agencies(writer, *newest).await.ok()?;
        present.extend(&earlier);
    }
    Some(Implication(next_implied(network.rules.implied, &earlier, &present)))
}

/// Extends a `proposal` that changes `table` with its implication, unless that would affect a public page or an alert.
pub fn record(
    Implication(implied): Implication,
    before: &TableCatalog,
    proposal: &mut Proposal,
    table: &str,
    author: &Author,
) {
    let mut network = before.network_of(table);
    if implied == network.rules.implied || before.object::<Publication>(&network.name).is_some() {
        return;
    }
    network.rules.implied = implied;
    let mut amended = proposal.clone();
    // The rows matter more than the implication, and an import says which rules apply.
    if before.amend_network(&mut amended, network, author).is_ok() && check_alerts(before, &amended).is_ok() {
        *proposal = amended;
    }
}

/// Fails if `proposal` changes the index of a table, and the statement of an alert relies on the present one.
pub fn check_alerts(before: &TableCatalog, proposal: &Proposal) -> Result<(), Failure> {
    if !proposal.changes_networks() {
        return Ok(());
    }
    let after = before.with_committed(proposal);
    let old_networks: Vec<Network> = before.objects();
    let new_networks: Vec<Network> = after.objects();
    for table in old_networks.iter().chain(&new_networks).flat_map(Network::tables) {
        let old = jurisdiction_in(&old_networks, table);
        if old.index() == jurisdiction_in(&new_networks, table).index() {
            continue;
        }
        // A template names its index.
        for Alert { rule, .. } in after.objects::<Alert>() {
            if rule.template.is_none() && relies_on_index(&words_with_views(&after, &rule.sql), table) {
                let scale = old.index().scale();
                let message = format!(
                    "nothing was changed: the alert {} expects the {} of {table}, which would get another index; remove \
                     it, or let it read {table}_current(index => '{}') or {table}_daily(jurisdiction => '{old}')",
                    rule.name, scale.label, scale.name
                );
                return Err(Failure::new(Reason::InvalidTableRequest, message));
            }
        }
    }
    Ok(())
}

fn jurisdiction_in(networks: &[Network], table: &str) -> Jurisdiction {
    Network::find(networks, table).map(|network| network.rules.jurisdiction()).unwrap_or_default()
}

/// Decides the implication, given the agencies before and after a change. The first stays while it has rows, and several
/// that arrive together imply nothing.
fn next_implied(
    implied: Option<Jurisdiction>,
    before: &BTreeSet<Jurisdiction>,
    after: &BTreeSet<Jurisdiction>,
) -> Option<Jurisdiction> {
    if after.is_subset(before) || implied.is_some_and(|first| after.contains(&first)) {
        return implied;
    }
    if after.len() == 1 { after.first().copied() } else { None }
}

fn partition_ids(version: &TableVersion) -> BTreeSet<PartitionId> {
    version.partitions.iter().map(|partition| partition.metadata.id).collect()
}

/// Reads the jurisdictions of the sources in a partition of readings.
async fn agencies(writer: &TableWriter, id: PartitionId) -> Result<BTreeSet<Jurisdiction>, Failure> {
    let replica = writer.read(id).await?;
    let collect = move || {
        let rows = replica.rows()?;
        let Some(column) = rows.column_by_name("source") else { return Ok(BTreeSet::new()) };
        let strings = cast(column, &DataType::Utf8)?;
        let mut sources: BTreeSet<&str> = BTreeSet::new();
        sources.extend(strings.as_string::<i32>().iter().flatten());
        Ok(BTreeSet::from_iter(sources.into_iter().filter_map(implied_jurisdiction)))
    };
    writer.run_job(None, JobSize::Large, collect).await
}

/// Returns the words of a statement and of the stored views that it names, directly or not.
fn words_with_views(catalog: &TableCatalog, sql: &str) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    let mut statements = vec![sql];
    while let Some(statement) = statements.pop() {
        for word in statement.to_lowercase().split(|letter: char| !letter.is_alphanumeric() && letter != '_') {
            if words.insert(word.to_owned()) {
                statements.extend(catalog.current_version(word).and_then(|version| version.schema.view_sql()));
            }
        }
    }
    words
}

/// Returns whether a statement with these words reads an index of `table` without naming which.
fn relies_on_index(words: &BTreeSet<String>, table: &str) -> bool {
    let reads_present = words.contains(&format!("{table}_current")) && !words.contains("index");
    let reads_days = words.contains(&format!("{table}_daily")) && !words.contains("jurisdiction");
    (reads_present || reads_days) && INDEX_COLUMNS.iter().any(|column| words.contains(*column))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_and_sole_agency_changes_the_implication() {
        use Jurisdiction::{Eu, Uk};
        for (implied, before, after, expected) in [
            (None, vec![], vec![Uk], Some(Uk)),
            (None, vec![], vec![Eu, Uk], None),
            (None, vec![Uk], vec![Uk], None),
            (Some(Uk), vec![Uk], vec![Eu, Uk], Some(Uk)),
            (Some(Uk), vec![Eu, Uk], vec![Eu], Some(Uk)),
            (Some(Uk), vec![Uk], vec![], Some(Uk)),
            (Some(Uk), vec![Uk], vec![Eu], Some(Eu)),
        ] {
            assert_eq!(next_implied(implied, &BTreeSet::from_iter(before), &BTreeSet::from_iter(after)), expected);
        }
    }

    #[test]
    fn a_statement_relies_on_an_index_that_it_does_not_name() {
        for (sql, expected) in [
            ("SELECT site_id FROM AIR_CURRENT WHERE aqi>100", true),
            ("SELECT site_id FROM air_daily WHERE category > 4", true),
            ("SELECT site_id FROM air_current(index => 'us') WHERE aqi > 100", false),
            ("SELECT site_id FROM air_daily(jurisdiction => 'us') WHERE aqi > 100", false),
            ("SELECT site_id FROM air_current WHERE value > 35", false),
            ("SELECT site_id FROM fair_current WHERE aqi > 100", false),
        ] {
            assert_eq!(relies_on_index(&words_with_views(&TableCatalog::default(), sql), "air"), expected, "{sql}");
        }
    }
}
