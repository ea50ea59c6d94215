//! The checks that decide whether a result is correct. Each generates its statement from [`Choices`], so that any
//! failure can be shrunk.

use std::rc::Rc;

use super::choices::Choices;
use super::engine::{EngineUnderTest, LocalEngine};
use super::identities::sum_identity;
use super::oracles::SqlOracle;
use super::queries::{Statement, statement};
use super::shrink::Failure;

/// Optimizer rules that cannot be disabled, because some plans are not executable or not correct without them.
const REQUIRED_RULES: [&str; 12] = [
    // DISTINCT, comparisons with ANY and ALL, and subqueries become aggregates and joins.
    "replace_distinct_aggregate",
    "rewrite_set_comparison",
    "decorrelate_predicate_subquery",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    // Only an equi-join implements the NULL semantics of NOT IN.
    "extract_equijoin_predicate",
    // Some functions, such as coalesce, are rewritten to others.
    "simplify_expressions",
    // Without its LIMIT, a sort below a join is removed.
    "push_down_limit",
    // Chooses the partition mode of each join, which is undecided until then.
    "join_selection",
    // Our own rule, which prevents incorrect inferences about joins and aggregates.
    "fewer_claims",
    // These insert the sorts and exchanges that plans require.
    "OutputRequirements",
    "EnsureRequirements",
];

/// Fragments of the errors for unsupported features and exhausted memory. These errors do not count as wrong results.
const UNSUPPORTED_ERRORS: [&str; 2] = ["not supported", "Resources exhausted"];

/// Fragments of errors that also contain "not supported", but that no generated statement may cause.
const UNEXPECTED_REJECTIONS: [&str; 8] = [
    "invalid partial aggregate",
    "unit not supported",
    "recursive queries",
    "regular expression must be a string constant",
    "fixed-size types",
    "NATURAL RIGHT JOIN",
    "parameter values of type",
    "is not supported; remove it",
];

pub enum Verdict {
    Correct,
    /// There is no reference result; the string gives the reason.
    Inconclusive(String),
    /// The statement is valid, and we reject it as unsupported.
    Unsupported(Failure),
    Wrong(Failure),
}

pub fn wrong_verdict(statement: &str, kind: &str, detail: String) -> Verdict {
    Verdict::Wrong(Failure { statement: statement.to_owned(), kind: kind.to_owned(), detail })
}

/// Classifies the error of a statement that should have succeeded.
pub fn unexpected_error(statement: &str, error: String) -> Verdict {
    // Drop names, numbers and the quoted statement, so that errors of the same kind compare equal.
    let unquoted: String = error.lines().next().unwrap_or_default().split(['"', '\'', '`']).step_by(2).collect();
    let words =
        unquoted.split([' ', ':', '(']).filter(|word| !word.is_empty() && word.chars().all(char::is_alphabetic));
    let kind = format!("error: {}", words.take(10).collect::<Vec<_>>().join(" "));
    let is_unsupported = UNSUPPORTED_ERRORS.iter().any(|pattern| error.contains(pattern))
        && !UNEXPECTED_REJECTIONS.iter().any(|pattern| error.contains(pattern));
    let failure = Failure { statement: statement.to_owned(), kind, detail: error };
    if is_unsupported { Verdict::Unsupported(failure) } else { Verdict::Wrong(failure) }
}

/// Runs a statement in its time zone on Overlay and on an oracle. Compares the values, and also the column types of
/// dates and times.
pub fn check_with_oracle(statement: &Statement, engine: &mut EngineUnderTest, oracle: &mut SqlOracle) -> Verdict {
    let Statement { sql, reference, is_ordered, time_zone, topic, tolerance } = statement;
    let name = oracle.name;
    let expected = match oracle.query(time_zone, reference.as_ref().unwrap_or(sql)) {
        Ok(expected) => expected,
        Err(error) => return Verdict::Inconclusive(format!("{name}: {}", error.split('"').next().unwrap_or_default())),
    };
    let replay_sql = if *time_zone == "UTC" { sql.clone() } else { format!("SET TIME ZONE '{time_zone}'; {sql}") };
    let actual = match engine.query_in_time_zone(time_zone, sql) {
        Ok(actual) => actual,
        Err(error) => return unexpected_error(&replay_sql, error),
    };
    match (expected.type_difference(&actual), expected.difference_with_tolerance(*tolerance, &actual, *is_ordered)) {
        (Some(difference), _) => wrong_verdict(&replay_sql, &format!("{topic}: types differ from {name}"), difference),
        (_, Some(difference)) => wrong_verdict(&replay_sql, &format!("{topic}: rows differ from {name}"), difference),
        _ => Verdict::Correct,
    }
}

