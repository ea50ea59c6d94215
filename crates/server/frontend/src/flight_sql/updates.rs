//! Executes statements that write. A driver sends them with `DoPut` if it expects a row count, and with `GetFlightInfo`
//! if it expects a result. The ticket of that result contains it, so reading it never repeats the statement.

use arrow::array::RecordBatch;
use arrow_flight::sql::{DoPutUpdateResult, ProstMessageExt, TicketStatementQuery};
use arrow_flight::{FlightDescriptor, FlightInfo};
use bytes::Bytes;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::{CoverageSummary, Footer};
use overlay_transport::statement_outcome::StatementOutcome;
use prost::Message;
use tonic::Status;

use super::call_options::CallOptions;
use super::prepared::PreparedStatement;
use super::{FlightSql, FlightStream, flight_info, malformed, rows, to_status};
use crate::with_idempotency_key;

/// Distinguishes the handle of an outcome from that of a stored result.
pub const HANDLE_PREFIX: &str = "outcome ";

impl FlightSql {
    /// Executes a write. `position` distinguishes the statements of one call.
    async fn execute(
        &self,
        spec: QuerySpec,
        position: usize,
        options: &CallOptions,
    ) -> Result<StatementOutcome, Failure> {
        if spec.kind.as_write().is_none() {
            return Err(Failure::new(Reason::InvalidQuery, "the statement is not an update; execute it as a query"));
        }
        let key = options.idempotency_key.as_ref().map(|key| format!("{key} {position}"));
        let spec = with_idempotency_key(options.principal.permit_write(spec)?, key.as_deref().map(str::as_bytes));
        Ok(self.queries.execute(spec, &options.client).await?.0)
    }

    /// Executes a write, and returns the ticket of its outcome.
    pub(super) async fn update_info(
        &self,
        spec: QuerySpec,
        descriptor: FlightDescriptor,
        options: &CallOptions,
    ) -> Result<FlightInfo, Status> {
        let StatementOutcome { rows, version } = self.execute(spec, 0, options).await.map_err(to_status)?;
        let statement_handle = format!("{HANDLE_PREFIX}{rows} {}", version.unwrap_or(0)).into();
        let ticket = TicketStatementQuery { statement_handle }.as_any().encode_to_vec().into();
        Ok(flight_info(&StatementOutcome::schema(), [ticket], descriptor)?.with_total_records(1))
    }

    /// Executes a statement once for each row of `values`, or once if there are none. Each execution is atomic.
    pub(super) async fn update(
        &self,
        prepared: PreparedStatement,
        values: &[RecordBatch],
        options: &CallOptions,
    ) -> Result<DoPutUpdateResult, Failure> {
        let time_zone = options.time_zone.or(prepared.default_time_zone()?).unwrap_or_default();
        let rows = values.iter().flat_map(|batch| (0..batch.num_rows()).map(|row| Some(batch.slice(row, 1))));
        let mut record_count = 0;
        for (position, row) in rows.chain(values.is_empty().then_some(None)).enumerate().collect::<Vec<_>>() {
            let execute = async {
                let bound = row.map_or(Ok(prepared.clone()), |row| prepared.clone().bind(&*self.queries, &row))?;
                let spec = QuerySpec { time_zone, ..options.query_spec(bound.into_statement(&*self.queries)?) };
                self.execute(spec, position, options).await
            };
            record_count += match execute.await {
                Ok(outcome) => outcome.rows,
                Err(failure) if position == 0 => return Err(failure),
                Err(failure) => {
                    let message =
                        format!("parameter row {} failed, and those before it were applied: {failure}", position + 1);
                    return Err(Failure { message, ..failure });
                }
            };
        }
        Ok(DoPutUpdateResult { record_count })
    }
}

/// Returns the result that a ticket contains after [`HANDLE_PREFIX`].
pub fn stream_outcome(handle: &[u8]) -> Result<FlightStream<Bytes>, Status> {
    let parse = || {
        let (rows, version) = str::from_utf8(handle).ok()?.split_once(' ')?;
        let version: i64 = version.parse().ok()?;
        Some(StatementOutcome { rows: rows.parse().ok()?, version: (version > 0).then_some(version) })
    };
    let outcome = parse().ok_or_else(|| malformed(&"the ticket has no row count and version"))?;
    let footer = Footer { rows: 1, ..Footer::cached(QueryId(0), CoverageSummary::default()) };
    rows::stream_batch(&outcome.to_batch(), Some(&footer)).map_err(to_status)
}
