//! Renders the goals as a table. Missed goals are shown as prominently as met ones.

use overlay::cli::support::TextTable;

use super::goals::Goal;

/// Renders the strategies side by side. The goals of the first strategy determine the rows.
pub fn render(columns: &[(&str, Vec<Goal>)]) -> String {
    let header: Vec<String> = columns.iter().flat_map(|(name, _)| [format!(">{name}"), String::new()]).collect();
    let mut names = vec!["scenario", "metric", ">goal"];
    names.extend(header.iter().map(String::as_str));
    let mut table = TextTable::new(&names);
    let Some((_, first_goals)) = columns.first() else { return String::new() };
    for goal in first_goals {
        let sign = if goal.is_minimum { "≥" } else { "≤" };
        let mut row = vec![
            goal.scenario.to_owned(),
            goal.key.to_owned(),
            format!("{sign} {}", format_value(goal.key, goal.bound)),
        ];
        for (_, goals) in columns {
            // A bound may depend on a strategy's own measurements, so check each strategy against its own bound.
            match goals.iter().find(|other| (other.scenario, other.key) == (goal.scenario, goal.key)) {
                Some(matching) => {
                    row.push(format_value(matching.key, matching.value));
                    row.push(if matching.is_met() { "✓" } else { "✗" }.to_owned());
                }
                None => row.extend([String::new(), String::new()]),
            }
        }
        table.add_row(row);
    }
    table.render()
}

fn format_value(key: &str, value: f64) -> String {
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
    use crate::fairness::goals::StrategyMetrics;

    use super::*;

    #[test]
    fn renders_strategies_side_by_side() {
        let under_test =
            StrategyMetrics { freed_p99_ms: Some(12.0), goodput_ratio_fifo: Some(0.98), ..StrategyMetrics::default() };
        let fifo = StrategyMetrics { freed_p99_ms: Some(112.0), ..StrategyMetrics::default() };
        let text = render(&[("ours", under_test.goals()), ("fifo", fifo.goals())]);
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["conservation", "goodput_ratio_fifo", "≥", "0.970", "0.980", "✓"]);
        assert_eq!(lines[2], ["cancel", "freed_p99_ms", "≤", "100.0", "ms", "12.0", "ms", "✓", "112.0", "ms", "✗"]);
        assert_eq!(under_test.to_json()["cancel"]["freed_p99_ms"], 12.0);
        assert!(!under_test.to_json().contains_key("weights"), "scenarios that did not run are omitted");
    }
}
