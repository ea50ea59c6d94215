//! Writes one line of JSON for each ended query, if `query_log` is set.
//!
//! Queries end under the registry's lock, so a separate thread writes the file. A slow disk loses lines and never
//! delays a query.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};

use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_results::query_log::{EndedQuery, Now, TEXT_BYTES_MAX};
use overlay_runtime::log::{LOG_BYTES_MAX, LogWriter};
use serde_json::json;

/// The name of the file in the node's state directory.
pub const FILE_NAME: &str = "queries.jsonl";
/// The number of queries that may wait to be written: about a second of a busy Leader's.
const PENDING_MAX: usize = 4096;

/// Starts the thread that appends to `path`. It stops when the sender is dropped.
pub fn start(node: &NodeContext, path: &Path) -> io::Result<SyncSender<EndedQuery>> {
    // The writer would report a wrong path only after the first query.
    File::options().create(true).append(true).open(path)?;
    let mut file = LogWriter::new(path, LOG_BYTES_MAX);
    let (sender, receiver) = mpsc::sync_channel(PENDING_MAX);
    let me = node.me().clone();
    let clock = Arc::clone(&node.clock);
    std::thread::Builder::new().name("query-log".to_owned()).spawn(move || {
        let mut is_failing = false;
        for query in receiver {
            let line = format_line(&query, me.as_str(), Now { moment: clock(), unix_time: os::unix_time() });
            let result = file.write_all(line.as_bytes());
            if !is_failing && let Err(error) = &result {
                tracing::warn!(%error, "the query log could not be written");
            }
            is_failing = result.is_err();
        }
    })?;
    Ok(sender)
}

fn format_line(query: &EndedQuery, node: &str, now: Now) -> String {
    let summary = query.record.summary(TEXT_BYTES_MAX, now);
    let line = json!({
        "submitted_ms": summary.submitted_ms,
        "node": node,
        "id": summary.id,
        "team": summary.team,
        "outcome": query.outcome.name(),
        "reason": query.reason,
        "error": summary.error,
        "queued_ms": summary.queued_ms,
        "elapsed_ms": summary.elapsed_ms,
        "rows": summary.rows,
        "rows_scanned": summary.rows_scanned,
        "cached": summary.cached,
        "statement": summary.statement,
    });
    format!("{line}\n")
}
