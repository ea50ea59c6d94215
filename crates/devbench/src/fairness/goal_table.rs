//! The goals as a table. One that is missed is printed like one that is met.

use overlay::cli::support::TextTable;

use super::goals::Goal;

/// The goals of each strategy side by side; those of the first decide which lines there are.
pub fn table(columns: &[(&str, Vec<Goal>)]) -> String {
    let header: Vec<String> = columns.iter().flat_map(|(name, _)| [format!(">{name}"), String::new()]).collect();
    let mut names = vec!["scenario", "figure", ">to reach"];
    names.extend(header.iter().map(String::as_str));
    let mut table = TextTable::new(&names);
    let Some((_, first)) = columns.first() else { return String::new() };
    for goal in first {
        let sign = if goal.at_least { "≥" } else { "≤" };
        let mut row =
            vec![goal.scenario.to_owned(), goal.key.to_owned(), format!("{sign} {}", shown(goal.key, goal.bound))];
        for (_, goals) in columns {
            // A bound may depend on the strategy's own figures, so each is judged by its own.
            match goals.iter().find(|other| (other.scenario, other.key) == (goal.scenario, goal.key)) {
                Some(other) => {
                    row.push(shown(other.key, other.value));
                    row.push(if other.is_met() { "✓" } else { "✗" }.to_owned());
                }
                None => row.extend([String::new(), String::new()]),
            }
        }
        table.row(row);
    }
    table.render()
}

fn shown(key: &str, value: f64) -> String {
    match key {
        _ if value.is_infinite() => "never".to_owned(),
        _ if key.contains("bytes") => format!("{:.0} MiB", value / f64::from(1 << 20)),
        _ if key.ends_with("_ms") => format!("{value:.1} ms"),
        _ if key.ends_with("_s") => format!("{value:.2} s"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::fairness::goals::StrategyFigures;

    use super::*;

    #[test]
    fn strategies_stand_side_by_side() {
        let ours =
            StrategyFigures { freed_p99_ms: Some(12.0), goodput_ratio_fifo: Some(0.98), ..StrategyFigures::default() };
        let fifo = StrategyFigures { freed_p99_ms: Some(112.0), ..StrategyFigures::default() };
        let text = table(&[("ours", ours.goals()), ("fifo", fifo.goals())]);
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["conservation", "goodput_ratio_fifo", "≥", "0.970", "0.980", "✓"]);
        assert_eq!(lines[2], ["cancel", "freed_p99_ms", "≤", "100.0", "ms", "12.0", "ms", "✓", "112.0", "ms", "✗"]);
        assert_eq!(ours.json()["cancel"]["freed_p99_ms"], 12.0);
        assert!(!ours.json().contains_key("weights"), "what was not run is not told");
    }
}
