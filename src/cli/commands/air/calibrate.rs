//! `overlay calibrate`: compares sensors with a reference, and stores or lists calibrations.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use overlay_air_quality::operations::calibration::{
    self, Calibration, Evaluation, Fit, Interval, Period, Precision, Report, Request, SiteReport, Targets, Values,
};
use overlay_client::Client;
use overlay_core::calibrations;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use overlay_output::table::TextTable;
use overlay_output::{Column, escape_markdown, tabulate};

use super::calibrate_network::WholeNetworkArgs;
use super::report as pages;
use super::session::{Session, number, text};
use crate::cli::commands::table::fetch_entries;
use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;
use crate::cli::page;

/// The table of the stored calibrations.
const STORED_COLUMNS: [Column<Calibration>; 18] = [
    ("site_id", |row| text(&row.site_id)),
    ("make", |row| text(&row.make)),
    ("parameter", |row| text(&row.parameter)),
    ("worse_at", |row| row.worse_at.join(", ")),
    ("from_utc", |row| text(&row.from_utc)),
    ("to_utc", |row| text(&row.to_utc)),
    ("model", |row| text(&row.model)),
    (">intercept", |row| number(row.intercept)),
    (">slope", |row| number(row.slope)),
    (">humidity_slope", |row| number(row.humidity_slope)),
    (">raw_min", |row| number(row.raw_min)),
    (">raw_max", |row| number(row.raw_max)),
    (">error_low", |row| figure(row.error_low)),
    (">error_high", |row| figure(row.error_high)),
    ("reference_table", |row| text(&row.reference_table)),
    ("reference_site", |row| text(&row.reference_site)),
    ("note", |row| text(&row.note)),
    ("created_utc", |row| text(&row.created_utc)),
];

/// The table of a sensor's metrics.
pub(super) const EVALUATION_COLUMNS: [Column<Evaluation>; 11] = [
    ("means", |row| interval_name(row.interval).to_owned()),
    ("period", |row| if row.period == Period::Test { "test" } else { "all" }.to_owned()),
    ("values", |row| values_name(row.values).to_owned()),
    (">pairs", |row| row.metrics.pairs.to_string()),
    (">slope", |row| figure(row.metrics.slope)),
    (">intercept", |row| figure(row.metrics.intercept)),
    (">R²", |row| figure(row.metrics.r2)),
    (">bias", |row| figure(Some(row.metrics.bias))),
    (">RMSE", |row| figure(Some(row.metrics.rmse))),
    (">NRMSE", |row| percentage(row.metrics.nrmse)),
    ("targets", |row| verdict(row.missed.as_deref())),
];

/// The table of the agreement between sensors.
pub(super) const PRECISION_COLUMNS: [Column<Precision>; 6] = [
    ("means", |row| interval_name(row.interval).to_owned()),
    ("values", |row| values_name(row.values).to_owned()),
    (">count", |row| row.spread.intervals.to_string()),
    (">SD", |row| figure(Some(row.spread.sd))),
    (">CV", |row| percentage(row.spread.cv)),
    ("target", |row| row.meets_target.map_or("", |is_met| if is_met { "met" } else { "missed" }).to_owned()),
];

#[derive(Debug, Args)]
pub struct CalibrateArgs {
    table: String,
    /// The sensor's site, by name or ID; repeat it to compare several sensors at one place [default: the only site]
    #[arg(long = "site", value_name = "SITE", allow_hyphen_values = true)]
    sites: Vec<String>,
    /// The parameter [default: PM2.5, or the site's only pollutant]
    #[arg(long, value_name = "NAME")]
    parameter: Option<String>,
    /// The reference's table, and its site by name or ID [default: the nearest agency monitor in any table]
    #[arg(long, value_name = "TABLE[:SITE]")]
    reference: Option<String>,
    /// The first date or time [default: no limit]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// The last date, or the first time that is not used [default: no limit]
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Fit the hours before this date or time, and test on the others [default: the middle]
    #[arg(long, value_name = "TIME")]
    test_from: Option<String>,
    /// Also correct for the site's relative humidity
    #[arg(long)]
    humidity: bool,
    /// Store the tested fit, unless the test is worse than without it
    #[arg(long)]
    apply: bool,
    /// The date or time from which it applies, or `now` [default: the first compared hour]
    #[arg(long, value_name = "TIME", requires = "apply")]
    apply_from: Option<String>,
    /// The time zone of dates and times that state none
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    time_zone: TimeZone,
    /// Output format; json has all digits, and the pairs
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Also write the comparison with its charts to an HTML file
    #[arg(short, long, value_name = "FILE", value_parser = page::parse_html_path)]
    output: Option<PathBuf>,
    #[command(flatten)]
    whole: WholeNetworkArgs,
}

