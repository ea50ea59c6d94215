//! `overlay cluster host-cache`: shows or clears the cache that this host's processes share. It contacts no node.

use std::io::ErrorKind;

use overlay_host::{CacheReport, EntryKind};
use overlay_node::query::host_cache;
use overlay_output::table::{TextTable, format_bytes, format_count};
use serde_json::json;

use super::HostCacheCommand;
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::target::Target;

/// Maximum number of entries in the table, which lists the largest first.
const TABLE_ROWS_MAX: usize = 20;

/// Prints the cache's entries and statistics, or clears it.
pub fn run(global_args: &GlobalArgs, command: Option<HostCacheCommand>, as_json: bool) -> Result<Exit, CliError> {
    let target = Target::read(global_args)?;
    let cache = host_cache::open(&target.config).map_err(|error| {
        let failure = CliError::with_cause(Exit::UNREACHABLE, "no host cache is available on this host", &error);
        if error.kind() == ErrorKind::Unsupported {
            return failure;
        }
        failure
            .hint("enable it with `overlay up --host-cache 256MiB`, or set host_cache.bytes_max in the configuration")
    })?;
    match command {
        Some(HostCacheCommand::Clear) => println!("entries cleared: {}", cache.clear()),
        None if as_json => println!("{:#}", to_json(&cache.report())),
        None => print!("{}", render(cache.report())),
    }
    Ok(Exit::OK)
}

fn kind_name(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Query => "answer",
        EntryKind::Scan => "scan",
    }
}

fn to_json(
    CacheReport { entries, bytes, bytes_max, hits, misses, evictions, corrupt }: &CacheReport,
) -> serde_json::Value {
    let entries = entries.iter().map(|entry| {
        json!({ "kind": kind_name(entry.kind), "bytes": entry.bytes, "age_ms": entry.age.as_millis(), "pid": entry.pid })
    });
    json!({ "entries": entries.collect::<Vec<_>>(), "bytes": bytes, "bytes_max": bytes_max, "hits": hits,
        "misses": misses, "evictions": evictions, "damaged": corrupt })
}

fn render(mut report: CacheReport) -> String {
    report.entries.sort_by_key(|entry| std::cmp::Reverse(entry.bytes));
    let mut table = TextTable::new(&["entry", ">bytes", ">age", ">stored by pid"]);
    for entry in report.entries.iter().take(TABLE_ROWS_MAX) {
        let age = format!("{:.1} s", entry.age.as_secs_f64());
        table.add_row(vec![kind_name(entry.kind).to_owned(), format_bytes(entry.bytes), age, entry.pid.to_string()]);
    }
    let entries = match report.entries.len() {
        0 => String::new(),
        1..=TABLE_ROWS_MAX => table.render(),
        total => format!("{}and {} more\n", table.render(), total - TABLE_ROWS_MAX),
    };
    let [hits, misses, evictions, corrupt_count] =
        [report.hits, report.misses, report.evictions, report.corrupt].map(format_count);
    let count = report.entries.len();
    let used = format_bytes(report.bytes);
    let capacity = format_bytes(report.bytes_max);
    format!(
        "{entries}entries {count}, {used} of {capacity}; hits {hits}, misses {misses}, evictions {evictions}, corrupt \
             {corrupt_count}\n"
    )
}
