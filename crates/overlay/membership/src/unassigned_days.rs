//! Days that exist in a dataset but appear in no result: those outside every team's date range, and those whose team's
//! nodes lack the files.
//!
//! They cannot be assigned to any node, so they are not gaps and results count as complete without them. They are
//! reported to clients that query those dates, and to operators.

use std::collections::BTreeMap;

use overlay_cluster::routing::TableId;
use overlay_core::api::response::UnassignedDays;
use overlay_core::{Date, Team};

/// The unassigned days of one table, by date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnassignedDaySet {
    /// The table's name, or `None` for the default table.
    table: Option<String>,
    days: BTreeMap<Date, UnassignedDay>,
}

/// One unassigned day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnassignedDay {
    /// The team whose date range contains the day, if any.
    pub team: Option<Team>,
    /// The row count, if any node has reported one.
    pub rows: Option<u64>,
}

impl UnassignedDaySet {
    /// Creates an empty set for a table. `tables` are the names of all tables.
    pub fn new(table_id: TableId, tables: &[String]) -> UnassignedDaySet {
        let table = table_id.get_in(tables).filter(|_| table_id != TableId::default()).cloned();
        UnassignedDaySet { table, days: BTreeMap::new() }
    }

    /// Returns the table's name, or `None` for the default table.
    pub fn table(&self) -> &Option<String> {
        &self.table
    }

    /// Records a node's report of an unassigned day. The first report with a row count wins.
    pub fn insert(&mut self, date: Date, day: UnassignedDay) {
        if self.days.get(&date).is_none_or(|existing| existing.rows.is_none()) {
            self.days.insert(date, day);
        }
    }

    /// Returns the days in ascending order, excluding those known to be empty.
    pub fn dates(&self) -> impl Iterator<Item = Date> + '_ {
        self.non_empty_days().map(|(date, _)| *date)
    }

    fn non_empty_days(&self) -> impl Iterator<Item = (&Date, &UnassignedDay)> {
        self.days.iter().filter(|(_, day)| day.rows != Some(0))
    }

    /// Returns the days that match `filter`, merging consecutive days of one team into ranges.
    pub fn ranges(&self, filter: impl Fn(&Date) -> bool) -> Vec<UnassignedDays> {
        let mut ranges: Vec<UnassignedDays> = Vec::new();
        for (date, UnassignedDay { team, rows }) in self.non_empty_days().filter(|(date, _)| filter(date)) {
            match ranges.last_mut() {
                Some(last) if last.to.next() == *date && last.team == *team => {
                    last.to = *date;
                    last.rows = last.rows.zip(*rows).map(|(total, rows)| total.saturating_add(rows));
                }
                _ => {
                    let table = self.table.clone();
                    let team = team.clone();
                    ranges.push(UnassignedDays { table, from: *date, to: *date, team, rows: *rows });
                }
            }
        }
        ranges
    }
}