impl CalibrateArgs {
    /// Returns whether an option asks for a comparison. Without any, the command lists the stored calibrations.
    fn is_comparison(&self) -> bool {
        let has_value = [&self.reference, &self.from, &self.to, &self.test_from].into_iter().any(Option::is_some);
        has_value || !self.sites.is_empty() || self.humidity || self.apply || self.output.is_some()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    #[default]
    #[value(alias = "text")]
    Table,
    Markdown,
    Json,
}

pub async fn run(client: &Client, args: CalibrateArgs) -> Result<Exit, CliError> {
    let is_comparison = args.is_comparison();
    let entries = fetch_entries(client).await?;
    let request = Request {
        table: args.table,
        sites: args.sites,
        parameter: args.parameter,
        reference: args.reference,
        from: args.from,
        to: args.to,
        test_from: args.test_from,
        uses_humidity: args.humidity,
        is_applied: args.apply,
        apply_from: args.apply_from,
    };
    let cluster = Session { client, time_zone: args.time_zone, entries };
    if args.whole.network {
        return args.whole.run(&cluster, request.table, request.parameter, args.apply, args.format).await;
    }
    if !is_comparison {
        let table = &request.table;
        let rows = cluster.run(calibration::list_retested(&cluster, table, request.parameter.as_deref(), None)).await?;
        print_stored(&rows, args.format)?;
        if rows.is_empty() {
            eprintln!("to compare a sensor with a monitor, add --site SITE; `overlay site {table}` lists the sites");
        }
        return Ok(Exit::OK);
    }
    let report = cluster.run(request.run(&cluster)).await?;
    match args.format {
        Format::Json => println!("{}", to_json(&report)?),
        format => print!("{}", render(&report, format)),
    }
    if let Some(path) = &args.output {
        page::write(path, &pages::calibration::render(&report))?;
        eprintln!("wrote {}", path.display());
    }
    let mut refusals = Vec::new();
    for site in &report.sites {
        for warning in &site.warnings {
            eprintln!("warning: site {}: {warning}", site.site_id);
        }
        if !site.reference.is_agency {
            eprintln!("if the reference is an agency's monitor, declare it with --checked");
        }
        if site.clock_shift.is_some() {
            eprintln!("to correct the times, see --time-zone and --stamp of both tables");
        }
        if let Some(reason) = &site.refusal {
            refusals.push(format!("the calibration of site {} is not stored: {reason}", site.site_id));
        }
    }
    if args.apply && !refusals.is_empty() {
        let hint =
            format!("try another period or reference; `overlay calibrate {}` lists those in force", report.table);
        return Err(CliError::new(Exit::FAILED, refusals.join("; ")).hint(hint));
    }
    Ok(Exit::OK)
}

fn print_stored(rows: &[Calibration], format: Format) -> Result<(), CliError> {
    if format == Format::Json {
        println!("{}", to_json(&rows)?);
    } else if !rows.is_empty() {
        let columns = STORED_COLUMNS.iter().map(|(name, _)| (name.replace('>', ""), name.starts_with('>')));
        let mut table = TextTable::from_columns(columns, "use --format json to see everything");
        for row in rows {
            table.add_row(STORED_COLUMNS.iter().map(|(_, cell)| cell(row)).collect());
        }
        print!("{}", format.table(table));
    }
    eprintln!("{}", plural(rows.len(), "calibration"));
    for site_id in rows.iter().flat_map(|row| &row.worse_at) {
        eprintln!("warning: site {site_id}: its calibration has become worse than none; calibrate it again");
    }
    Ok(())
}

impl Format {
    pub(super) fn heading(self, text: &str) -> String {
        if self == Format::Markdown { format!("## {}\n", escape_markdown(text)) } else { format!("{text}\n") }
    }

    pub(super) fn list(self, items: &[String]) -> String {
        let mut text = String::new();
        for item in items {
            if self == Format::Markdown {
                text += &format!("- {}\n", escape_markdown(item));
            } else {
                text += &format!("{item}\n");
            }
        }
        text
    }

