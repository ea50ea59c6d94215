//! Converts the messages of devices to line protocol. An instrument keeps only what it has learned from stored lines.
//!
//! Each device has its own token, which the Leader checks for every write, so devices share no round. The task of their
//! table commits them in groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use futures::future::BoxFuture;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT, LINE_PROTOCOL};
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_devices::instrument::Instrument;
use overlay_devices::registry::InstrumentId;
use overlay_devices::{Mapping, Message, MessageError, SITE_BYTES_MAX, SITE_TAG};
use overlay_frontend::devices::{DeviceMessage, DeviceService};
use overlay_frontend::lines::{LineRequest, LineService};
use overlay_membership::context::NodeContext;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;
use overlay_transport::services::RejectedRows;
use parking_lot::Mutex;

use super::instruments::{InstrumentCache, UNSTORED_MAX, device_id};
use super::lines::LineWriter;

/// The length of the start of a refused message that is passed on to the record of refusals.
const EXCERPT_BYTES_MAX: usize = 512;

/// Serves the routes of devices and of line protocol.
pub(crate) struct DeviceWriter {
    pub node: Arc<NodeContext>,
    pub lines: LineWriter,
    pub instruments: Arc<InstrumentCache>,
}

/// The instruments of one request.
struct Senders<'a> {
    cache: &'a InstrumentCache,
    grant: &'a DeviceGrant,
    device: String,
    make: &'a str,
    /// Those that the request has changed, by site.
    changed: BTreeMap<String, Instrument>,
}

/// The lines of some messages.
#[derive(Default)]
struct Converted {
    text: String,
    /// The index of the message of each line.
    origins: Vec<usize>,
    refused: BTreeMap<usize, Failure>,
}

impl LineService for DeviceWriter {
    fn write<'a>(
        &'a self,
        request: LineRequest,
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<RejectedLines, Failure>> {
        let Some(grant) = caller.device().filter(|grant| grant.kind() != HOME_ASSISTANT) else {
            return self.lines.write(request, caller, details);
        };
        Box::pin(async move {
            let senders = Mutex::new(Senders::new(&self.instruments, caller, grant, LINE_PROTOCOL));
            let observer = |rows: &RecordBatch, rejected: &[RejectedRows]| senders.lock().note_fields(rows, rejected);
            let outcome = self.lines.write_observed(request, caller, details, &observer).await;
            if details.has_stored_rows {
                self.instruments.record(&grant.table, senders.into_inner().into_changed()).await;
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
            let Some(mapping) = self.instruments.mapping(grant.kind()) else {
                // A restore may bring it back.
                let message = format!("the mapping {} is missing or invalid; add the device again", grant.kind());
                return Err(self.node.fail(Reason::NotSynchronized, message));
            };

            let mut senders = Senders::new(&self.instruments, caller, grant, grant.kind());
            let Converted { text, origins, mut refused } = self.convert(messages.iter(), &mapping, &mut senders);
            if !text.is_empty() {
                let source = Source::default();
                let request =
                    LineRequest { body: text.into(), is_gzip: false, precision: Precision::NANOSECOND, source };
                let rejected = self.lines.write(request, caller, details).await?;
                if rejected.count > 0 {
                    senders.changed.clear();
                    let stored = stored_messages(&origins, &rejected).into_iter().map(|index| &messages[index]);
                    self.convert(stored, &mapping, &mut senders);
                }
                if rejected.count < origins.len() as u64 {
                    details.has_stored_rows = true;
                    self.instruments.record(&grant.table, senders.into_changed()).await;
                }
                for (line, reason) in rejected.listed {
                    let Some(index) = origins.get(line as usize - 1) else { continue };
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
    fn convert<'a>(
        &self,
        messages: impl Iterator<Item = &'a DeviceMessage>,
        mapping: &Mapping,
        senders: &mut Senders,
    ) -> Converted {
        let mut converted = Converted::default();
        for (index, DeviceMessage { topic, body, received_ns }) in messages.enumerate() {
            let received_ns = received_ns.unwrap_or_else(|| self.lines.arrival_ns());
            match senders.convert(&Message { topic, body, received_ns }, mapping) {
                Ok(lines) => {
                    converted.origins.extend(std::iter::repeat_n(index, lines.len()));
                    converted.text.extend(lines);
                }
                Err(error) => {
                    drop(converted.refused.insert(index, Failure::new(Reason::InvalidRows, error.to_string())))
                }
            }
        }
        converted
    }
}

impl<'a> Senders<'a> {
    fn new(cache: &'a InstrumentCache, caller: &Principal, grant: &'a DeviceGrant, make: &'a str) -> Senders<'a> {
        let device = caller.token().map(device_id).unwrap_or_default();
        Senders { cache, grant, device, make, changed: BTreeMap::new() }
    }

    fn convert(&mut self, message: &Message, mapping: &Mapping) -> Result<Vec<String>, MessageError> {
        let Some(readings) = mapping.read(message, self.grant.site.as_deref())? else { return Ok(Vec::new()) };
        let before = self.get(&readings.site);
        let mut instrument = before.clone();
        let lines = readings.to_lines(&mut instrument, &self.grant.table)?;
        if !lines.is_empty() && instrument != before {
            self.changed.insert(readings.site, instrument);
        }
        Ok(lines)
    }

    /// Notes the numeric fields that each site has in the stored rows of line protocol.
    fn note_fields(&mut self, rows: &RecordBatch, rejected: &[RejectedRows]) {
        let sites = rows.column_by_name(SITE_TAG).and_then(|sites| cast(sites, &DataType::Utf8).ok());
        let Some(sites) = sites else { return };
        let rejected = BTreeSet::from_iter(rejected.iter().flat_map(|group| &group.rows).map(|row| *row as usize));
        let mut rows_of_site = BTreeMap::<&str, Vec<usize>>::new();
        for (row, site) in sites.as_string::<i32>().iter().enumerate().filter(|(row, _)| !rejected.contains(row)) {
            rows_of_site.entry(site.unwrap_or_default()).or_default().push(row);
        }
        for (site, own_rows) in rows_of_site {
            let before = self.get(site);
            let mut instrument = before.clone();
            for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
                if field.data_type().is_numeric() && own_rows.iter().any(|row| values.is_valid(*row)) {
                    instrument.note_key(field.name());
                }
            }
            if instrument != before && site.len() <= SITE_BYTES_MAX && self.changed.len() < UNSTORED_MAX {
                self.changed.insert(site.to_owned(), instrument);
            }
        }
    }

    fn get(&self, site: &str) -> Instrument {
        self.changed.get(site).cloned().unwrap_or_else(|| self.cache.get(&self.grant.table, &self.id(site)))
    }

    fn id(&self, site: &str) -> InstrumentId {
        InstrumentId { device: self.device.clone(), site: site.to_owned(), make: self.make.to_owned() }
    }

    fn into_changed(mut self) -> Vec<(InstrumentId, Instrument)> {
        std::mem::take(&mut self.changed).into_iter().map(|(site, instrument)| (self.id(&site), instrument)).collect()
    }
}

/// Returns the indexes of the messages of which a line is known to be stored.
fn stored_messages(origins: &[usize], rejected: &RejectedLines) -> BTreeSet<usize> {
    let is_complete = rejected.count == rejected.listed.len() as u64;
    let last_known = if is_complete { u32::MAX } else { rejected.listed.keys().max().copied().unwrap_or(0) };
    let lines = (1..=last_known).zip(origins);
    lines.filter(|(line, _)| !rejected.listed.contains_key(line)).map(|(_, index)| *index).collect()
}
