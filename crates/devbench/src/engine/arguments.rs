//! Command-line arguments of `overlay-devbench engine`.

use std::path::PathBuf;

use clap::Args;
use overlay_core::api::request::RangeFilter;

#[derive(Debug, Args)]
pub struct BenchEngineArgs {
    /// Directory of the dataset
    #[arg(long, value_name = "DIR")]
    pub dataset: PathBuf,
    /// Print one JSON object instead of a table
    #[arg(long)]
    pub json: bool,
    /// The range to count and fetch
    #[arg(long, value_name = "PARAMETER,MIN,MAX", default_value = "PM2.5,5,35", value_parser = parse_range)]
    pub range: BenchRange,
    /// The row that remote_point fetches [default: a row of the first day]
    #[arg(long, value_name = "FULL_AQS_ID,PARAMETER,UTC", value_parser = parse_point)]
    pub point: Option<BenchPoint>,
    /// A statement on the table `observations` for warm_sql and remote_sql; may be repeated
    #[arg(long, value_name = "STATEMENT")]
    pub sql: Vec<String>,
    /// The value of {literal} in those statements; warm-up runs use other values
    #[arg(long, value_name = "NUMBER", default_value_t = 0.5, value_parser = parse_finite)]
    pub literal: f64,
    /// Run only these workloads
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub only: Vec<String>,
}

/// A parameter and an inclusive range of its concentration.
#[derive(Debug, Clone)]
pub struct BenchRange {
    pub parameter: String,
    pub min: f64,
    pub max: f64,
}

impl BenchRange {
    /// Converts the range into a query filter.
    pub fn filter(&self) -> RangeFilter {
        RangeFilter {
            parameter: Some(self.parameter.clone()),
            min: Some(self.min),
            max: Some(self.max),
            ..RangeFilter::default()
        }
    }
}

fn parse_range(text: &str) -> Result<BenchRange, String> {
    let [parameter, min, max] = text.split(',').collect::<Vec<_>>()[..] else {
        return Err("expected PARAMETER,MIN,MAX".to_owned());
    };
    Ok(BenchRange { parameter: parameter.to_owned(), min: parse_finite(min)?, max: parse_finite(max)? })
}

fn parse_finite(text: &str) -> Result<f64, String> {
    match text.trim().parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(number),
        _ => Err(format!("{text:?} is not a number")),
    }
}

/// The key of one row: a site, parameter and hour.
#[derive(Debug, Clone)]
pub struct BenchPoint {
    pub site: String,
    pub parameter: String,
    /// A timestamp such as `2020-09-01T05:00:00`.
    pub utc: String,
}

fn parse_point(text: &str) -> Result<BenchPoint, String> {
    match text.split(',').collect::<Vec<_>>()[..] {
        [site, parameter, utc] => {
            Ok(BenchPoint { site: site.to_owned(), parameter: parameter.to_owned(), utc: utc.to_owned() })
        }
        _ => Err("expected FULL_AQS_ID,PARAMETER,UTC".to_owned()),
    }
}
