//! The arguments of `overlay bench` without a subcommand.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Parser};
use overlay_bench::schedule::WeightedChoice;
use overlay_bench::workload::REQUESTS_MAX;
use overlay_core::Team;
use overlay_core::api::request::QueryKind;
use overlay_core::time_zone::TimeZone;

use super::request::MixQuery;
use crate::cli::arguments::{RangeArgs, SqlArgs, encoding_help, parse_encoding, parse_seconds, seconds_or_zero};
use crate::cli::commands::query::range_query;
use crate::cli::error::{CliError, Exit};

/// The query to run if none is specified.
const DEFAULT_QUERY: &str = "PM2.5 5 35";

#[derive(Debug, Args)]
pub struct LoadArgs {
    /// Closed loop: total number of requests [default: 100]
    #[arg(long, value_name = "N", conflicts_with_all = ["rate", "duration"], value_parser = clap::value_parser!(u64).range(1..=REQUESTS_MAX))]
    pub requests: Option<u64>,
    /// Closed loop: number of concurrent requests; each starts when another finishes [default: 10]
    #[arg(long, value_name = "C", conflicts_with_all = ["rate", "duration"], value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub concurrency: Option<u64>,
    /// Open loop: requests per second, at random times; latency is measured from each request's scheduled time
    #[arg(long, value_name = "R", value_parser = parse_positive)]
    pub rate: Option<f64>,
    /// Open loop: duration of the run [default: 10]
    #[arg(long, value_name = "SECONDS", requires = "rate", value_parser = parse_seconds)]
    pub duration: Option<f64>,
    /// JSON file with several sources of requests, each with its own team, queries and pace
    #[arg(long, value_name = "FILE", conflicts_with_all = ["requests", "concurrency", "rate", "duration", "teams", "query", "sql", "expect"])]
    pub workload: Option<PathBuf>,
    /// Team to bill, with its relative share of the requests; may be repeated [default: none]
    #[arg(long = "as", value_name = "TEAM[=WEIGHT]", value_parser = parse_team)]
    pub teams: Vec<(String, f64)>,
    /// Arguments for `overlay query`; may be repeated, and all queries run equally often [default: "PM2.5 5 35"]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub query: Vec<String>,
    /// SQL statement to run; may be repeated
    #[arg(long, value_name = "STATEMENT")]
    pub sql: Vec<String>,
    /// Session time zone of --sql; a --query takes its own --tz
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    pub time_zone: TimeZone,
    /// Expected row count of each result [default: that of a complete result fetched before the run]
    #[arg(long, value_name = "ROWS")]
    pub expect: Option<u64>,
    /// Apply the load for this long before measuring
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = seconds_or_zero)]
    pub warm_up: f64,
    /// Time limit for each request
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse_seconds)]
    pub timeout: f64,
    /// Retry rejected requests after the delay that the Leader suggests, instead of counting them as rejected
    #[arg(long)]
    pub retry: bool,
    /// Open loop: maximum number of requests in flight; further requests are counted as unissued
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub outstanding: u64,
    #[arg(long, default_value = overlay_core::api::request::DEFAULT_ENCODING, value_name = "NAME", value_parser = parse_encoding, help = encoding_help())]
    pub encoding: &'static str,
    /// Interval between updates of the live display
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_seconds)]
    pub update_interval: f64,
    /// Directory for the timestamped text and JSON reports
    #[arg(long, value_name = "DIR", default_value = "logs")]
    pub output_dir: PathBuf,
    /// Write every request to this CSV file: team, kind, due, start and end time in microseconds, rows, status and more
    #[arg(long, value_name = "FILE")]
    pub raw: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// Random seed for arrival times and the choice of teams and queries
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
}

impl LoadArgs {
    /// Returns the weighted choice of teams.
    pub fn team_mix(&self) -> WeightedChoice<Option<Team>> {
        if self.teams.is_empty() {
            return WeightedChoice::single(None);
        }
        let teams = self.teams.iter().map(|(team, weight)| (Some(Team::from(team.as_str())), *weight));
        WeightedChoice::new(teams.collect())
    }

    /// Returns the queries, each named after its text.
    pub fn queries(&self) -> Result<Vec<MixQuery>, CliError> {
        parse_queries(&self.query, &self.sql, self.time_zone, self.expect)
    }
}

/// Parses the given values of `--query`, `--sql`, `--tz` and `--expect`.
pub fn parse_queries(
    ranges: &[String],
    statements: &[String],
    time_zone: TimeZone,
    expected_rows: Option<u64>,
) -> Result<Vec<MixQuery>, CliError> {
    let default_queries = [DEFAULT_QUERY.to_owned()];
    let use_default = ranges.is_empty() && statements.is_empty();
    let texts = if use_default { &default_queries[..] } else { ranges };
    let mut queries = texts.iter().map(|text| parse_range_query(text)).collect::<Result<Vec<_>, _>>()?;
    for sql in statements {
        // Apply the argument validation of `overlay sql`, with the same error messages.
        parse::<SqlArgs>("sql", &[sql])?;
        let name = query_name(sql);
        let kind = QueryKind::Sql(sql.clone());
        queries.push(MixQuery { name, kind, time_zone, limit: None, allow_partial: false, expected_rows: None });
    }
    for query in &mut queries {
        query.expected_rows = expected_rows;
    }
    Ok(queries)
}

