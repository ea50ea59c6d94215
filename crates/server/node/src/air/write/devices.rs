//! Converts the messages of devices to line protocol. An instrument keeps only what it has learned from stored lines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use overlay_cluster::devices::{HOME_ASSISTANT, LINE_PROTOCOL};
use overlay_columnar::line_protocol::{Precision, RejectedLines, Source};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_devices::{Mapping, Message};
use overlay_frontend::air::devices::{DeviceMessage, DeviceService};
use overlay_frontend::lines::{LineRequest, LineService};
use overlay_membership::context::NodeContext;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::WriteDetails;

use super::device_filter::DeviceFilter;
use super::device_records::DeviceRecords;
use super::device_rows::Dating;
use super::instruments::InstrumentCache;
use super::senders::Senders;
use crate::write::entry::lines::LineWriter;

/// The length of the start of a refused message that is passed on to the record of refusals.
const EXCERPT_BYTES_MAX: usize = 512;

/// Serves the routes of devices and of line protocol.
pub(crate) struct DeviceWriter {
    pub node: Arc<NodeContext>,
    pub lines: LineWriter,
    pub instruments: Arc<InstrumentCache>,
    pub records: Arc<DeviceRecords>,
}

/// The lines of some messages.
#[derive(Default)]
struct Converted {
    text: String,
    /// The index of the message of each line.
    origins: Vec<usize>,
    datings: Vec<Dating>,
    refused: BTreeMap<usize, Failure>,
}

impl LineService for DeviceWriter {
    fn write<'a>(
        &'a self,
        request: LineRequest,
        caller: &'a Principal,
        details: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<RejectedLines, Failure>> {
        match caller.token() {
            Some(token) if token.belongs_to_sensors() => Box::pin(self.write_lines(request, None, caller, details)),
            _ => self.lines.write(request, caller, details),
        }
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

            let mut senders = Senders::new(&self.instruments, &self.records, caller, grant, grant.kind());
            let Converted { text, origins, datings, mut refused } =
                self.convert(messages.iter(), &mapping, &mut senders);
            if !text.is_empty() {
                let source = Source::default();
                let request =
                    LineRequest { body: text.into(), is_gzip: false, precision: Precision::NANOSECOND, source };
                let rejected = self.write_lines(request, Some(datings), caller, details).await?;
                if rejected.count > 0 {
                    senders.changed.clear();
                    let stored = stored_messages(&origins, &rejected).into_iter().map(|index| &messages[index]);
                    self.convert(stored, &mapping, &mut senders);
                }
                if rejected.count < origins.len() as u64 {
                    details.has_stored_rows = true;
                    senders.record().await;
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
    /// Writes the lines of a device within its budget. Those of a mapping have `datings`.
    async fn write_lines(
        &self,
        request: LineRequest,
        datings: Option<Vec<Dating>>,
        caller: &Principal,
        details: &mut WriteDetails,
    ) -> Result<RejectedLines, Failure> {
        let senders = match caller.device() {
            Some(grant) if datings.is_none() && grant.kind() != HOME_ASSISTANT => {
                Some(Senders::new(&self.instruments, &self.records, caller, grant, LINE_PROTOCOL))
            }
            _ => None,
        };
        let arrival_ns = self.lines.arrival_ns();
        let filter = Arc::new(DeviceFilter::new(&self.records, caller, arrival_ns, datings, senders));
        let outcome = self.lines.write_request(request, arrival_ns, caller, details, Some(&filter)).await;
        if details.has_stored_rows
            && let Some(senders) = filter.take_senders()
        {
            senders.record().await;
        }
        outcome
    }

    fn convert<'a>(
        &self,
        messages: impl Iterator<Item = &'a DeviceMessage>,
        mapping: &Mapping,
        senders: &mut Senders,
    ) -> Converted {
        let mut converted = Converted::default();
        for (index, DeviceMessage { topic, body, received_ns, is_replayed }) in messages.enumerate() {
            let received_ns = received_ns.unwrap_or_else(|| self.lines.arrival_ns());
            match senders.convert(&Message { topic, body, received_ns }, *is_replayed, mapping) {
                Ok((lines, correction)) => {
                    let dating = Dating { arrival_ns: received_ns, correction };
                    converted.datings.extend(std::iter::repeat_n(dating, lines.len()));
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

/// Returns the indexes of the messages of which a line is known to be stored.
fn stored_messages(origins: &[usize], rejected: &RejectedLines) -> BTreeSet<usize> {
    let is_complete = rejected.count == rejected.listed.len() as u64;
    let last_known = if is_complete { u32::MAX } else { rejected.listed.keys().max().copied().unwrap_or(0) };
    let lines = (1..=last_known).zip(origins);
    lines.filter(|(line, _)| !rejected.listed.contains_key(line)).map(|(_, index)| *index).collect()
}