    fn table(self, table: TextTable) -> String {
        if self == Format::Markdown { table.render_markdown() } else { table.render() }
    }
}

fn render(report: &Report, format: Format) -> String {
    let mut blocks = Vec::new();
    for site in &report.sites {
        let unit = if site.unit.is_empty() { String::new() } else { format!(", in {}", site.unit) };
        let name = site_label(&site.site_id, site.site_name.as_deref());
        blocks.push(format.heading(&format!("{} at site {name}{unit}", report.parameter)));
        blocks.push(format.list(&setup(site)));
        blocks.push(format.table(tabulate(&site.evaluations, &EVALUATION_COLUMNS)));
        let mut conclusions: Vec<String> = site.targets.iter().map(describe_targets).collect();
        conclusions.push(describe_interval(site));
        conclusions.push(outcome(site, &report.table));
        // A document is read without the terminal, to which the warnings go.
        if format == Format::Markdown {
            conclusions.extend(site.warnings.iter().map(|warning| format!("Warning: {warning}")));
        }
        blocks.push(format.list(&conclusions));
    }
    if !report.precision.is_empty() {
        blocks.push(format.heading("Agreement between the sensors"));
        blocks.push(format.table(tabulate(&report.precision, &PRECISION_COLUMNS)));
        if let Some(targets) = report.sites.first().and_then(|site| site.targets) {
            blocks.push(format.list(&[describe_spread_target(&targets)]));
        }
    }
    blocks.join("\n")
}

pub(super) fn setup(site: &SiteReport) -> [String; 3] {
    let reference = &site.reference;
    let name = site_label(&reference.site_id, reference.site_name.as_deref());
    let distance = reference.distance_km.map_or(String::new(), |km| format!(", {km:.1} km away"));
    let fitted = site.tested_fit.pairs;
    [
        format!("Reference: {}:{name}{distance}", reference.table),
        format!("Fit: {fitted} hours from {}; {}", site.from_utc, formula(&site.tested_fit)),
        format!("Test: {} hours from {} to {}", site.pairs.len() - fitted, site.test_from_utc, site.to_utc),
    ]
}

/// Gives the interval of a typical corrected value.
pub(super) fn describe_interval(site: &SiteReport) -> String {
    let Some(errors) = site.errors else {
        return "90% interval: unknown, because too few hours were tested".to_owned();
    };
    let mean = site.pairs.iter().map(|pair| pair.reference).sum::<f64>() / site.pairs.len() as f64;
    let [low, high] = errors.around(mean);
    format!("90% interval: {low:.3} to {high:.3} for a corrected hour of {mean:.3}; unknown above the fitted range")
}

fn outcome(site: &SiteReport, table: &str) -> String {
    match (&site.applied_from_utc, &site.refusal) {
        (Some(from), _) => {
            format!("The fit is stored in {}, and applies from {from}.", calibrations::table_name(table))
        }
        (None, Some(reason)) => format!("The fit cannot be applied: {reason}."),
        (None, None) => "Add --apply to store the fit.".to_owned(),
    }
}

pub(super) fn site_label(site_id: &str, site_name: Option<&str>) -> String {
    site_name.map_or(site_id.to_owned(), |name| format!("{site_id} ({name})"))
}

pub(super) fn formula(fit: &Fit) -> String {
    let mut text = format!("corrected = {:.4}", fit.intercept);
    for (slope, input) in [(Some(fit.slope), "raw"), (fit.humidity_slope, "humidity")] {
        if let Some(slope) = slope {
            text += &format!(" {} {:.4} × {input}", if slope < 0.0 { '-' } else { '+' }, slope.abs());
        }
    }
    format!("{text}, for raw from {:.2} to {:.2}", fit.raw_min, fit.raw_max)
}

pub(super) fn describe_targets(targets: &Targets) -> String {
    let Targets { slope_min, slope_max, intercept_max, r2_min, rmse_max, .. } = targets;
    let alternative = targets.nrmse_max.map_or(String::new(), |max| format!(" or NRMSE at most {max}%"));
    format!(
        "EPA's targets for {}: slope {slope_min} to {slope_max}, intercept within ±{intercept_max:.2}, R² at least \
         {r2_min}, RMSE at most {rmse_max:.2}{alternative}",
        interval_name(targets.interval)
    )
}

pub(super) fn describe_spread_target(targets: &Targets) -> String {
    format!("EPA's target: SD at most {:.2}, or CV at most {}%", targets.sd_max, targets.cv_max)
}

fn verdict(missed: Option<&[&str]>) -> String {
    match missed {
        None => String::new(),
        Some([]) => "met".to_owned(),
        Some(names) => format!("missed: {}", names.join(", ")),
    }
}

fn figure(value: Option<f64>) -> String {
    value.map_or(String::new(), |value| format!("{value:.3}"))
}

fn percentage(value: Option<f64>) -> String {
    value.map_or(String::new(), |value| format!("{value:.1}%"))
}

fn interval_name(interval: Interval) -> &'static str {
    match interval {
        Interval::Hour => "hours",
        Interval::Day => "days",
    }
}

fn values_name(values: Values) -> &'static str {
    match values {
        Values::Raw => "raw",
        Values::InForce => "in force",
        Values::Corrected => "corrected",
    }
}
