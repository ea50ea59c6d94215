//! Why a node ends, and what its user can do about it.

use std::io;
use std::path::{Path, PathBuf};

use overlay_core::NodeId;

use super::data::read_partitions;
use super::membership::key_file;
use super::runtime::state_dir;
use crate::rpc::server;

/// Why a node could not start or go on. All of it needs a person.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("there is no process {id} in the configuration; there are {known}")]
    UnknownProcess { id: NodeId, known: String },
    #[error("{id} cannot listen on {address}")]
    Listen { id: NodeId, address: String, source: io::Error },
    #[error("ID_IN_USE: another process has the id {id}: {evidence}")]
    IdInUse { id: NodeId, evidence: String },
    #[error("the data of {team} cannot be used")]
    Data { team: String, dataset_root: PathBuf, source: overlay_ingest::Error },
    #[error(transparent)]
    State(#[from] state_dir::StateError),
    #[error(transparent)]
    Key(#[from] key_file::KeyError),
    #[error("the engine cannot start: {0}")]
    Engine(String),
    #[error("loading failed")]
    Load(#[from] read_partitions::LoadError),
    #[error("serving failed")]
    Serve(#[source] server::ServeError),
}

impl NodeError {
    /// Reports that the node already runs at another address.
    pub fn runs_at(id: &NodeId, address: &str) -> NodeError {
        NodeError::IdInUse { id: id.clone(), evidence: format!("it runs at {address}") }
    }

    /// What is wrong with the data, if that is what it is.
    pub fn data(&self) -> Option<&overlay_ingest::Error> {
        match self {
            NodeError::Data { source, .. } | NodeError::Load(read_partitions::LoadError::Data(source)) => Some(source),
            _ => None,
        }
    }

    /// The folder of the data set that is meant, if it is one of them.
    pub fn dataset_root(&self) -> Option<&Path> {
        match self {
            NodeError::Data { dataset_root, .. } => Some(dataset_root),
            _ => None,
        }
    }

    /// What to type or change next, where that is known.
    pub fn hint(&self) -> Option<String> {
        if let Some(error) = self.data() {
            return error.hint().map(str::to_owned);
        }
        match self {
            NodeError::Load(read_partitions::LoadError::TooLarge { .. }) => {
                let hint =
                    "run overlay-ingest: what does not fit is then read from its cache; or raise limits.data_bytes_max";
                Some(hint.to_owned())
            }
            NodeError::IdInUse { .. } => Some(
                "if this state directory is a copy, stop the original first, or join from an empty directory with \
                 `overlay node --join HOST:PORT`"
                    .to_owned(),
            ),
            NodeError::Key(error) => Some(error.hint()),
            NodeError::Listen { id, .. } => Some(format!(
                "{id} or another program uses that port, or did for a connection within the last minute; see `overlay status`, or change the port"
            )),
            _ => None,
        }
    }
}
