//! Converts the messages of devices to line protocol. An instrument keeps only what it has learned from stored lines.
//!
//! Each device has its own token, which the Leader checks for every write, so devices share no round. The task of their
//! table commits them in groups.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{Array, RecordBatch};
use futures::future::BoxFuture;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT, LINE_PROTOCOL};
use overlay_columnar::line_protocol::{LineParser, Precision, RejectedLines, Source, TableRows};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_devices::budget::{GATEWAY_DAILY_BYTES, SENSOR_DAILY_BYTES};
use overlay_devices::clocks::{Correction, Delivery, Sample};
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

use super::device_rows::{self, Dating, rows_by_site};
use super::instruments::{InstrumentCache, UNSTORED_MAX};
use super::lines::{LineWriter, RowFilter};
use crate::write::device_records::{Account, DeviceRecords, device_id};
use crate::write::live::screening::remove_rejected;

/// The length of the start of a refused message that is passed on to the record of refusals.
const EXCERPT_BYTES_MAX: usize = 512;

/// Serves the routes of devices and of line protocol.
pub(crate) struct DeviceWriter {
    pub node: Arc<NodeContext>,
    pub lines: LineWriter,
    pub instruments: Arc<InstrumentCache>,
    pub records: Arc<DeviceRecords>,
}

/// One request of a device, on its way to the table.
struct DeviceFilter<'a> {
    writer: &'a DeviceWriter,
    /// `None` for a token that sensors share.
    grant: Option<&'a DeviceGrant>,
    device: String,
    account: Arc<Account>,
    arrival_ns: i64,
    /// One for each line that a mapping has written. `None` if the device has written the lines.
    datings: Option<&'a [Dating]>,
    /// The instruments that the device's own lines have changed. `None` unless their fields are the keys of instruments.
    senders: Option<Mutex<Senders<'a>>>,
    /// The bytes that were charged for rows whose write has not ended.
    pending_bytes: AtomicU64,
}

/// The instruments of one request.
struct Senders<'a> {
    writer: &'a DeviceWriter,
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

            let mut senders = Senders::new(self, caller, grant, grant.kind());
            let Converted { text, origins, datings, mut refused } =
                self.convert(messages.iter(), &mapping, &mut senders);
            if !text.is_empty() {
                let source = Source::default();
                let request =
                    LineRequest { body: text.into(), is_gzip: false, precision: Precision::NANOSECOND, source };
                let rejected = self.write_lines(request, Some(datings.as_slice()), caller, details).await?;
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
        datings: Option<&[Dating]>,
        caller: &Principal,
        details: &mut WriteDetails,
    ) -> Result<RejectedLines, Failure> {
        let grant = caller.device();
        let senders = match grant {
            Some(grant) if datings.is_none() && grant.kind() != HOME_ASSISTANT => {
                Some(Mutex::new(Senders::new(self, caller, grant, LINE_PROTOCOL)))
            }
            _ => None,
        };
        let device = caller.token().map(device_id).unwrap_or_default();
        let account = self.records.account(&device);
        let arrival_ns = self.lines.arrival_ns();
        let filter = DeviceFilter {
            writer: self,
            grant,
            device,
            account: Arc::clone(&account),
            arrival_ns,
            datings,
            senders,
            pending_bytes: AtomicU64::new(0),
        };
        let outcome = self.lines.write_filtered(request, arrival_ns, caller, details, &filter, &account.turn).await;
        // Otherwise the repetitions during a failure of the node would use up the budget.
        account.budget.lock().refund(filter.pending_bytes.load(Ordering::Relaxed));
        if details.has_stored_rows
            && let Some(senders) = filter.senders
        {
            senders.into_inner().record().await;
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

impl RowFilter for DeviceFilter<'_> {
    fn prepare(&self, part: &mut TableRows, parser: &mut LineParser) -> Result<(), Failure> {
        let node = &self.writer.node;
        let catalog = node.membership.catalog().current();
        let table = catalog.current_version(&part.table).map(|version| &version.schema);
        let datings: Vec<Dating> = match self.datings {
            Some(all) => part.lines.iter().filter_map(|line| all.get(*line as usize - 1).copied()).collect(),
            None => self.compare_clocks(&part.rows, parser.has_timestamps),
        };
        let dated = device_rows::date(&part.rows, &datings, table);
        part.rows = dated.map_err(|error| Failure::new(Reason::InvalidRows, error.to_string()))?;

        // The operator has chosen the columns of a mapping.
        let new = if self.datings.is_some() { Vec::new() } else { device_rows::own_new_columns(&part.rows, table) };
        let has_many_sites = self.grant.is_none_or(|grant| grant.site.is_none());
        let is_gateway = has_many_sites || self.grant.is_some_and(|grant| grant.kind() == HOME_ASSISTANT);
        let uptime = node.now().since_start();
        // A wrong clock of the node must not use up the device's partitions.
        let trusted_ns = self.writer.records.clocks().trusted_ns().unwrap_or(self.arrival_ns);
        let mut budget = self.account.budget.lock();
        budget.advance(uptime, if is_gateway { GATEWAY_DAILY_BYTES } else { SENSOR_DAILY_BYTES });
        let present_ns = [self.arrival_ns, trusted_ns];
        let charged = device_rows::charge(&mut budget, &part.rows, &new, table, present_ns, has_many_sites);
        drop(budget);
        self.pending_bytes.fetch_add(charged.bytes, Ordering::Relaxed);

        let mut refused = Vec::new();
        for (excess, rows) in charged.refused {
            self.account.refusals.lock().insert(excess, uptime);
            let reason = excess.to_string();
            rows.iter().for_each(|row| parser.rejected.add(part.lines[*row as usize], &reason));
            refused.push(RejectedRows { rows, reason });
        }
        if let Some((rows, screening)) = remove_rejected(&part.rows, refused) {
            part.rows = rows;
            part.lines = screening.positions.iter().map(|row| part.lines[*row as usize]).collect();
        }
        Ok(())
    }

    fn observe(&self, rows: &RecordBatch, rejected: &[RejectedRows]) {
        self.pending_bytes.store(0, Ordering::Relaxed);
        if let Some(senders) = &self.senders {
            senders.lock().note_fields(rows, rejected);
        }
    }
}

impl DeviceFilter<'_> {
    /// Returns the dating of each row of line protocol, by the newest time of its site.
    fn compare_clocks(&self, rows: &RecordBatch, has_timestamps: bool) -> Vec<Dating> {
        let arrival_ns = self.arrival_ns;
        let times_ns = device_rows::times_ns(rows);
        let mut datings = vec![Dating { arrival_ns, correction: Correction::None }; rows.num_rows()];
        // Home Assistant dates all its entities by one clock.
        let has_one_clock = self.grant.is_some_and(|grant| grant.kind() == HOME_ASSISTANT);
        let mut by_sensor = BTreeMap::<Cow<'_, str>, Vec<usize>>::new();
        for row in 0..rows.num_rows() {
            let sensor = if has_one_clock { Cow::Borrowed("") } else { device_rows::sensor_of(rows, row) };
            by_sensor.entry(sensor).or_default().push(row);
        }
        for (sensor, own_rows) in by_sensor {
            let stated_ns = if has_timestamps { own_rows.iter().map(|row| times_ns[*row]).max() } else { None };
            let sample = Sample { stated_ns, arrival_ns, delivery: Delivery::Buffered };
            let correction = self.writer.records.clocks().observe(&self.device, &sensor, sample);
            let correction = correction.extended_to(own_rows.iter().map(|row| times_ns[*row]));
            for row in own_rows {
                datings[row].correction = correction;
            }
        }
        datings
    }
}

