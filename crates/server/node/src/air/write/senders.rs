//! Collects the changes that one request of a device makes to its instruments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use overlay_air_rules::wind::compass_degrees;
use overlay_cluster::devices::DeviceGrant;
use overlay_devices::clocks::{Correction, Delivery, Sample};
use overlay_devices::instrument::Instrument;
use overlay_devices::registry::InstrumentId;
use overlay_devices::{Mapping, Message, MessageError, SITE_BYTES_MAX};
use overlay_transport::principal::Principal;

use super::device_records::{DeviceRecords, device_id};
use super::device_rows::{rows_by_site, text};
use super::instruments::{InstrumentCache, UNSTORED_MAX};

/// The instruments of one request.
pub struct Senders {
    instruments: Arc<InstrumentCache>,
    records: Arc<DeviceRecords>,
    grant: DeviceGrant,
    device: String,
    make: String,
    /// Those that the request has changed, by site.
    pub changed: BTreeMap<String, Instrument>,
}

impl Senders {
    pub fn new(
        instruments: &Arc<InstrumentCache>,
        records: &Arc<DeviceRecords>,
        caller: &Principal,
        grant: &DeviceGrant,
        make: &str,
    ) -> Senders {
        Senders {
            instruments: Arc::clone(instruments),
            records: Arc::clone(records),
            grant: grant.clone(),
            device: caller.token().map(device_id).unwrap_or_default(),
            make: make.to_owned(),
            changed: BTreeMap::new(),
        }
    }

    /// Returns the lines of a message, and the correction of their times.
    pub fn convert(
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
        let correction = self.records.clocks().observe(&self.device, &readings.site, sample);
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

    /// Notes the fields with numbers or points of the compass that each site has in the rows of line protocol at
    /// `positions`, except the `rejected`.
    pub fn note_fields(&mut self, rows: &RecordBatch, positions: Range<usize>, rejected: &BTreeSet<usize>) {
        for (site, mut own_rows) in rows_by_site(rows, positions) {
            own_rows.retain(|row| !rejected.contains(row));
            let mut instrument = self.get(site);
            let mut is_changed = false;
            for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
                let is_number =
                    |row| field.data_type().is_numeric() || text(values, row).and_then(compass_degrees).is_some();
                if !instrument.has_key(field.name())
                    && own_rows.iter().any(|&row| values.is_valid(row) && is_number(row))
                {
                    instrument.note_key(field.name());
                    is_changed |= instrument.has_key(field.name());
                }
            }
            if is_changed && site.len() <= SITE_BYTES_MAX && self.changed.len() < UNSTORED_MAX {
                self.changed.insert(site.to_owned(), instrument);
            }
        }
    }

    fn get(&self, site: &str) -> Instrument {
        self.changed.get(site).cloned().unwrap_or_else(|| self.instruments.get(&self.grant.table, &self.id(site)))
    }

    fn id(&self, site: &str) -> InstrumentId {
        InstrumentId { device: self.device.clone(), site: site.to_owned(), make: self.make.clone() }
    }

    /// Stores the changes to the instruments.
    pub async fn record(mut self) {
        let mut changed = Vec::new();
        for (site, instrument) in std::mem::take(&mut self.changed) {
            changed.push((self.id(&site), instrument));
        }
        // A new instrument brings a clock, or takes columns. Other changes can wait for the next check.
        if !changed.is_empty() {
            self.records.store();
        }
        self.instruments.record(&self.grant.table, changed).await;
    }
}
