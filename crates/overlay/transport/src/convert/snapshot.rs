//! Converts strategies, and the documents that travel as JSON.

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::snapshot::{Strategies, StrategyChange};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Wire, message};
use crate::grpc_status::malformed;
use crate::wire;

/// Serializes a document.
pub fn json_to_wire(document: &impl Serialize) -> Result<wire::JsonReply, Failure> {
    let json = serde_json::to_string(document).map_err(|error| Failure::new(Reason::Encoding, error.to_string()))?;
    Ok(wire::JsonReply { json })
}

/// Parses a document.
pub fn json_from_wire<T: DeserializeOwned>(reply: &wire::JsonReply) -> Result<T, Failure> {
    serde_json::from_str(&reply.json).map_err(|error| malformed(format!("invalid JSON in a response: {error}")))
}

impl Wire<wire::ControlRequest> for StrategyChange {
    fn into_wire(self) -> wire::ControlRequest {
        wire::ControlRequest {
            forwarding_strategy: self.forwarding.unwrap_or_default(),
            chunking_strategy: self.chunking.unwrap_or_default(),
            fairness_strategy: self.fairness.unwrap_or_default(),
        }
    }

    fn from_wire(request: wire::ControlRequest) -> Result<Self, Failure> {
        let names = [request.forwarding_strategy, request.chunking_strategy, request.fairness_strategy];
        let [forwarding, chunking, fairness] = names.map(|name| Some(name).filter(|name| !name.is_empty()));
        Ok(Strategies { forwarding, chunking, fairness })
    }
}

message! {
    Strategies as wire::ControlReply {
        forwarding: forwarding_strategy, chunking: chunking_strategy, fairness: fairness_strategy,
    }
}
