//! Applies the clock and the budget of each device to its own rows, in a batch that may hold those of a whole round.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use overlay_cluster::devices::HOME_ASSISTANT;
use overlay_columnar::line_protocol::{LineParser, RequestLines, TableRows};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_devices::budget::{GATEWAY_DAILY_BYTES, SENSOR_DAILY_BYTES};
use overlay_devices::clocks::{Correction, Delivery, Sample};
use overlay_membership::context::NodeContext;
use overlay_transport::principal::Principal;
use overlay_transport::services::RejectedRows;
use parking_lot::Mutex;

use super::device_records::{Account, DeviceRecords, device_id};
use super::device_rows::{self, Charged, Dating};
use super::senders::Senders;
use crate::write::live::screening::remove_rejected;

/// One request of a device, on its way to its tables.
pub struct DeviceFilter {
    records: Arc<DeviceRecords>,
    device: String,
    pub account: Arc<Account>,
    arrival_ns: i64,
    has_many_sites: bool,
    is_home_assistant: bool,
    /// One for each line that a mapping has written. `None` if the device has written the lines.
    datings: Option<Vec<Dating>>,
    /// The decisions on the rows that a round has left, by table. Clocks and budgets must see each row only once.
    postponed: Mutex<BTreeMap<String, (Vec<Dating>, Charged)>>,
    /// The instruments that the device's own lines have changed. `None` unless their fields are the keys of instruments.
    senders: Mutex<Option<Senders>>,
}

/// The charges for the rows of one table, until their write has ended.
#[derive(Default)]
pub struct Charges<'a> {
    requests: Vec<Charge<'a>>,
    /// One for each row.
    datings: Vec<Dating>,
}

struct Charge<'a> {
    filter: &'a DeviceFilter,
    positions: Range<usize>,
    charged: Charged,
}

impl<'a> Charges<'a> {
    /// Corrects the times of `part`, and charges its rows. `requests` is empty, or covers all lines in order.
    pub fn new(
        node: &NodeContext,
        part: &mut TableRows,
        requests: &[(&'a DeviceFilter, &RequestLines)],
    ) -> Result<Charges<'a>, Failure> {
        let mut charges = Charges::default();
        if requests.is_empty() {
            return Ok(charges);
        }
        let mut earlier_charges = Vec::with_capacity(requests.len());
        for &(filter, lines) in requests {
            let (datings, charged) = filter.postponed.lock().remove(&part.table).unzip();
            charges.datings.extend(datings.unwrap_or_else(|| filter.date(part, lines)));
            earlier_charges.push(charged);
        }
        let catalog = node.membership.catalog().current();
        let table = catalog.current_version(&part.table).map(|version| &version.schema);
        let dated = device_rows::date(&part.rows, &charges.datings, table);
        part.rows = dated.map_err(|error| Failure::new(Reason::InvalidRows, error.to_string()))?;

        let new = device_rows::own_new_columns(&part.rows, table);
        let uptime = node.now().since_start();
        for (&(filter, lines), earlier) in requests.iter().zip(earlier_charges) {
            let positions = lines.rows_in(&part.lines);
            let charged = earlier.unwrap_or_else(|| filter.charge(&part.rows, positions.clone(), &new, table, uptime));
            for excess in charged.refused.keys() {
                filter.account.refusals.lock().insert(*excess, uptime);
            }
            charges.requests.push(Charge { filter, positions, charged });
        }
        Ok(charges)
    }

    /// Returns whether no row exceeds a budget.
    pub fn are_within_budgets(&self) -> bool {
        self.requests.iter().all(|charge| charge.charged.refused.is_empty())
    }

    /// Keeps the charges, and notes the fields of the `rows` that the table has not rejected.
    pub fn confirm(self, rows: &RecordBatch, rejected: &[RejectedRows]) {
        let rejected = BTreeSet::from_iter(rejected.iter().flat_map(|group| &group.rows).map(|row| *row as usize));
        for Charge { filter, positions, .. } in self.requests {
            if let Some(senders) = filter.senders.lock().as_mut() {
                senders.note_fields(rows, positions, &rejected);
            }
        }
    }

    /// Gives back the bytes. Otherwise the repetitions during a failure of the node would use up the budgets.
    pub fn refund(self) {
        for charge in self.requests {
            charge.filter.account.budget.lock().refund(charge.charged.bytes);
        }
    }

    /// Hands the charges of a round to its requests, which will write `table` by themselves.
    pub fn postpone(self, table: &str) {
        for Charge { filter, positions, charged } in self.requests {
            filter.postponed.lock().insert(table.to_owned(), (self.datings[positions].to_vec(), charged));
        }
    }
}

impl DeviceFilter {
    pub fn new(
        records: &Arc<DeviceRecords>,
        caller: &Principal,
        arrival_ns: i64,
        datings: Option<Vec<Dating>>,
        senders: Option<Senders>,
    ) -> DeviceFilter {
        let device = caller.token().map(device_id).unwrap_or_default();
        DeviceFilter {
            records: Arc::clone(records),
            account: records.account(&device),
            device,
            arrival_ns,
            has_many_sites: caller.device().is_none_or(|grant| grant.site.is_none()),
            is_home_assistant: caller.device().is_some_and(|grant| grant.kind() == HOME_ASSISTANT),
            datings,
            postponed: Mutex::default(),
            senders: Mutex::new(senders),
        }
    }

