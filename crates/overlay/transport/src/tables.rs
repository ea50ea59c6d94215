//! The gRPC server adapter and client for managing tables in a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_cluster::tables::networks::stored_network;
use overlay_cluster::tables::{ChangeId, History, TableEntry};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use serde::de::DeserializeOwned;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::compression::DecompressingChannel;
use crate::convert::bounds::check_unique;
use crate::convert::replica::{replica_fragment_from_wire, replica_fragment_to_wire};
use crate::convert::table::{
    edit_from_wire, edit_to_wire, entry_from_wire, entry_to_wire, upload_fragment_from_wire, upload_fragment_to_wire,
};
use crate::convert::{Wire, list_to_wire};
use crate::credential::Credential;
use crate::grpc_status::{to_failure, to_status};
use crate::objects::{ObjectRequest, ObjectService, Objects};
use crate::principal::Principal;
use crate::services::{ReplicaStream, TableEdit, TableService, TableWrite, UploadFragment, WriteOutcome};
use crate::wire::tables_client::TablesClient;
use crate::wire::tables_server::{Tables, TablesServer};
use crate::{MESSAGE_BYTES_MAX, WireStream, wire};

/// The maximum request size. It fits one upload fragment, or a list of several decades of partitions.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// Wraps a table service as a gRPC server.
pub fn server(tables: Arc<dyn TableService>, objects: Arc<dyn ObjectService>) -> TablesServer<TableAdapter> {
    TablesServer::new(TableAdapter(tables, objects))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Returns whether the caller may see an entry. A network, which holds no secret, is listed with each of its tables.
fn may_list(caller: &Principal, name: &str, entry: &TableEntry) -> bool {
    match stored_network(name, entry) {
        Some(network) => network.tables().any(|table| caller.may_use(table)),
        None => caller.may_back_up(name),
    }
}

/// Removes what describes the rows of a table, such as the values in its statistics. An upload needs only the rest.
fn remove_contents(entry: &mut TableEntry) {
    entry.superseded.clear();
    entry.receipts.clear();
    if let Some(version) = &mut entry.version {
        version.partitions.clear();
    }
}

/// Exposes a [`TableService`] and an [`ObjectService`] as the generated gRPC service.
pub struct TableAdapter(Arc<dyn TableService>, Arc<dyn ObjectService>);

#[async_trait]
impl Tables for TableAdapter {
    type ListTablesStream = WireStream<wire::TableEntry>;

    async fn list_tables(
        &self,
        request: Request<wire::TableListRequest>,
    ) -> Result<Response<Self::ListTablesStream>, Status> {
        // A backup must fail instead of finding no partitions.
        if request.get_ref().require_current || request.get_ref().with_history {
            Principal::of(request.extensions()).check_read().map_err(to_status)?;
        }
        if request.get_ref().require_current {
            self.0.confirm_current(Principal::of(request.extensions())).await.map_err(to_status)?;
        }
        let mut entries = self.0.list().await.map_err(to_status)?;
        entries.retain(|(name, entry)| may_list(Principal::of(request.extensions()), name, entry));
        if !request.get_ref().with_history {
            // The sides of a conflict are listed together, even if one has removed the table.
            let existing: BTreeSet<String> =
                entries.iter().filter(|(_, entry)| entry.version.is_some()).map(|(name, _)| name.clone()).collect();
            entries.retain(|(name, _)| existing.contains(name));
            entries.iter_mut().for_each(|(_, entry)| entry.history = History::default());
        }
        if !Principal::of(request.extensions()).may_read() {
            entries.retain(|(name, entry)| entry.view().is_none() || stored_network(name, entry).is_some());
            entries.iter_mut().for_each(|(_, entry)| remove_contents(entry));
        }
        let entries = entries.into_iter().map(|entry| Ok(entry_to_wire(entry)));
        Ok(Response::new(stream::iter(entries).boxed()))
    }

    async fn offer_partitions(
        &self,
        request: Request<wire::PartitionOffer>,
    ) -> Result<Response<wire::PartitionWants>, Status> {
        let (_, extensions, offer) = request.into_parts();
        let partitions: Vec<PartitionId> = Wire::from_wire(offer.partitions).map_err(to_status)?;
        check_unique(&partitions, "partition").map_err(to_status)?;
        let progress = self.0.offer(partitions, Principal::of(&extensions)).await.map_err(to_status)?;
        Ok(Response::new(wire::PartitionWants { partitions: progress.into_wire() }))
    }

    async fn upload_partition(
        &self,
        request: Request<wire::UploadFragment>,
    ) -> Result<Response<wire::UploadReply>, Status> {
        let (_, extensions, message) = request.into_parts();
        let mut fragment = upload_fragment_from_wire(message).map_err(to_status)?;
        fragment.team = Principal::of(&extensions).billed_team(fragment.team);
        let received = self.0.upload(fragment, Principal::of(&extensions)).await.map_err(to_status)?;
        Ok(Response::new(wire::UploadReply { received }))
    }

    async fn write_table(
        &self,
        request: Request<wire::TableWriteRequest>,
    ) -> Result<Response<wire::TableWriteReply>, Status> {
        let principal = Principal::of(request.extensions()).clone();
        let mut write = TableWrite::from_wire(request.into_inner()).map_err(to_status)?;
        write.billed_team = principal.billed_team(write.billed_team);
        principal.check_table(&write.name).map_err(to_status)?;
        principal.audit(&format!("write to {}", write.name));
        Ok(Response::new(self.0.write(write, &principal).await.map_err(to_status)?.into_wire()))
    }

    async fn edit_table(
        &self,
        request: Request<wire::TableEditRequest>,
    ) -> Result<Response<wire::TableEditReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let (name, edit, change) = edit_from_wire(request).map_err(to_status)?;
        let principal = Principal::of(&extensions);
        principal.check_table(&name).map_err(to_status)?;
        if let TableEdit::Rename(other) | TableEdit::MergeEarlier(other) = &edit {
            principal.check_table(other).map_err(to_status)?;
        }
        principal.audit(&format!("edit {name}: {edit}"));
        let nodes_notified = self.0.edit(&name, edit, change, principal).await.map_err(to_status)?;
        Ok(Response::new(wire::TableEditReply { nodes_notified }))
    }

    type DownloadPartitionStream = WireStream<wire::ReplicaFragment>;

    async fn download_partition(
        &self,
        request: Request<wire::PartitionRef>,
    ) -> Result<Response<Self::DownloadPartitionStream>, Status> {
        let (_, extensions, partition) = request.into_parts();
        let id = Wire::from_wire(partition).map_err(to_status)?;
        let fragments = self.0.download(id, Principal::of(&extensions)).await.map_err(to_status)?;
        Ok(Response::new(fragments.map_ok(replica_fragment_to_wire).map_err(to_status).boxed()))
    }

    async fn manage_objects(
        &self,
        request: Request<wire::ObjectRequest>,
    ) -> Result<Response<wire::ObjectList>, Status> {
        let (_, extensions, wire::ObjectRequest { json, change }) = request.into_parts();
        let request = from_json(&json).map_err(to_status)?;
        let objects = self.1.manage(request, ChangeId(change), Principal::of(&extensions)).await.map_err(to_status)?;
        Ok(Response::new(wire::ObjectList { json: serde_json::json!(objects).to_string() }))
    }
}

fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| Failure::new(Reason::Malformed, format!("invalid JSON: {error}")))
}

/// A client for the table calls of one node. Cheap to clone.
#[derive(Clone)]
pub struct TableConnection {
    client: TablesClient<InterceptedService<DecompressingChannel, Credential>>,
}

impl TableConnection {
    /// Creates a client on an existing channel.
    pub(super) fn new(channel: Channel, credential: Credential) -> TableConnection {
        let client = TablesClient::with_interceptor(DecompressingChannel(channel), credential)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        TableConnection { client }
    }

    /// Lists the tables with their names. Several entries with one name are conflicting versions.
    pub async fn list(&self) -> Result<Vec<(String, TableEntry)>, Failure> {
        self.list_with(false, false).await
    }

    /// Lists the tables. `require_current` fails with `NOT_THE_LEADER` or `NO_MAJORITY` if the list may be stale.
    /// `with_history` includes the histories, and the removed tables.
    pub async fn list_with(
        &self,
        require_current: bool,
        with_history: bool,
    ) -> Result<Vec<(String, TableEntry)>, Failure> {
        let request = wire::TableListRequest { require_current, with_history };
        let entries = self.client.clone().list_tables(request).await.map_err(to_failure)?;
        entries.into_inner().map(|entry| entry_from_wire(entry.map_err(to_failure)?)).try_collect().await
    }

    /// Offers partitions for upload. Returns those that the node needs, each with the number of bytes it already has.
    pub async fn offer(&self, partitions: &[PartitionId]) -> Result<BTreeMap<PartitionId, u64>, Failure> {
        let offer = wire::PartitionOffer { partitions: list_to_wire(partitions) };
        Wire::from_wire(self.client.clone().offer_partitions(offer).await.map_err(to_failure)?.into_inner().partitions)
    }

    /// Uploads one fragment of a partition. Returns the number of bytes received so far.
    pub async fn upload(&self, fragment: UploadFragment) -> Result<u64, Failure> {
        let reply =
            self.client.clone().upload_partition(upload_fragment_to_wire(fragment)).await.map_err(to_failure)?;
        Ok(reply.into_inner().received)
    }

    /// Creates a table from the uploaded partitions, or adds them to an existing one.
    pub async fn write(&self, write: &TableWrite) -> Result<WriteOutcome, Failure> {
        let reply = self.client.clone().write_table(write.clone().into_wire()).await.map_err(to_failure)?;
        Wire::from_wire(reply.into_inner())
    }

    /// Edits a table. Returns the number of nodes that have stored the change.
    pub async fn edit(&self, name: &str, edit: TableEdit, change: ChangeId) -> Result<u32, Failure> {
        let reply = self.client.clone().edit_table(edit_to_wire(name, edit, change)).await.map_err(to_failure)?;
        Ok(reply.into_inner().nodes_notified)
    }

    /// Sends a request about alerts or public pages, and returns all of them.
    pub async fn manage_objects(&self, request: &ObjectRequest, change: ChangeId) -> Result<Objects, Failure> {
        let request = wire::ObjectRequest { json: serde_json::json!(request).to_string(), change: change.0 };
        from_json(&self.client.clone().manage_objects(request).await.map_err(to_failure)?.into_inner().json)
    }

    /// Downloads a partition's file.
    pub async fn download(&self, partition: &PartitionId) -> Result<ReplicaStream, Failure> {
        let request: wire::PartitionRef = partition.into_wire();
        let fragments = self.client.clone().download_partition(request).await.map_err(to_failure)?;
        Ok(fragments.into_inner().map(|fragment| replica_fragment_from_wire(fragment.map_err(to_failure)?)).boxed())
    }
}
