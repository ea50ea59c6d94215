//! Tests that the checked hours of an instrument do not depend on the other instruments of its table.
//!
//! Messages pass the real mappings, registry, declarations and views. Only the node around them is left out.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::DataType;
use fastrand::Rng;
use overlay_columnar::line_protocol::{LineParser, PART_BYTES_MAX, Precision};
use overlay_core::TableSchema;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition};
use overlay_devices::declare::extension;
use overlay_devices::registry::{InstrumentId, Registry};
use overlay_devices::{Mapping, Message};
use overlay_engine::message::ScanPath;
use serde_json::json;

use crate::engine::scan_paths::SingleNodeFixture;
use crate::membership::simulation::seeds;
use crate::support::cluster::TEST_LAYOUT;
use crate::support::stored_table::StoredTable;

const START_S: i64 = 1_717_200_000;
const INTERVAL_S: i64 = 900;
const READINGS: i64 = 16;
/// The networks share this many instruments of each model, whose hours alone are computed once.
const INSTRUMENTS_PER_MODEL: usize = 12;
const LINES: &str = "line-protocol";
/// The make and the keys of each model.
const MODELS: [(&str, &str); 16] = [
    ("purpleair", "pm2_5_atm pm2_5_atm_b pm10_0_atm pm10_0_atm_b current_humidity current_humidity_680"),
    ("purpleair", "pm2_5_atm current_humidity current_temp_f"),
    ("purpleair", "pm2_5_atm pm2_5_atm_b"),
    ("airgradient", "channels/1/pm02 channels/2/pm02 pm02 rhum atmp atmpCompensated"),
    ("airgradient", "pm02 pm02Compensated pm10 rhum"),
    ("ecowitt", "pm25_ch1 pm25_ch2 pm25_co2 tempf tempinf windspeedmph winddir yearlyrainin"),
    ("esphome", "pm_2_5 pm_2_5__2_ pm_2_5_raw humidity"),
    ("esphome", "indoor_pm2_5 outdoor_pm2_5 temperature"),
    ("tasmota", "SDS0X1/PM2.5 PMS5003/PM2.5 BME280/Humidity"),
    ("sensor-community", "sensordatavalues/SDS_P2 sensordatavalues/SDS_P1 sensordatavalues/DNMS_noise_LAeq"),
    ("zigbee2mqtt", "pm25 humidity voc_index"),
    ("chirpstack", "object/pm25_a object/pm25_b object/no2_ppb object/no2_ugm3"),
    ("things-stack", "uplink_message/decoded_payload/pm2_5 uplink_message/decoded_payload/NO2_ugm3"),
    (LINES, "pm25_a pm25_b humidity"),
    (LINES, "pm25 pm25_atm humidity no2_ugm3 no2_ppb"),
    (LINES, "pm25_a pm10_b pm10"),
];
const HOURS: &str = "SELECT site_id, parameter, utc, unit, value, raw, status, calibration, readings, expected, \
                     channel_a, channel_b, site_status FROM observations_checked";

#[tokio::test]
async fn instruments_have_the_hours_that_they_have_alone() {
    let mut alone = BTreeMap::new();
    let mut usable_hours = 0;
    for seed in seeds(0..4) {
        println!("seed {seed}");
        let mut random = Rng::with_seed(seed);
        let count = random.usize(3..=8);
        let members = random.choose_multiple(0..MODELS.len() * INSTRUMENTS_PER_MODEL, count);
        let together = hours(&members, &mut random).await;
        for member in members {
            if let Entry::Vacant(entry) = alone.entry(member) {
                entry.insert(hours(&[member], &mut Rng::with_seed(0)).await);
            }
            let own = Vec::from_iter(together.iter().filter(|row| row.starts_with(&format!("{member}|"))).cloned());
            assert!(!own.is_empty(), "instrument {member} has no hours");
            assert_eq!(own, alone[&member], "seed {seed}, {:?}", MODELS[member % MODELS.len()]);
        }
        usable_hours += together.iter().filter(|row| row.contains("|ok|")).count();
    }
    println!("{} instruments, {usable_hours} usable hours", alone.len());
    assert!(usable_hours > 0);
}

/// Interleaves the messages of some instruments at random, and returns the checked hours of their table.
async fn hours(members: &[usize], random: &mut Rng) -> Vec<String> {
    let mut queues = Vec::from_iter(members.iter().map(|member| (*member, messages(*member).into_iter())));
    let mut table = Table::default();
    while !queues.is_empty() {
        let index = random.usize(..queues.len());
        let (member, queue) = &mut queues[index];
        match queue.next() {
            Some(sent) => table.receive(*member, &sent),
            None => drop(queues.remove(index)),
        }
    }
    let schema = table.schema();
    let rows = parse(&table.lines);
    let columns = schema.columns.iter().map(|column| match rows.column_by_name(&column.name) {
        Some(values) => Arc::clone(values),
        None => new_null_array(&column.data_type, rows.num_rows()),
    });
    let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), columns.collect()).unwrap();
    let stored = StoredTable::from_parts(&schema, &[(&schema, rows)], TEST_LAYOUT);
    SingleNodeFixture::from_table(stored.store(|_| false), stored.pinned()).query(HOURS, ScanPath::Any).await.unwrap()
}

