//! Calls about data sets that are added while the overlay runs: served here, and made by clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_cluster::datasets::{ChangeId, DatasetEntry};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::cluster_key::ClusterKey;
use crate::convert::dataset::{
    addition_from_wire, addition_to_wire, edit_from_wire, edit_to_wire, entry_from_wire, entry_to_wire, ids,
    outcome_from_wire, outcome_to_wire, piece_from_wire, piece_to_wire, refs, wants_from_wire, wants_to_wire,
};
use crate::convert::membership::{partition_id, partition_ref};
use crate::convert::replica::{copy_piece_from_wire, copy_piece_to_wire};
use crate::grpc_status::{from_status, to_status};
use crate::services::{AddOutcome, CopyStream, DatasetAddition, DatasetEdit, DatasetService, UploadedPiece};
use crate::wire::datasets_client::DatasetsClient;
use crate::wire::datasets_server::{Datasets, DatasetsServer};
use crate::{MESSAGE_BYTES_MAX, WireStream, wire};

/// Largest message that a client may send: a piece, or the days of some decades.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The service on the wire.
pub fn server(datasets: Arc<dyn DatasetService>) -> DatasetsServer<DatasetWire> {
    DatasetsServer::new(DatasetWire { datasets })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

pub struct DatasetWire {
    datasets: Arc<dyn DatasetService>,
}

#[async_trait]
impl Datasets for DatasetWire {
    type ListDatasetsStream = WireStream<wire::DatasetEntry>;

    async fn list_datasets(
        &self,
        _: Request<wire::DatasetListRequest>,
    ) -> Result<Response<Self::ListDatasetsStream>, Status> {
        let entries = self.datasets.list().await.map_err(to_status)?.into_iter().map(|entry| Ok(entry_to_wire(entry)));
        Ok(Response::new(stream::iter(entries).boxed()))
    }

    async fn offer_partitions(
        &self,
        request: Request<wire::DatasetOffer>,
    ) -> Result<Response<wire::DatasetWants>, Status> {
        let partitions = ids(request.into_inner().partitions).map_err(to_status)?;
        Ok(Response::new(wants_to_wire(&self.datasets.offer(partitions).await.map_err(to_status)?)))
    }

    async fn upload_piece(&self, request: Request<wire::PartitionPiece>) -> Result<Response<wire::PieceReply>, Status> {
        let piece = piece_from_wire(request.into_inner()).map_err(to_status)?;
        let received = self.datasets.upload(piece).await.map_err(to_status)?;
        Ok(Response::new(wire::PieceReply { received }))
    }

    async fn add_partitions(
        &self,
        request: Request<wire::DatasetAddRequest>,
    ) -> Result<Response<wire::DatasetAddReply>, Status> {
        let addition = addition_from_wire(request.into_inner()).map_err(to_status)?;
        Ok(Response::new(outcome_to_wire(&self.datasets.add(addition).await.map_err(to_status)?)))
    }

    async fn edit_dataset(
        &self,
        request: Request<wire::DatasetEditRequest>,
    ) -> Result<Response<wire::DatasetEditReply>, Status> {
        let (name, edit, change) = edit_from_wire(request.into_inner()).map_err(to_status)?;
        let nodes_told = self.datasets.edit(&name, edit, change).await.map_err(to_status)?;
        Ok(Response::new(wire::DatasetEditReply { nodes_told }))
    }

    type DownloadPartitionStream = WireStream<wire::CopyPiece>;

    async fn download_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<Self::DownloadPartitionStream>, Status> {
        let id = partition_id(Some(request.into_inner())).map_err(to_status)?;
        let pieces = self.datasets.download(id).await.map_err(to_status)?;
        Ok(Response::new(pieces.map_ok(copy_piece_to_wire).map_err(to_status).boxed()))
    }
}

/// Calls about data sets to one node. Cheap to clone.
#[derive(Clone)]
pub struct DatasetConnection {
    client: DatasetsClient<InterceptedService<Channel, ClusterKey>>,
}

impl DatasetConnection {
    /// Over a connection that is there.
    pub(super) fn new(channel: Channel, key: ClusterKey) -> DatasetConnection {
        let client = DatasetsClient::with_interceptor(channel, key)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        DatasetConnection { client }
    }

    /// All data sets that were added, by name; several of one name are changes that contradict each other.
    pub async fn list(&self) -> Result<Vec<(String, DatasetEntry)>, Failure> {
        let entries = self.client.clone().list_datasets(wire::DatasetListRequest {}).await.map_err(failed)?;
        entries.into_inner().map(|entry| entry_from_wire(entry.map_err(failed)?)).try_collect().await
    }

    /// Which of these partitions have to be sent, and how much of each is there.
    pub async fn offer(&self, partitions: &[PartitionId]) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        let offer = wire::DatasetOffer { partitions: refs(partitions) };
        wants_from_wire(self.client.clone().offer_partitions(offer).await.map_err(failed)?.into_inner())
    }

    /// Sends a piece; gives how much is there.
    pub async fn upload(&self, piece: UploadedPiece) -> Result<u64, Failure> {
        let reply = self.client.clone().upload_piece(piece_to_wire(piece)).await.map_err(failed)?;
        Ok(reply.into_inner().received)
    }

    /// Makes a data set of what was sent, or adds it to one.
    pub async fn add(&self, addition: &DatasetAddition) -> Result<AddOutcome, Failure> {
        let reply = self.client.clone().add_partitions(addition_to_wire(addition)).await.map_err(failed)?;
        Ok(outcome_from_wire(reply.into_inner()))
    }

    /// Changes a data set; gives how many nodes know of it.
    pub async fn edit(&self, name: &str, edit: DatasetEdit, change: ChangeId) -> Result<u32, Failure> {
        let reply = self.client.clone().edit_dataset(edit_to_wire(name, edit, change)).await.map_err(failed)?;
        Ok(reply.into_inner().nodes_told)
    }

    /// The file of a partition.
    pub async fn download(&self, partition: &PartitionId) -> Result<CopyStream, Failure> {
        let pieces = self.client.clone().download_partition(partition_ref(partition)).await.map_err(failed)?;
        Ok(pieces.into_inner().map(|piece| copy_piece_from_wire(piece.map_err(failed)?)).boxed())
    }
}

fn failed(status: Status) -> Failure {
    from_status(&status)
}
