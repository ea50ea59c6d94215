//! The JSON file that describes a load of several sources, each with its own team, queries and pace.
//!
//! Times are seconds since the start of the run, including its warm-up. `docs/teach/load.md` has an example.

use std::time::Duration;

use serde::Deserialize;

use crate::schedule::{Pace, Timing};

/// The maximum number of requests in a run. All are kept in memory to compute exact percentiles.
pub const REQUESTS_MAX: u64 = 1_000_000;
/// The maximum number of sources. Each has two threads.
const SOURCES_MAX: usize = 64;
/// The maximum concurrency of a closed loop, which then has 100 connections.
const CONCURRENCY_MAX: usize = 10_000;
/// The maximum of any time in a workload: one day.
pub(crate) const SECONDS_MAX: f64 = 86_400.0;

/// A load of several sources.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    pub sources: Vec<Source>,
    /// How long to wait for results after the last source has finished.
    pub grace_s: Option<f64>,
}

/// A stream of requests of one team.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub team: Option<String>,
    /// The name under which all of the source's queries are reported. By default, each is named after its text.
    pub kind: Option<String>,
    /// Range queries, as arguments of `overlay query`.
    #[serde(default)]
    pub query: Vec<String>,
    #[serde(default)]
    pub sql: Vec<String>,
    /// The expected row count of each result.
    pub expect: Option<u64>,
    pace: Pace,
    #[serde(default)]
    from_s: f64,
    until_s: f64,
    pub timeout_s: Option<f64>,
    /// Sources with the same number act as one client. The default is the source's index.
    pub client: Option<usize>,
}

impl Workload {
    /// Parses and validates a workload.
    ///
    /// # Errors
    ///
    /// Returns a description of the first malformed value or exceeded limit.
    pub fn parse(text: &str) -> Result<Workload, String> {
        let mut workload: Workload = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if !(1..=SOURCES_MAX).contains(&workload.sources.len()) {
            return Err(format!("expected 1 to {SOURCES_MAX} sources, found {}", workload.sources.len()));
        }
        check_seconds("grace_s", workload.grace_s)?;
        // The request count of a closed loop is unknown in advance, so each source gets an equal part of the limit.
        let requests_max = REQUESTS_MAX / workload.sources.len() as u64;
        for (index, source) in workload.sources.iter_mut().enumerate() {
            source.validate(requests_max).map_err(|reason| format!("sources[{index}]: {reason}"))?;
            if let Pace::Closed { requests, .. } = &mut source.pace {
                requests.get_or_insert(requests_max);
            }
        }
        Ok(workload)
    }
}

impl Source {
    /// Returns the pace and the active period.
    pub fn timing(&self) -> Timing {
        let from = Duration::from_secs_f64(self.from_s);
        Timing { pace: self.pace, from, until: Duration::from_secs_f64(self.until_s) }
    }

    fn validate(&self, requests_max: u64) -> Result<(), String> {
        check_seconds("until_s", Some(self.until_s))?;
        check_seconds("timeout_s", self.timeout_s)?;
        if !(0.0..self.until_s).contains(&self.from_s) {
            return Err(format!("from_s is {}, but must be at least 0 and less than until_s", self.from_s));
        }
        // Records are written as CSV without quoting.
        if let Some(name) = self.team.iter().chain(&self.kind).find(|name| name.contains([',', '\n', '\r'])) {
            return Err(format!("the name {name:?} contains a comma or a line break"));
        }
        let requests = match self.pace {
            Pace::Poisson { rate } | Pace::Steady { rate } if rate > 0.0 => rate * (self.until_s - self.from_s),
            Pace::Poisson { rate } | Pace::Steady { rate } => {
                return Err(format!("rate is {rate}, but must be above 0"));
            }
            Pace::Closed { concurrency, .. } if !(1..=CONCURRENCY_MAX).contains(&concurrency) => {
                return Err(format!("concurrency is {concurrency}, but must be 1 to {CONCURRENCY_MAX}"));
            }
            Pace::Closed { .. } if self.from_s > 0.0 => return Err("a closed loop cannot have from_s".to_owned()),
            Pace::Closed { requests, .. } => requests.unwrap_or(0) as f64,
        };
        if requests > requests_max as f64 {
            return Err(format!("{requests:.0} requests exceed the limit of {requests_max} per source"));
        }
        Ok(())
    }
}

fn check_seconds(name: &str, seconds: Option<f64>) -> Result<(), String> {
    match seconds {
        Some(seconds) if seconds <= 0.0 || seconds > SECONDS_MAX => {
            Err(format!("{name} is {seconds}, but must be above 0 and at most {SECONDS_MAX}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses a workload of one valid source in which `field` has been set to `value`.
    fn parse_with(field: &str, value: Value) -> Result<Workload, String> {
        let mut source = json!({ "pace": { "steady": { "rate": 20 } }, "until_s": 3 });
        source[field] = value;
        Workload::parse(&json!({ "sources": [source] }).to_string())
    }

    #[test]
    fn parses_open_and_closed_loops() {
        let timing = |field, value| parse_with(field, value).unwrap().sources[0].timing();
        let from = Duration::from_millis(500);
        let until = Duration::from_secs(3);
        assert_eq!(timing("from_s", json!(0.5)), Timing { pace: Pace::Steady { rate: 20.0 }, from, until });
        let closed = timing("pace", json!({ "closed": { "concurrency": 8 } }));
        assert_eq!(closed.pace, Pace::Closed { concurrency: 8, requests: Some(REQUESTS_MAX) });
    }

    #[test]
    fn rejects_invalid_values_with_reason() {
        for (field, value, expected) in [
            ("rate", json!(5), "unknown field"),
            ("until_s", json!(1e300), "sources[0]: until_s"),
            ("from_s", json!(-1), "from_s is -1"),
            ("timeout_s", json!(0), "timeout_s is 0"),
            ("kind", json!("a,b"), "comma"),
            ("pace", json!({ "poisson": { "rate": 0 } }), "rate is 0"),
            ("pace", json!({ "poisson": { "rate": 1e6 } }), "exceed the limit"),
            ("pace", json!({ "closed": { "concurrency": 0 } }), "concurrency is 0"),
        ] {
            let error = parse_with(field, value).unwrap_err();
            assert!(error.contains(expected), "{field}: {error}");
        }
        assert!(Workload::parse(r#"{ "sources": [] }"#).unwrap_err().contains("found 0"));
    }
}