/// The content of a message.
struct Sent {
    time_s: i64,
    values: BTreeMap<&'static str, f64>,
}

/// Returns the messages of an instrument. Half of its keys have an outage, and some read far too high.
fn messages(member: usize) -> Vec<Sent> {
    let (make, keys) = MODELS[member % MODELS.len()];
    let mut random = Rng::with_seed(member as u64);
    let mut by_time = BTreeMap::<i64, BTreeMap<&str, f64>>::new();
    for (key, position) in keys.split(' ').zip(0..) {
        let level = if random.u8(..6) == 0 { 600.0 } else { 30.0 };
        let outage_start = random.i64(-4..READINGS);
        let outage = outage_start..outage_start + if random.bool() { random.i64(1..12) } else { 0 };
        // ESPHome sends each key by itself.
        let delay_s = if make == "esphome" { position } else { 0 };
        for reading in (0..READINGS).filter(|reading| !outage.contains(reading)) {
            let values = by_time.entry(START_S + reading * INTERVAL_S + delay_s).or_default();
            values.insert(key, level + f64::from(random.u8(..8)));
        }
    }
    let mut messages = Vec::from_iter(by_time.into_iter().map(|(time_s, values)| Sent { time_s, values }));
    if random.u8(..4) == 0 {
        random.shuffle(&mut messages);
    }
    messages
}

#[derive(Default)]
struct Table {
    definition: TableDefinition,
    registry: Registry,
    lines: String,
}

impl Table {
    fn receive(&mut self, member: usize, Sent { time_s, values }: &Sent) {
        let (make, _) = MODELS[member % MODELS.len()];
        let id = InstrumentId { device: make.to_owned(), site: member.to_string(), make: make.to_owned() };
        let mut instrument = self.registry.get(&id);
        let received_ns = time_s * 1_000_000_000;
        let pairs = Vec::from_iter(values.iter().map(|(key, value)| format!("{key}={value}")));
        let lines = if let Some(mapping) = Mapping::shipped(make) {
            let (key, value) = values.first_key_value().unwrap();
            let (topic, body) = match make {
                "esphome" => (format!("node/sensor/{key}/state"), value.to_string()),
                "ecowitt" => (String::new(), pairs.join("&")),
                _ => (String::new(), json!(values).to_string()),
            };
            let message = Message { topic: &topic, body: body.as_bytes(), received_ns };
            let readings = mapping.read(&message, Some(&id.site)).unwrap().unwrap();
            readings.to_lines(&mut instrument, "air").unwrap_or_default().concat()
        } else {
            values.keys().for_each(|key| instrument.note_key(key));
            format!("air,sensor={member} {} {received_ns}\n", pairs.join(","))
        };
        if lines.is_empty() {
            return;
        }
        self.store(&lines);
        if instrument != self.registry.get(&id) {
            self.registry.merge(&Registry(BTreeMap::from([(id, Arc::new(instrument))])), &shipped);
            self.registry = serde_json::from_value(json!(self.registry)).unwrap();
        }
        if let Some(extension) = extension(&self.schema(), &self.registry.columns(&shipped), None) {
            self.definition = extension.apply(&self.definition);
        }
    }

    fn store(&mut self, lines: &str) {
        self.lines.push_str(lines);
        for field in parse(lines).schema().fields() {
            let role = match field.data_type() {
                DataType::Timestamp(..) => ColumnRole::Time,
                DataType::Dictionary(..) => ColumnRole::Tag,
                _ => ColumnRole::Field,
            };
            if self.definition.columns.iter().all(|column| column.name != *field.name()) {
                self.definition.columns.push(ColumnDef::new(field.name(), field.data_type().clone(), role));
            }
        }
    }

    fn schema(&self) -> TableSchema {
        let granularity = Some(Granularity::Month);
        let keyed =
            TableDefinition { series_key: vec![1], has_unique_key: true, granularity, ..self.definition.clone() };
        TableSchema::new(keyed).unwrap()
    }
}

fn shipped(make: &str) -> Option<Arc<Mapping>> {
    Mapping::shipped(make).cloned()
}

fn parse(lines: &str) -> RecordBatch {
    let mut parser = LineParser::new(lines.to_owned().into(), Precision::NANOSECOND, 0, |_| true);
    parser.next_part(PART_BYTES_MAX).tables.remove(0).rows
}
