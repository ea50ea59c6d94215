//! Fatal node errors, with hints for the operator.

use std::io;
use std::path::{Path, PathBuf};

use overlay_core::NodeId;
use overlay_host::os;
use overlay_rpc::server;
use overlay_runtime::key_file;
use overlay_runtime::state_dir;

use super::partitions;

/// An error that prevents a node from starting or continuing. Every variant requires operator action.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("node {id} is not in the configuration; configured nodes: {configured_ids}")]
    UnknownProcess { id: NodeId, configured_ids: String },
    #[error("{id} cannot listen on {address}")]
    Listen { id: NodeId, address: String, source: io::Error },
    #[error("ID_IN_USE: another node has the id {id}: {evidence}")]
    IdInUse { id: NodeId, evidence: String },
    #[error("cannot open the dataset files of team {team}")]
    Data { team: String, dataset_root: PathBuf, source: overlay_storage::Error },
    #[error(transparent)]
    State(#[from] state_dir::StateError),
    #[error(transparent)]
    Key(#[from] key_file::KeyError),
    #[error(transparent)]
    Tls(#[from] overlay_transport::tls::TlsError),
    #[error("cannot run the node: {0}")]
    Engine(String),
    #[error("cannot open the query log {}", path.display())]
    QueryLog { path: PathBuf, source: io::Error },
    #[error("cannot load this node's partitions")]
    Load(#[from] partitions::LoadError),
    #[error("the node's server stopped accepting requests")]
    Serve(#[source] server::ServeError),
}

impl NodeError {
    /// Reports that the node already runs at another address.
    pub fn already_running(id: &NodeId, address: &str) -> NodeError {
        NodeError::IdInUse { id: id.clone(), evidence: format!("it runs at {address}") }
    }

    /// Returns the underlying data error, if there is one.
    pub fn data_error(&self) -> Option<&overlay_storage::Error> {
        match self {
            NodeError::Data { source, .. } | NodeError::Load(partitions::LoadError::Data(source)) => Some(source),
            _ => None,
        }
    }

    /// Returns the root directory of the affected dataset, if the error concerns one.
    pub fn dataset_root(&self) -> Option<&Path> {
        match self {
            NodeError::Data { dataset_root, .. } => Some(dataset_root),
            _ => None,
        }
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        if let Some(error) = self.data_error() {
            return error.hint().map(str::to_owned);
        }
        match self {
            NodeError::Load(partitions::LoadError::TooLarge { .. }) => {
                let hint = "raise limits.data_bytes_max, or run overlay-ingest to let the node read the data from disk";
                Some(hint.to_owned())
            }
            NodeError::IdInUse { .. } => Some(
                "keep this directory, which may have the only copy of some rows. If the other node has replaced this one, \
                 run `overlay node --join HOST:PORT` without --id, and it joins with its replicas. If one directory is \
                 a copy of the other, run only the later one"
                    .to_owned(),
            ),
            NodeError::Tls(_) => Some(
                "listening beyond loopback requires TLS: run `overlay cluster tls init` on one host and copy the \
                 files that it names; on a trusted network, you can set \"plaintext\": true instead"
                    .to_owned(),
            ),
            NodeError::Key(error) => Some(error.hint()),
            NodeError::Listen { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                Some(os::FORBIDDEN_PORT_HINT.to_owned())
            }
            NodeError::Listen { id, .. } => Some(format!(
                "{id} or another program is using that port, or used it for a connection within the last minute; \
                     check `overlay status`, or change the port"
            )),
            _ => None,
        }
    }
}