impl<'a> Senders<'a> {
    fn new(writer: &'a DeviceWriter, caller: &Principal, grant: &'a DeviceGrant, make: &'a str) -> Senders<'a> {
        let device = caller.token().map(device_id).unwrap_or_default();
        Senders { writer, grant, device, make, changed: BTreeMap::new() }
    }

    /// Returns the lines of a message, and the correction of their times.
    fn convert(
        &mut self,
        message: &Message,
        is_replayed: bool,
        mapping: &Mapping,
    ) -> Result<(Vec<String>, Correction), MessageError> {
        let Some(mut readings) = mapping.read(message, self.grant.site.as_deref())? else {
            return Ok((Vec::new(), Correction::None));
        };
        let delivery = if is_replayed {
            Delivery::Replayed
        } else if readings.has_history() {
            Delivery::Buffered
        } else {
            Delivery::Immediate
        };
        let sample = Sample { stated_ns: readings.times_ns().max(), arrival_ns: message.received_ns, delivery };
        let correction = self.writer.records.clocks().observe(&self.device, &readings.site, sample);
        readings.is_replayed = is_replayed;
        readings.has_wrong_clock = matches!(correction, Correction::Device(_));
        let correction = correction.extended_to(readings.times_ns());
        let before = self.get(&readings.site);
        let mut instrument = before.clone();
        let lines = readings.to_lines(&mut instrument, &self.grant.table)?;
        if !lines.is_empty() && instrument != before {
            self.changed.insert(readings.site, instrument);
        }
        Ok((lines, correction))
    }

    /// Notes the numeric fields that each site has in the stored rows of line protocol.
    fn note_fields(&mut self, rows: &RecordBatch, rejected: &[RejectedRows]) {
        if rows.column_by_name(SITE_TAG).is_none() {
            return;
        }
        let rejected = BTreeSet::from_iter(rejected.iter().flat_map(|group| &group.rows).map(|row| *row as usize));
        for (site, mut own_rows) in rows_by_site(rows) {
            own_rows.retain(|row| !rejected.contains(row));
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
        self.changed
            .get(site)
            .cloned()
            .unwrap_or_else(|| self.writer.instruments.get(&self.grant.table, &self.id(site)))
    }

    fn id(&self, site: &str) -> InstrumentId {
        InstrumentId { device: self.device.clone(), site: site.to_owned(), make: self.make.to_owned() }
    }

    /// Stores the changes to the instruments.
    async fn record(mut self) {
        let mut changed = Vec::new();
        for (site, instrument) in std::mem::take(&mut self.changed) {
            changed.push((self.id(&site), instrument));
        }
        // A new instrument brings a clock, or takes columns. Other changes can wait for the next check.
        if !changed.is_empty() {
            self.writer.records.store();
        }
        self.writer.instruments.record(&self.grant.table, changed).await;
    }
}

/// Returns the indexes of the messages of which a line is known to be stored.
fn stored_messages(origins: &[usize], rejected: &RejectedLines) -> BTreeSet<usize> {
    let is_complete = rejected.count == rejected.listed.len() as u64;
    let last_known = if is_complete { u32::MAX } else { rejected.listed.keys().max().copied().unwrap_or(0) };
    let lines = (1..=last_known).zip(origins);
    lines.filter(|(line, _)| !rejected.listed.contains_key(line)).map(|(_, index)| *index).collect()
}
