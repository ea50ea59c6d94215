//! Converts the messages of devices to line protocol, and declares the tables that devices write.
//!
//! Each device has its own token, which the Leader checks for every write, so devices share no round. The task of their
//! table commits them in groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT, LINE_PROTOCOL, StoredMapping};
use overlay_cluster::tables::TableCatalog;
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::declaration::Declaration;
use overlay_devices::{Mapping, Message};
use overlay_frontend::devices::{DeviceMessage, DeviceService};
use overlay_frontend::lines::{LineRequest, LineService};
use overlay_membership::context::NodeContext;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::devices::DeviceRequest;
use overlay_transport::objects::ObjectRequest;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;
use parking_lot::Mutex;

use super::importer::leader_client;
use super::lines::LineWriter;

/// How long a response waits for the declaration that its write has caused. Devices give up after about 5 s.
const DECLARATION_WAIT: Duration = Duration::from_secs(2);
/// The length of the start of a refused message that is passed on to the record of refusals.
const EXCERPT_BYTES_MAX: usize = 512;

/// The number and the time of the last examined version, by table and kind. A table that is created again repeats numbers.
type Examined = BTreeMap<(String, String), (u32, u64)>;

/// Serves the routes of devices and of line protocol.
pub(crate) struct DeviceWriter {
    pub node: Arc<NodeContext>,
    pub lines: LineWriter,
    pub connector: SharedConnector,
    pub key: ClusterKey,
    /// The users' mappings by name, each with the text from which it was parsed.
    pub parsed: Mutex<BTreeMap<String, (StoredMapping, Arc<Mapping>)>>,
    pub examined: Arc<Mutex<Examined>>,
}

impl LineService for DeviceWriter {
    fn write<'a>(
        &'a self,
        request: LineRequest,
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<RejectedLines, Failure>> {
        Box::pin(async move {
            let outcome = self.lines.write(request, caller, details).await;
            if let Some(grant) = caller.device() {
                self.declare(grant).await;
            }
            outcome
        })
    }
}

impl DeviceService for DeviceWriter {
    fn write<'a>(
        &'a self,
        messages: &'a [DeviceMessage],
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<Vec<(usize, Failure)>, Failure>> {
        Box::pin(async move {
            let Some(grant) = caller.device().filter(|grant| ![LINE_PROTOCOL, HOME_ASSISTANT].contains(&grant.kind()))
            else {
                let message =
                    "the token has no mapping; use one from `overlay device add`, or post line protocol to /write";
                return Err(Failure::new(Reason::Forbidden, message));
            };
            details.table.clone_from(&grant.table);
            let stored = self.stored_mapping(grant.kind());
            let Some(mapping) = stored.as_deref().or(Mapping::shipped(grant.kind())) else {
                // A restore may bring it back.
                let message = format!("the mapping {} is missing or invalid; add the device again", grant.kind());
                return Err(self.node.fail(Reason::NotSynchronized, message));
            };

            let mut text = String::new();
            let mut refused = BTreeMap::new();
            let mut message_of_line = Vec::new();
            for (index, DeviceMessage { topic, body, received_ns }) in messages.iter().enumerate() {
                let received_ns = received_ns.unwrap_or_else(|| self.lines.arrival_ns());
                let message = Message { topic, body, received_ns };
                match mapping.convert(&message, &grant.table, grant.site.as_deref()) {
                    Ok(None) => {}
                    Ok(Some(line)) => {
                        text.push_str(&line);
                        message_of_line.push(index);
                    }
                    Err(error) => drop(refused.insert(index, Failure::new(Reason::InvalidRows, error.to_string()))),
                }
            }
            if !text.is_empty() {
                let source = Source::default();
                let request =
                    LineRequest { body: text.into(), is_gzip: false, precision: Precision::NANOSECOND, source };
                let rejected = LineService::write(self, request, caller, details).await?;
                details.has_stored_rows |= rejected.count < message_of_line.len() as u64;
                for (line, reason) in rejected.listed {
                    let Some(index) = message_of_line.get(line as usize - 1) else { continue };
                    refused.entry(*index).or_insert_with(|| Failure::new(Reason::InvalidRows, reason));
                }
            }
            if let Some(first) = refused.keys().next() {
                let body = &messages[*first].body;
                details.line = String::from_utf8_lossy(&body[..body.len().min(EXCERPT_BYTES_MAX)]).into_owned();
            }
            Ok(refused.into_iter().collect())
        })
    }
}

impl DeviceWriter {
    /// Returns the declaration that a table should get for a device of this kind, unless it has it.
    pub fn next_declaration(&self, catalog: &TableCatalog, table: &str, kind: &str) -> Option<Declaration> {
        if kind == HOME_ASSISTANT {
            return None;
        }
        let schema = &catalog.current_version(table)?.schema;
        let stored = self.stored_mapping(kind);
        let mapping = stored.as_deref().or(Mapping::shipped(kind));
        overlay_devices::declaration(schema.declaration.as_deref(), mapping, schema)
    }

    fn stored_mapping(&self, name: &str) -> Option<Arc<Mapping>> {
        let catalog = self.node.membership.catalog().current();
        let stored: StoredMapping = catalog.object(name)?;
        let mut parsed = self.parsed.lock();
        if let Some((_, mapping)) = parsed.get(name).filter(|(source, _)| *source == stored) {
            return Some(Arc::clone(mapping));
        }
        let mapping = Arc::new(Mapping::parse(&stored.toml).ok()?);
        parsed.retain(|name, _| catalog.object::<StoredMapping>(name).is_some());
        parsed.insert(name.to_owned(), (stored, Arc::clone(&mapping)));
        Some(mapping)
    }

    /// Asks the Leader to extend the declaration of a device's table, if necessary. Each version of the table is
    /// examined once for each kind. After a temporary failure, the next write tries again.
    async fn declare(&self, grant: &DeviceGrant) {
        let catalog = self.node.membership.catalog().current();
        let Some(version) = catalog.current_version(&grant.table).map(|it| (it.number, it.created_at)) else { return };
        let key = (grant.table.clone(), grant.kind().to_owned());
        let previous = self.examined.lock().insert(key.clone(), version);
        if previous == Some(version) || self.next_declaration(&catalog, &grant.table, grant.kind()).is_none() {
            return;
        }
        let client = leader_client(&self.node, &self.connector, self.key.clone().into());
        let examined = Arc::clone(&self.examined);
        // The task outlives a cancelled request.
        let task = tokio::spawn(async move {
            let (table, kind) = key.clone();
            let request = ObjectRequest::Devices(DeviceRequest::Declare { table, kind });
            let Err(failure) = client.manage_objects(&request).await else { return };
            tracing::warn!(table = key.0.as_str(), error = %failure, "cannot declare the table of a device");
            if failure.kind != FailureKind::InvalidArgument {
                examined.lock().remove(&key);
            }
        });
        let _ = tokio::time::timeout(DECLARATION_WAIT, task).await;
    }
}
