//! Counts the verdicts of a run and lists its failures by kind, shortest statement first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::STATEMENTS_MAX;
use super::checks::Verdict;
use super::choices::Choices;
use super::scope::OBSERVATION_COLUMNS;
use super::shrink::{Failure, shrink};

/// The maximum number of statements that are shrunk and shown for each kind of failure. The others are only counted.
const SHOWN_MAX: usize = 5;
/// The maximum number of characters shown of a statement or an error.
const WIDTH_MAX: usize = 600;

/// A function that generates a statement and checks it. Its arguments are the seed, the index of the check, and the
/// choices.
pub type CheckFn<'a> = &'a mut dyn FnMut(u64, usize, &mut Choices) -> Verdict;

#[derive(Default)]
pub struct Report {
    pub correct: usize,
    /// For each reason why there was no reference result: its count, and the first seed with that reason.
    inconclusive: BTreeMap<String, (usize, u64)>,
    pub unsupported: Vec<Finding>,
    pub wrong: Vec<Finding>,
    /// The time that was spent on shrinking.
    pub shrink_time: Duration,
}

/// A failure, with the seed and the number of the check that reproduce it.
pub struct Finding {
    seed: u64,
    check: usize,
    failure: Failure,
}

impl Report {
    /// Runs the checks `0..checks` for each seed, then shrinks failures for at most `shrink_time`.
    pub fn collect(
        seeds: impl Iterator<Item = u64>,
        checks: usize,
        shrink_time: Duration,
        run_check: CheckFn,
    ) -> Report {
        let mut report = Report::default();
        for (seed, check) in seeds.flat_map(|seed| (0..checks).map(move |check| (seed, check))) {
            match run_check(seed, check, &mut Choices::seeded(seed)) {
                Verdict::Correct => report.correct += 1,
                Verdict::Inconclusive(reason) => {
                    report.inconclusive.entry(reason.chars().take(80).collect()).or_insert((0, seed)).0 += 1
                }
                Verdict::Unsupported(failure) => report.unsupported.push(Finding { seed, check, failure }),
                Verdict::Wrong(failure) => report.wrong.push(Finding { seed, check, failure }),
            }
        }
        let start = Instant::now();
        report.shrink(shrink_time, run_check);
        report.shrink_time = start.elapsed();
        report
    }

    /// Shrinks the shortest failures of each kind in turn, except those that resemble one that was already shrunk.
    fn shrink(&mut self, time: Duration, run_check: CheckFn) {
        let deadline = Instant::now() + time;
        self.wrong.sort_by_key(|finding| finding.failure.statement.len());
        let mut kinds = BTreeMap::<String, Vec<&mut Finding>>::new();
        for finding in &mut self.wrong {
            kinds.entry(finding.failure.kind.clone()).or_default().push(finding);
        }
        let time_per_failure = time / (2 * kinds.len().max(3)) as u32;
        for _ in 0..SHOWN_MAX {
            for findings in kinds.values_mut().filter(|findings| !findings.is_empty() && Instant::now() < deadline) {
                let Finding { seed, check, failure } = findings.remove(0);
                let mut fails = |choices: &mut Choices| match run_check(*seed, *check, choices) {
                    Verdict::Wrong(failure) => Some(failure),
                    _ => None,
                };
                let mut choices = Choices::seeded(*seed);
                if let Some(reproduced) = fails(&mut choices) {
                    *failure = shrink(choices, reproduced, time_per_failure, &mut fails);
                }
                let shrunk_keywords = keywords(failure);
                findings.retain(|finding| !shrunk_keywords.is_subset(&keywords(&finding.failure)));
            }
        }
    }

    pub fn merge(&mut self, other: Report) {
        self.correct += other.correct;
        self.shrink_time += other.shrink_time;
        for (reason, (count, first_seed)) in other.inconclusive {
            self.inconclusive.entry(reason).or_insert((0, first_seed)).0 += count;
        }
        self.unsupported.extend(other.unsupported);
        self.wrong.extend(other.wrong);
    }

    /// Prints the report, and panics if a result was wrong.
    pub fn print_and_assert(&self) {
        println!("\nWITHOUT A REFERENCE RESULT");
        for (reason, (count, seed)) in &self.inconclusive {
            println!("{count:5} {reason} [{}]", replay_settings(*seed));
        }
        println!("\nREJECTED AS UNSUPPORTED");
        print_by_kind(&self.unsupported, 1);
        println!("\nWRONG");
        print_by_kind(&self.wrong, SHOWN_MAX);
        let inconclusive: usize = self.inconclusive.values().map(|(count, _)| count).sum();
        let correct = self.correct;
        let wrong = self.wrong.len();
        let unsupported = self.unsupported.len();
        println!(
            "\n{correct} right, {wrong} wrong, {unsupported} unsupported, {inconclusive} without a reference result"
        );
        assert!(wrong == 0, "{wrong} results are wrong");
    }
}

/// Prints the findings, most frequent kind first. A statement is omitted if it contains all keywords of a shorter one
/// that was printed.
fn print_by_kind(findings: &[Finding], shown_max: usize) {
    let mut kinds = BTreeMap::<&str, Vec<&Finding>>::new();
    findings.iter().for_each(|finding| kinds.entry(&finding.failure.kind).or_default().push(finding));
    let mut kinds: Vec<_> = kinds.into_iter().collect();
    kinds.sort_by_key(|(_, findings)| std::cmp::Reverse(findings.len()));
    let truncate = |text: &str| text.lines().next().unwrap_or_default().chars().take(WIDTH_MAX).collect::<String>();
    for (kind, mut findings) in kinds {
        println!("{:5} {kind}", findings.len());
        // An error names its cause, so further statements add little.
        let shown_max = if kind.starts_with("error") { shown_max.min(2) } else { shown_max };
        findings.sort_by_key(|finding| finding.failure.statement.len());
        for _ in 0..shown_max {
            let Some(&Finding { seed, failure, .. }) = findings.first() else { break };
            let count_before = findings.len();
            let shown_words = keywords(failure);
            findings.retain(|finding| !shown_words.is_subset(&keywords(&finding.failure)));
            let statement = &failure.statement;
            let detail = truncate(&failure.detail);
            let alike = count_before - findings.len();
            println!("      {statement}\n          {detail} [{alike} alike; {}]", replay_settings(*seed));
        }
    }
}

/// Returns the keywords, functions and units of the statement, without columns, aliases, numbers and time zones.
fn keywords(failure: &Failure) -> BTreeSet<String> {
    let is_word = |word: &&str| word.len() > 1 && word.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    let is_column = |word: &&str| OBSERVATION_COLUMNS.iter().any(|(column, _)| column == word);
    let statement = failure.statement.replacen("SET TIME ZONE", "SET", 1);
    let words = statement.split(|c: char| !c.is_alphanumeric() && !"_/".contains(c));
    words.filter(|word| is_word(word) && !is_column(word)).map(str::to_owned).collect()
}

/// Returns the environment that repeats the statement of a seed.
fn replay_settings(seed: u64) -> String {
    format!("OVERLAY_SEED={} OVERLAY_STATEMENTS={}", seed / STATEMENTS_MAX, seed % STATEMENTS_MAX)
}
