//! Describes unassigned days: days that have data but that no node serves, so no result includes them.

use overlay_core::api::response::UnassignedDays;
use overlay_core::plural::plural;
use overlay_core::{DateRange, Team, date_summary};

use crate::table::format_count;

/// Returns one line per cause and table, with the dates and row count. Each line is paired with the team that owns the
/// dates, if any.
pub fn summary_lines(unassigned: &[UnassignedDays]) -> Vec<(Option<&Team>, String)> {
    let mut groups: Vec<_> = unassigned.iter().map(|days| (days.table.as_ref(), days.team.as_ref())).collect();
    groups.sort_unstable();
    groups.dedup();
    let format_line = |table: Option<&String>, team: Option<&Team>| -> String {
        let days_in_group =
            || unassigned.iter().filter(move |days| (days.table.as_ref(), days.team.as_ref()) == (table, team));
        let ranges: Vec<DateRange> = days_in_group().map(UnassignedDays::range).collect();
        let cause = match team {
            None => "outside every team's date range".to_owned(),
            Some(team) => format!("in the date range of team {team}, but none of its nodes has the files"),
        };
        let rows = match days_in_group().map(|days| days.rows).sum::<Option<u64>>() {
            Some(rows) => plural(format_count(rows), "row"),
            None => "row count unknown".to_owned(),
        };
        let table_suffix = table.map(|table| format!(" of {table}")).unwrap_or_default();
        format!("{cause}: {}{table_suffix}, {rows}", date_summary::format_ranges(&ranges))
    };
    groups.into_iter().map(|(table, team)| (team, format_line(table, team))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_dates_with_cause_and_row_count() {
        let days = |from: &str, to: &str, team: Option<&str>, rows| UnassignedDays {
            table: None,
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            team: team.map(Team::from),
            rows,
        };
        let first = days("2020-09-25", "2020-09-25", None, Some(5));
        let second = days("2020-10-01", "2020-10-09", None, Some(1_000));
        let green_days = days("2020-08-11", "2020-08-11", Some("green"), None);
        let other_table_days = UnassignedDays { table: Some("other".to_owned()), ..second.clone() };
        let render = |unassigned: &[UnassignedDays]| {
            summary_lines(unassigned).into_iter().map(|(_, line)| line).collect::<Vec<_>>()
        };
        assert!(render(&[]).is_empty());
        assert_eq!(
            render(&[green_days, first, second, other_table_days]),
            [
                "outside every team's date range: 2020-09-25 2020-10-01 to 2020-10-09, 1,005 rows",
                "in the date range of team green, but none of its nodes has the files: 2020-08-11, row count unknown",
                "outside every team's date range: 2020-10-01 to 2020-10-09 of other, 1,000 rows",
            ]
        );
    }
}
