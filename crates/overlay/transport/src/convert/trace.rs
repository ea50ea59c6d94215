//! Wire representation of route traces.

use overlay_cluster::routing::ScanOrder;
use overlay_cluster::routing::trace::{Trace, TraceBranch, TraceHop, TraceRequest};
use overlay_core::api::failure::Failure;

use super::{Wire, message, representation, required};
use crate::grpc_status::{malformed, millis, time_left_from_millis};
use crate::wire;

impl Wire<wire::TraceRequest> for TraceRequest {
    fn into_wire(self) -> wire::TraceRequest {
        let TraceRequest { hops, paths, time_left } = self;
        wire::TraceRequest { hops: hops.into_wire(), paths: paths.into_wire(), time_left_ms: millis(time_left) }
    }

    fn from_wire(request: wire::TraceRequest) -> Result<TraceRequest, Failure> {
        let time_left = time_left_from_millis(request.time_left_ms);
        Ok(TraceRequest { hops: Wire::from_wire(request.hops)?, paths: Wire::from_wire(request.paths)?, time_left })
    }
}

representation!(ScanOrder as wire::TracePath, |order| wire::TracePath { nodes: order.path.into_wire() }, |path| {
    Ok(ScanOrder { path: Wire::from_wire(path.nodes)?, partitions: Vec::new() })
});

// The decoder bounds the recursion: it rejects messages that are nested more than 100 deep.
message! { TraceHop as wire::TraceHop { node, role, team, state, partitions, rows, elapsed_us, branches } }
message! { TraceBranch as wire::TraceBranch { next, adopted, link_us, hop, failure } }
message! { Trace as wire::ForwardReply { root, unreachable_nodes: unreached } }

required!(TraceHop as wire::TraceHop, "the trace has no root");