/// Compares with DuckDB. Unlike [`RuleCheck`], this finds bugs that affect every plan.
pub fn check_with_duckdb(choices: &mut Choices, engine: &EngineUnderTest, duckdb: &mut SqlOracle) -> Verdict {
    let Statement { sql, is_ordered, .. } = statement(choices);
    let expected = match duckdb.query("UTC", &sql) {
        Ok(expected) => expected.without_time_types(),
        Err(error) => return Verdict::Inconclusive(format!("DuckDB: {error}")),
    };
    match engine.query(&sql) {
        Ok(actual) => match expected.difference(&actual, is_ordered) {
            Some(difference) => wrong_verdict(&sql, "rows differ from DuckDB", difference),
            None => Verdict::Correct,
        },
        Err(error) => unexpected_error(&sql, error),
    }
}

/// Compares a planner that has all optimizer rules with planners that lack some.
pub struct RuleCheck {
    full_planner: Rc<EngineUnderTest>,
    /// A description of the disabled rules, and the planner without them. The first lacks all optional rules; each of
    /// the others lacks one.
    reduced_planners: Vec<(String, EngineUnderTest)>,
}

impl RuleCheck {
    pub fn new(engine: Rc<EngineUnderTest>, rules: &[&str]) -> RuleCheck {
        let optional_rules = rules.iter().filter(|rule| !REQUIRED_RULES.contains(rule)).map(|rule| (*rule).to_owned());
        let optional_rules: Vec<String> = optional_rules.collect();
        let mut reduced_planners = vec![("any optional rule".to_owned(), engine.without_rules(&optional_rules))];
        reduced_planners.extend(optional_rules.into_iter().map(|rule| (rule.clone(), engine.without_rules(&[rule]))));
        RuleCheck { full_planner: engine, reduced_planners }
    }

    /// Returns the number of reduced planners.
    pub fn count(&self) -> usize {
        self.reduced_planners.len()
    }

    pub fn check(&self, choices: &mut Choices, variant: usize) -> Verdict {
        let Statement { sql, is_ordered, .. } = statement(choices);
        let (rule, planner) = &self.reduced_planners[variant];
        match (self.full_planner.query(&sql), planner.query(&sql)) {
            (Ok(with_rules), Ok(without_rules)) => match without_rules.difference(&with_rules, is_ordered) {
                Some(difference) => wrong_verdict(&sql, &format!("rows differ without {rule}"), difference),
                None => Verdict::Correct,
            },
            // The plan may need the rule, which does not make the result wrong.
            (_, Err(error)) => Verdict::Inconclusive(error),
            (Err(error), Ok(_)) => wrong_verdict(&sql, &format!("succeeds only without {rule}"), error),
        }
    }
}

/// Compares distributed execution with `--local`. Unless `all_reachable` is set, an error that reports missing
/// partitions is also accepted.
pub fn check_distributed(
    choices: &mut Choices,
    local: &LocalEngine,
    distributed: &EngineUnderTest,
    all_reachable: bool,
) -> Verdict {
    let Statement { sql, is_ordered, .. } = statement(choices);
    match (local.query(&sql), distributed.query(&sql)) {
        (Ok(expected), Ok(actual)) => match expected.difference(&actual, is_ordered) {
            Some(difference) => wrong_verdict(&sql, "rows differ from --local", difference),
            None => Verdict::Correct,
        },
        (Err(error), _) => Verdict::Inconclusive(error),
        (_, Err(error)) if !all_reachable && error.contains(" missing") => {
            Verdict::Inconclusive("a lost node's partitions are reported missing".to_owned())
        }
        (_, Err(error)) => unexpected_error(&sql, error),
    }
}

/// Checks that the parts of a generated identity add up to the total.
pub fn check_identity(choices: &mut Choices, engine: &EngineUnderTest) -> Verdict {
    let identity = sum_identity(choices);
    let mut counts = Vec::new();
    for sql in [&identity.total].into_iter().chain(&identity.parts) {
        let sql = &choices.names.translate(sql);
        match engine.query(sql) {
            Ok(result) => counts.push(result.number()),
            Err(error) => return unexpected_error(sql, error),
        }
    }
    if counts[0] == counts[1..].iter().sum::<f64>() {
        return Verdict::Correct;
    }
    wrong_verdict(
        &identity.parts[0],
        "parts do not add up",
        format!("{counts:?} are the results of {} and {:?}", identity.total, identity.parts),
    )
}
