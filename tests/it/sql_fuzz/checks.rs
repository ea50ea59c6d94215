//! Who says whether an answer is right. Each judge makes its statement from choices, so that any failure can be made
//! small.

use std::rc::Rc;

use super::choices::Choices;
use super::engine::{Local, Ours};
use super::identities::sum;
use super::oracles::SqlOracle;
use super::queries::{Statement, statement};
use super::shrink::Failure;

/// Optimizer rules that planning cannot do without, because they give a physical form to what has none.
const NEEDED_RULES: [&str; 12] = [
    // DISTINCT, comparisons with ANY and ALL, and subqueries become aggregates and joins.
    "replace_distinct_aggregate",
    "rewrite_set_comparison",
    "decorrelate_predicate_subquery",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    // Only a join by a key knows what NOT IN means where a value is NULL.
    "extract_equijoin_predicate",
    // Some functions, such as coalesce, are written out as others.
    "simplify_expressions",
    // A sort that does not know of the LIMIT above it is left out below a join.
    "push_down_limit",
    // How a join divides its sides is left open until then.
    "join_selection",
    // Ours, against wrong conclusions about joins and totals.
    "fewer_claims",
    // Sorts and exchanges stand where plans need them.
    "OutputRequirements",
    "EnsureRequirements",
];

/// What the planner says that it cannot do, or that has no room here; there is no answer then, and so no wrong one.
const CANNOT: [&str; 2] = ["not supported", "Resources exhausted"];

pub enum Verdict {
    Right,
    /// Nothing can be said of it.
    Open(String),
    /// The statement is valid, and we reject it as unsupported.
    Unsupported(Failure),
    Wrong(Failure),
}

fn wrong(statement: &str, kind: &str, detail: String) -> Verdict {
    Verdict::Wrong(Failure { statement: statement.to_owned(), kind: kind.to_owned(), detail })
}

/// A statement that should have been answered and was not.
fn refused(statement: &str, error: String) -> Verdict {
    // Names, numbers and the quoted statement are left out, so that errors of one kind are equal.
    let unquoted: String = error.lines().next().unwrap_or_default().split(['"', '\'', '`']).step_by(2).collect();
    let words =
        unquoted.split([' ', ':', '(']).filter(|word| !word.is_empty() && word.chars().all(char::is_alphabetic));
    let kind = format!("error: {}", words.take(10).collect::<Vec<_>>().join(" "));
    let is_unsupported = CANNOT.iter().any(|cannot| error.contains(cannot));
    let failure = Failure { statement: statement.to_owned(), kind, detail: error };
    if is_unsupported { Verdict::Unsupported(failure) } else { Verdict::Wrong(failure) }
}

/// Compares values, and the types of dates and times, with those of an oracle in the statement's time zone.
pub fn by_oracle(statement: &Statement, ours: &mut Ours, oracle: &mut SqlOracle) -> Verdict {
    let (Statement { sql, in_order, zone, topic, tolerance }, name) = (statement, oracle.name);
    let right = match oracle.answer(zone, sql) {
        Ok(right) => right,
        Err(error) => return Verdict::Open(format!("{name}: {}", error.split('"').next().unwrap_or_default())),
    };
    let shown = if *zone == "UTC" { sql.clone() } else { format!("SET TIME ZONE '{zone}'; {sql}") };
    let given = match ours.answer_in(zone, sql) {
        Ok(given) => given,
        Err(error) => return refused(&shown, error),
    };
    match (right.type_difference(&given), right.difference_beyond(*tolerance, &given, *in_order)) {
        (Some(difference), _) => wrong(&shown, &format!("{topic}: other types than {name}"), difference),
        (_, Some(difference)) => wrong(&shown, &format!("{topic}: other rows than {name}"), difference),
        _ => Verdict::Right,
    }
}

/// DuckDB alone sees what is wrong whatever the planner does.
pub fn by_duckdb(choices: &mut Choices, ours: &Ours, duckdb: &mut SqlOracle) -> Verdict {
    let Statement { sql, in_order, .. } = statement(choices);
    let right = match duckdb.answer("UTC", &sql) {
        Ok(right) => right.without_time_types(),
        Err(error) => return Verdict::Open(format!("DuckDB: {error}")),
    };
    match ours.answer(&sql) {
        Ok(given) => match right.difference(&given, in_order) {
            Some(difference) => wrong(&sql, "other rows than DuckDB", difference),
            None => Verdict::Right,
        },
        Err(error) => refused(&sql, error),
    }
}

/// The same statement through planners with all rules and with fewer.
pub struct Rules {
    all: Rc<Ours>,
    /// What is left out, and the planner without it: first every rule that can be, then each alone.
    fewer: Vec<(String, Ours)>,
}

impl Rules {
    pub fn new(ours: Rc<Ours>, rules: &[&str]) -> Rules {
        let optional = rules.iter().filter(|rule| !NEEDED_RULES.contains(rule)).map(|rule| (*rule).to_owned());
        let optional: Vec<String> = optional.collect();
        let mut fewer = vec![("any optional rule".to_owned(), ours.without_rules(&optional))];
        fewer.extend(optional.into_iter().map(|rule| (rule.clone(), ours.without_rules(&[rule]))));
        Rules { all: ours, fewer }
    }

    /// How many planners there are to compare with.
    pub fn count(&self) -> usize {
        self.fewer.len()
    }

    pub fn judge(&self, choices: &mut Choices, left_out: usize) -> Verdict {
        let Statement { sql, in_order, .. } = statement(choices);
        let (rule, planner) = &self.fewer[left_out];
        match (self.all.answer(&sql), planner.answer(&sql)) {
            (Ok(given), Ok(without)) => match without.difference(&given, in_order) {
                Some(difference) => wrong(&sql, &format!("other rows than without {rule}"), difference),
                None => Verdict::Right,
            },
            // A plan may need the rule; that says nothing of the answer.
            (_, Err(error)) => Verdict::Open(error),
            (Err(error), Ok(_)) => wrong(&sql, &format!("an answer only without {rule}"), error),
        }
    }
}

/// Holders give what `--local` gives; unless some day `is_whole` no more, and that is said.
pub fn by_holders(choices: &mut Choices, local: &Local, spread: &Ours, is_whole: bool) -> Verdict {
    let Statement { sql, in_order, .. } = statement(choices);
    match (local.answer(&sql), spread.answer(&sql)) {
        (Ok(right), Ok(given)) => match right.difference(&given, in_order) {
            Some(difference) => wrong(&sql, "other rows than --local", difference),
            None => Verdict::Right,
        },
        (Err(error), _) => Verdict::Open(error),
        (_, Err(error)) if !is_whole && error.contains(" missing") => {
            Verdict::Open("a lost holder's days are named".to_owned())
        }
        (_, Err(error)) => refused(&sql, error),
    }
}

pub fn by_sum(choices: &mut Choices, ours: &Ours) -> Verdict {
    let sum = sum(choices);
    let mut counts = Vec::new();
    for sql in [&sum.whole].into_iter().chain(&sum.parts) {
        match ours.answer(sql) {
            Ok(answer) => counts.push(answer.number()),
            Err(error) => return refused(sql, error),
        }
    }
    if counts[0] == counts[1..].iter().sum::<f64>() {
        return Verdict::Right;
    }
    wrong(&sum.parts[0], "parts that do not add up", format!("{counts:?} are {} and {:?}", sum.whole, sum.parts))
}
