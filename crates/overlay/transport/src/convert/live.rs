//! Wire representation of small writes, and of the calls that replicate their logs.

use overlay_cluster::tables::{ClosedLog, LostRows, TableLog};
use overlay_core::api::failure::Failure;
use overlay_core::stats::Bounds;

use super::{Wire, message, representation, required};
use crate::grpc_status::malformed;
use crate::services::{ForwardedRows, LogCall, LogOperation, LogReply, RejectedRows, RowOutcome};
use crate::wire;
use crate::wire::log_call::Operation;

message! { TableLog as wire::TableLog { id, opened_by, nodes, first_segment, horizon_s } }
message! { LostRows as wire::LostRows { times_s, partition } }
message! {
    ClosedLog as wire::ClosedLog { log, offset, is_gap, has_later_edits, deferred_s, lost_s, partition, added_by }
}
message! { LogCall as wire::LogCall { path, log, segment, operation } }
message! { LogReply as wire::LogReply { segments, data } }
message! {
    ForwardedRows as wire::ForwardedRows {
        path, table, record, upload_schema, token_hashes, billed_team, term, last_change
    }
}
message! { RowOutcome as wire::RowOutcome { is_declined, rejected } }
message! { RejectedRows as wire::RejectedRows { rows, reason } }

required!(TableLog as wire::TableLog, "a closed log has no description");
representation!(Bounds<i64> as wire::IntBounds, |times| wire::IntBounds { min: times.min, max: times.max }, |times| {
    Ok(Bounds { min: times.min, max: times.max })
});
representation!(
    LogOperation as Option<Operation>,
    |operation| Some(match operation {
        LogOperation::Create(description) => Operation::Create(description),
        LogOperation::Append(record) => Operation::Append(record),
        LogOperation::Seal => Operation::Seal(true),
        LogOperation::Read { offset } => Operation::ReadOffset(offset),
    }),
    |operation| Ok(match operation.ok_or_else(|| malformed("a log call has no operation"))? {
        Operation::Create(description) => LogOperation::Create(description),
        Operation::Append(record) => LogOperation::Append(record),
        Operation::Seal(_) => LogOperation::Seal,
        Operation::ReadOffset(offset) => LogOperation::Read { offset },
    })
);