fn parse_range_query(text: &str) -> Result<MixQuery, CliError> {
    let args: Vec<&str> = text.split_whitespace().collect();
    let range: RangeArgs = parse("query", &args)?;
    let options = &range.options;
    if options.local || options.output.is_some() || options.format.is_some() || options.team.is_some() {
        let message = format!("--query {text:?}: --local, --output, --format and --as are not allowed inside --query");
        return Err(CliError::new(Exit::USAGE, message).hint("to choose teams, pass --as separately from --query"));
    }
    let time_zone = options.time_zone;
    let limit = options.limit;
    let allow_partial = options.allow_partial;
    Ok(MixQuery {
        name: query_name(text),
        kind: range_query(range)?,
        time_zone,
        limit,
        allow_partial,
        expected_rows: None,
    })
}

/// Parses `args` as the arguments of `command`.
fn parse<T: Args>(command: &'static str, args: &[&str]) -> Result<T, CliError> {
    #[derive(Parser)]
    #[command(no_binary_name = true, disable_help_flag = true)]
    struct ArgsParser<T: Args> {
        #[command(flatten)]
        args: T,
    }
    ArgsParser::try_parse_from(args).map(|parsed| parsed.args).map_err(|error| {
        let rendered = error.to_string();
        let message = rendered.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned();
        CliError::new(Exit::USAGE, format!("--{command} {:?}: {message}", args.join(" ")))
            .hint(format!("see `overlay {command} --help` for the query syntax"))
    })
}

/// Returns a query's name: its text on one line and without commas, so that it can appear in CSV files.
fn query_name(text: &str) -> Arc<str> {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace(',', ";").into()
}

/// Parses a finite number above 0.
pub fn parse_positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() && number > 0.0 => Ok(number),
        _ => Err("expected a number above 0".to_owned()),
    }
}

/// Parses `TEAM` or `TEAM=WEIGHT`.
pub fn parse_team(text: &str) -> Result<(String, f64), String> {
    match text.split_once('=') {
        Some((team, weight)) if !team.is_empty() => Ok((team.to_owned(), parse_positive(weight)?)),
        None if !text.is_empty() => Ok((text.to_owned(), 1.0)),
        _ => Err("expected TEAM or TEAM=WEIGHT".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_load_args(args: &[&str]) -> Result<LoadArgs, CliError> {
        parse("bench", args)
    }

    fn error_for(args: &[&str]) -> String {
        match parse_load_args(args).and_then(|load| load.queries().map(|_| ())) {
            Ok(()) => panic!("{args:?} was accepted"),
            Err(error) => format!("{error:?}"),
        }
    }

    #[test]
    fn parses_queries_like_query_and_sql_commands() {
        let parsed = parse_load_args(&[
            "--as",
            "green=10",
            "--as",
            "pink",
            "--query",
            "no2 -5 0 --limit 7",
            "--sql",
            "SELECT 1, 2",
        ]);
        let parsed = parsed.unwrap();
        assert_eq!(parsed.teams, [("green".to_owned(), 10.0), ("pink".to_owned(), 1.0)]);
        let queries = parsed.queries().unwrap();
        assert_eq!(queries.iter().map(|q| &*q.name).collect::<Vec<_>>(), ["no2 -5 0 --limit 7", "SELECT 1; 2"]);
        let QueryKind::Range(filter) = &queries[0].kind else { panic!("{:?}", queries[0]) };
        assert_eq!((filter.parameter.as_deref(), filter.min, filter.max), (Some("no2"), Some(-5.0), Some(0.0)));
        assert_eq!((queries[0].limit, &queries[1].kind), (Some(7), &QueryKind::Sql("SELECT 1, 2".into())));
        let default = parse_load_args(&["--expect", "9"]).unwrap();
        assert_eq!((default.queries().unwrap().len(), default.queries().unwrap()[0].expected_rows), (1, Some(9)));
    }

    #[test]
    fn rejects_invalid_arguments_with_reason() {
        for (args, expected) in [
            (&["--rate", "5", "--requests", "3"][..], "cannot be used with"),
            (&["--duration", "5"], "required"),
            (&["--workload", "load.json", "--as", "green"], "cannot be used with"),
            (&["--rate", "0"], "above 0"),
            (&["--requests", "0"], "0"),
            (&["--requests", "1000001"], "1000001"),
            (&["--as", "=3"], "TEAM"),
            (&["--as", "green=-1"], "above 0"),
            (&["--query", "PM2.5 five"], "five"),
            (&["--query", "PM2.5 35 5"], "the range is empty"),
            (&["--query", "PM2.5 --local"], "--local"),
            (&["--query", "PM2.5 --as green"], "separately from --query"),
        ] {
            let error = error_for(args);
            assert!(error.contains(expected), "{args:?}: {error}");
        }
    }
}
