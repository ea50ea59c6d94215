//! The days that no answer has, in words.

use overlay_core::api::response::LeftOutDays;
use overlay_core::plural::plural;
use overlay_core::{DateRange, Team, date_summary};

use super::table::grouped;

/// A line for each reason and table: why, which days, how many rows; with the team whose days they are.
pub fn lines(left_out: &[LeftOutDays]) -> Vec<(Option<&Team>, String)> {
    let mut reasons: Vec<_> = left_out.iter().map(|days| (days.table.as_ref(), days.team.as_ref())).collect();
    reasons.sort_unstable();
    reasons.dedup();
    let line = |table: Option<&String>, team: Option<&Team>| -> String {
        let of_team = || left_out.iter().filter(move |days| (days.table.as_ref(), days.team.as_ref()) == (table, team));
        let ranges: Vec<DateRange> = of_team().map(LeftOutDays::range).collect();
        let why = match team {
            None => "not in any team's dates".to_owned(),
            Some(team) => format!("in the dates of {team}, but none of its nodes has their files"),
        };
        let rows = match of_team().map(|days| days.rows).sum::<Option<u64>>() {
            Some(rows) => plural(grouped(rows), "row"),
            None => "not counted".to_owned(),
        };
        let of_table = table.map(|table| format!(" of {table}")).unwrap_or_default();
        format!("{why}: {}{of_table}, {rows}", date_summary::named(&ranges))
    };
    reasons.into_iter().map(|(table, team)| (team, line(table, team))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_named_with_their_rows_and_the_reason() {
        let days = |from: &str, to: &str, team: Option<&str>, rows| LeftOutDays {
            table: None,
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            team: team.map(Team::from),
            rows,
        };
        let (first, second) =
            (days("20200925", "20200925", None, Some(5)), days("20201001", "20201009", None, Some(1_000)));
        let of_green = days("20200811", "20200811", Some("green"), None);
        let of_other = LeftOutDays { table: Some("other".to_owned()), ..second.clone() };
        let said = |left_out: &[LeftOutDays]| lines(left_out).into_iter().map(|(_, line)| line).collect::<Vec<_>>();
        assert!(said(&[]).is_empty());
        assert_eq!(
            said(&[of_green, first, second, of_other]),
            [
                "not in any team's dates: 20200925 20201001 to 20201009, 1,005 rows",
                "in the dates of green, but none of its nodes has their files: 20200811, not counted",
                "not in any team's dates: 20201001 to 20201009 of other, 1,000 rows",
            ]
        );
    }
}
