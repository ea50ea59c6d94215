//! Streams this node's log to clients: its last lines, and optionally new lines until the node stops.
//!
//! This module limits the number of concurrent readers. [`super::log`] reads the files and follows rotations.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::services::LogRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::log::{LINES_MAX, LogReader};

/// The maximum number of concurrent readers. Each costs an open file and a read every `POLL_INTERVAL`.
const READERS_MAX: usize = 16;
/// How often a following reader checks for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Serves this process's log to clients.
pub struct LogStreams {
    path: OnceLock<PathBuf>,
    reader_permits: Arc<Semaphore>,
    /// Becomes true, or loses its sender, when the node stops.
    closing: watch::Receiver<bool>,
}

impl LogStreams {
    /// Creates the service without a log file.
    pub fn new(closing: watch::Receiver<bool>) -> LogStreams {
        LogStreams { path: OnceLock::new(), reader_permits: Arc::new(Semaphore::new(READERS_MAX)), closing }
    }

    /// Sets the path of the log file. Only the first call has an effect.
    pub fn set_path(&self, path: PathBuf) {
        let _ = self.path.set(path);
    }

    /// Returns a stream of batches of log lines.
    pub fn open(
        &self,
        me: &NodeId,
        request: &LogRequest,
    ) -> Result<BoxStream<'static, Result<Vec<String>, Failure>>, Failure> {
        let fail = |reason, message: String| Failure::new(reason, message).with_node(me);
        if request.node != *me {
            let requested_node: String = request.node.as_str().chars().take(64).collect();
            let message = format!("requested the log of node {requested_node:?}, but this is node {me}");
            return Err(fail(Reason::WrongNode, message));
        }
        let Some(path) = self.path.get() else {
            let message = format!("{me} has no log file because it logs to stderr");
            return Err(fail(Reason::NoLog, message));
        };
        let Ok(permit) = Arc::clone(&self.reader_permits).try_acquire_owned() else {
            let message = format!("the limit of {READERS_MAX} concurrent log readers is reached");
            return Err(fail(Reason::TooManyLogReaders, message));
        };
        let reader = LogReader::open(path, request.lines)
            .map_err(|error| fail(Reason::NoLog, format!("cannot read {}: {error}", path.display())))?;
        let remaining = (!request.follow).then_some(request.lines.min(LINES_MAX) as usize);
        let closing = self.closing.clone();
        let me = me.clone();
        let lines = LogCursor { reader: Some(reader), remaining, closing, me, _permit: permit };
        Ok(stream::unfold(lines, |mut cursor| async move { cursor.next().await.map(|next| (next, cursor)) }).boxed())
    }
}

/// The state of one log stream.
struct LogCursor {
    /// `None` once the stream has ended.
    reader: Option<LogReader>,
    /// The number of lines still to send, or `None` when following the log.
    remaining: Option<usize>,
    closing: watch::Receiver<bool>,
    me: NodeId,
    _permit: OwnedSemaphorePermit,
}

impl LogCursor {
    async fn next(&mut self) -> Option<Result<Vec<String>, Failure>> {
        loop {
            let mut reader = self.reader.take()?;
            // Check before the final read, so that no line written before shutdown is missed.
            let is_closing = *self.closing.borrow() || self.closing.has_changed().is_err();
            let read = tokio::task::spawn_blocking(move || reader.next_lines().map(|lines| (lines, reader)));
            let (mut lines, mut reader) = match read.await {
                Ok(Ok(read)) => read,
                Ok(Err(error)) => return Some(Err(self.read_failure(&error))),
                Err(error) => return Some(Err(self.read_failure(&error))),
            };
            if let Some(remaining) = &mut self.remaining {
                lines.truncate(*remaining);
                *remaining -= lines.len();
            }
            if !lines.is_empty() {
                self.reader = Some(reader);
                return Some(Ok(lines));
            }
            if is_closing || self.remaining.is_some() {
                return reader.take_partial_line().filter(|_| self.remaining != Some(0)).map(|line| Ok(vec![line]));
            }
            self.reader = Some(reader);
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = self.closing.changed() => {}
            }
        }
    }

    fn read_failure(&self, error: &dyn std::error::Error) -> Failure {
        Failure::new(Reason::Log, format!("cannot read the log: {error}")).with_node(&self.me)
    }
}