    /// Charges rows that are written outside a round, and moves the refused ones to the rejected lines of their `parser`.
    pub fn prepare(
        &self,
        node: &NodeContext,
        part: &mut TableRows,
        parser: &mut LineParser,
    ) -> Result<Charges<'_>, Failure> {
        let lines = RequestLines { numbers: 1..u32::MAX, has_timestamps: parser.has_timestamps };
        let mut charges = Charges::new(node, part, &[(self, &lines)])?;
        let charge = &mut charges.requests[0];
        let mut refused = Vec::new();
        for (excess, rows) in std::mem::take(&mut charge.charged.refused) {
            let reason = excess.to_string();
            rows.iter().for_each(|row| parser.rejected.add(part.lines[*row as usize], &reason));
            refused.push(RejectedRows { rows, reason });
        }
        if let Some((rows, screening)) = remove_rejected(&part.rows, refused) {
            part.rows = rows;
            part.lines = screening.positions.iter().map(|row| part.lines[*row as usize]).collect();
            charge.positions = 0..part.lines.len();
        }
        Ok(charges)
    }

    /// Takes the instruments, once the request has been written.
    pub fn take_senders(&self) -> Option<Senders> {
        self.senders.lock().take()
    }

    /// Returns the dating of each row that the request has in `part`.
    fn date(&self, part: &TableRows, lines: &RequestLines) -> Vec<Dating> {
        let positions = lines.rows_in(&part.lines);
        if let Some(all) = &self.datings {
            let indexes = part.lines[positions].iter().map(|line| (line - lines.numbers.start) as usize);
            return indexes.filter_map(|index| all.get(index).copied()).collect();
        }
        self.compare_clocks(&part.rows, positions, lines.has_timestamps)
    }

    /// Returns the dating of each row of line protocol at `positions`, by the newest time of its site.
    fn compare_clocks(&self, rows: &RecordBatch, positions: Range<usize>, has_timestamps: bool) -> Vec<Dating> {
        let arrival_ns = self.arrival_ns;
        let times_ns = device_rows::times_ns(rows);
        let mut datings = vec![Dating { arrival_ns, correction: Correction::None }; positions.len()];
        let mut by_sensor = BTreeMap::<Cow<'_, str>, Vec<usize>>::new();
        for row in positions.clone() {
            // Home Assistant dates all its entities by one clock.
            let sensor = if self.is_home_assistant { Cow::Borrowed("") } else { device_rows::sensor_of(rows, row) };
            by_sensor.entry(sensor).or_default().push(row);
        }
        for (sensor, own_rows) in by_sensor {
            let stated_ns = if has_timestamps { own_rows.iter().map(|row| times_ns[*row]).max() } else { None };
            let sample = Sample { stated_ns, arrival_ns, delivery: Delivery::Buffered };
            let correction = self.records.clocks().observe(&self.device, &sensor, sample);
            let correction = correction.extended_to(own_rows.iter().map(|row| times_ns[*row]));
            for row in own_rows {
                datings[row - positions.start].correction = correction;
            }
        }
        datings
    }

    /// Charges the rows at `positions`. `new` lists the columns that the table lacks.
    fn charge(
        &self,
        rows: &RecordBatch,
        positions: Range<usize>,
        new: &[usize],
        table: Option<&TableSchema>,
        uptime: Duration,
    ) -> Charged {
        // The operator has chosen the columns of a mapping.
        let new: &[usize] = if self.datings.is_some() { &[] } else { new };
        let is_gateway = self.has_many_sites || self.is_home_assistant;
        // A wrong clock of the node must not use up the device's partitions.
        let trusted_ns = self.records.clocks().trusted_ns().unwrap_or(self.arrival_ns);
        let present_ns = [self.arrival_ns, trusted_ns];
        let mut budget = self.account.budget.lock();
        budget.advance(uptime, if is_gateway { GATEWAY_DAILY_BYTES } else { SENSOR_DAILY_BYTES });
        device_rows::charge(&mut budget, rows, positions, new, table, present_ns, self.has_many_sites)
    }
}
