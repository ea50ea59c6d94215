//! Wire representation of route traces.

use overlay_cluster::routing::trace::{Trace, TraceBranch, TraceHop, TraceRequest};
use overlay_cluster::routing::{Order, Path};
use overlay_core::api::failure::Failure;

use super::membership::{names, nodes};
use super::{Wire, message, representation};
use crate::grpc_status::{malformed, millis, time_left};
use crate::wire;

pub fn trace_request_to_wire(request: TraceRequest) -> wire::TraceRequest {
    let path = |order: &Order| wire::TracePath { nodes: names(order.path.nodes()) };
    wire::TraceRequest {
        hops: names(&request.hops),
        paths: request.paths.iter().map(path).collect(),
        time_left_ms: millis(request.time_left),
    }
}

pub fn trace_request_from_wire(request: wire::TraceRequest) -> Result<TraceRequest, Failure> {
    let order = |path: wire::TracePath| {
        let path = Path::try_from(nodes(path.nodes)).map_err(|error| malformed(error.to_string()))?;
        Ok(Order { path, partitions: Vec::new() })
    };
    Ok(TraceRequest {
        hops: nodes(request.hops),
        paths: request.paths.into_iter().map(order).collect::<Result<_, Failure>>()?,
        time_left: time_left(request.time_left_ms),
    })
}

// The decoder bounds the recursion: it rejects messages that are nested more than 100 deep.
message! { TraceHop as wire::TraceHop { node, role, team, state, partitions, rows, elapsed_us, branches } }
message! { TraceBranch as wire::TraceBranch { next, adopted, link_us, hop, failure } }
message! { Trace as wire::ForwardReply { root, unreached } }

representation!(TraceHop as Option<wire::TraceHop>, |root| Some(root.into_wire()), |root| {
    Wire::from_wire(root.ok_or_else(|| malformed("the trace has no root"))?)
});
