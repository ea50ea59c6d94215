//! Tests sequences of messages from one instrument, assignments, and the limits of the registry.

use std::sync::Arc;

use overlay_devices::assign::{AssignError, Meaning};
use overlay_devices::instrument::Instrument;
use overlay_devices::registry::{InstrumentId, REGISTRY_BYTES_MAX, Registry};
use overlay_devices::{Mapping, MessageError, Placement};
use serde_json::json;

use crate::{Row, convert_with};

struct Sender {
    mapping: Arc<Mapping>,
    instrument: Instrument,
}

impl Sender {
    fn new(make: &str) -> Sender {
        Sender { mapping: shipped(make).unwrap(), instrument: Instrument::default() }
    }

    fn rows(&mut self, topic: &str, body: &str) -> Result<Vec<Row>, MessageError> {
        convert_with(&mut self.instrument, &self.mapping, topic, body.as_bytes(), Some("roof"))
    }

    /// Sends entries `KEY=VALUE` in the format of the make. Returns the values and the status of the row.
    fn send(&mut self, entries: &str) -> String {
        let pairs = Vec::from_iter(entries.split(' ').map(|entry| entry.split_once('=').unwrap()));
        let rows = match self.mapping.name.as_str() {
            "ecowitt" => self.rows("", &entries.replace(' ', "&")),
            "esphome" => self.rows(&format!("node/sensor/{}/state", pairs[0].0), pairs[0].1),
            _ => self.rows("", &serde_json::Value::from_iter(pairs).to_string()),
        };
        let row = rows.unwrap().remove(0);
        let values = row.values.iter().map(|(column, value)| format!("{column}={value}"));
        Vec::from_iter(values.chain(row.texts.get("site_status").cloned())).join(" ")
    }

    fn assign(&mut self, key: &str, meaning: &str) -> Result<(), AssignError> {
        self.instrument.assign(key, &meaning.parse()?, &self.mapping).map(drop)
    }

    fn unused(&self) -> Vec<&str> {
        let keys = self.instrument.keys(Some(&self.mapping)).into_iter();
        keys.filter(|(_, column)| column.is_none()).map(|(key, _)| key).collect()
    }
}

fn shipped(make: &str) -> Option<Arc<Mapping>> {
    Mapping::shipped(make).cloned()
}

#[test]
fn key_that_drops_out_is_not_replaced() {
    let mut station = Sender::new("ecowitt");
    assert_eq!(station.send("pm25_ch1=150 pm25_ch2=2 pm25_co2=3"), "pm25=150 outdoor");
    let steady = station.instrument.clone();
    assert_eq!(station.send("pm25_ch2=2"), "outdoor");
    assert_eq!(station.send("pm25_co2=3"), "outdoor");
    assert_eq!(station.unused(), ["pm25_ch2", "pm25_co2"]);
    assert_eq!(station.instrument, steady);
}

#[test]
fn indoor_key_needs_an_indoor_instrument() {
    let mut node = Sender::new("esphome");
    assert_eq!([node.send("indoor_pm2_5=3"), node.send("outdoor_pm2_5=150")], ["", "pm25=150"]);
    node.instrument = Instrument::placed(Placement::Indoor);
    assert_eq!([node.send("outdoor_pm2_5=150"), node.send("indoor_pm2_5=3")], ["", "pm25=3"]);
    let mut station = Sender { instrument: Instrument::placed(Placement::Outdoor), ..Sender::new("ecowitt") };
    assert!(!station.send("pm25_co2=3 humidity=50").contains("pm25"));
    assert!(station.send("pm25_co2=3 pm25_ch1=150").starts_with("pm25=150"));
    assert_eq!(Sender::new("chirpstack").send("object/indoor_pm25=3"), "");
}

#[test]
fn indoor_monitor_yields_once_to_an_outdoor_sensor() {
    let mut station = Sender::new("ecowitt");
    let sent = ["pm25_co2=3", "pm25_co2=3 pm25_ch1=150", "pm25_co2=3"];
    assert_eq!(sent.map(|entries| station.send(entries)), ["pm25=3 indoor", "pm25=150 outdoor", "outdoor"]);
}

#[test]
fn omitted_status_and_unit_stay() {
    let mut sensor = Sender::new("purpleair");
    assert_eq!(sensor.send("pm2_5_atm=1 place=outside"), "pm25_atm=1 outdoor");
    assert_eq!(sensor.send("pm2_5_atm=1 place=inside"), "pm25_atm=1 indoor");
    assert_eq!(sensor.send("pm2_5_atm=1"), "pm25_atm=1 indoor");
    let mut board = Sender::new("tasmota");
    for entries in ["A/Temperature=68 TempUnit=F", "A/Temperature=68", "A/Temperature=20 TempUnit=C"] {
        assert_eq!(board.send(entries), "temperature=20");
    }
}

#[test]
fn lone_channel_keeps_its_column_unless_the_other_is_over_its_limit() {
    let mut monitor = Sender::new("airgradient");
    assert_eq!(monitor.send("channels/1/pm02=4 channels/2/pm02=6 pm02=5"), "pm25_atm_a=4 pm25_atm_b=6");
    assert_eq!(monitor.send("channels/2/pm02=499 pm02=499"), "pm25_atm_b=499");
    assert_eq!(monitor.send("channels/2/pm02=500 pm02=500"), "pm25_atm_a=999.9 pm25_atm_b=500");
    assert_eq!(Sender::new("airgradient").send("channels/2/pm02=400 pm02=400"), "pm25_atm_b=400");
    let mut node = Sender::new("esphome");
    let sent = ["pm_2_5_raw=9", "pm_2_5__average_=5", "pm_2_5=4", "pm_2_5__2_=6", "pm_2_5=4"];
    assert_eq!(sent.map(|entry| node.send(entry)), ["", "", "pm25=4", "pm25_b=6", "pm25_a=4"]);
}

#[test]
fn low_battery_makes_1000_an_error() {
    let mut station = Sender::new("ecowitt");
    assert_eq!(station.send("pm25_ch1=1000 pm25batt1=1 pm25_ch2=3"), "outdoor");
    assert_eq!(station.send("pm25_ch1=1000 pm25batt1=2 pm25batt2=1"), "pm25=1000 outdoor");
    assert_eq!(station.send("pm25_ch1=7 pm25batt1=1"), "pm25=7 outdoor");
    station.assign("pm25_ch2", "PM2.5:UG/M3").unwrap();
    assert_eq!(station.send("pm25_ch1=7 pm25_ch2=1000 pm25batt2=1"), "outdoor");
}

#[test]
fn correction_of_the_owner_replaces_epas() {
    let mut monitor = Sender::new("airgradient");
    assert_eq!(monitor.send("pm02=0 pm02Compensated=0 rhum=10"), "humidity=10 pm25_atm=0");
    assert_eq!(monitor.send("pm02=8 pm02Compensated=6.9 rhum=50"), "humidity=50 pm25_atm=8");
    let mut stored = monitor.instrument.clone();
    assert_eq!(monitor.send("pm02=8 pm02Compensated=7 rhum=50"), "humidity=50 pm25=7");
    assert_eq!(monitor.send("pm02=8 pm02Compensated=5.6 rhum=50"), "humidity=50 pm25=5.6");
    assert_eq!(monitor.send("pm02=900 rhum=50"), "humidity=50 pm25_atm=900");
    stored.merge(&monitor.instrument, Some(&monitor.mapping));
    assert_eq!(stored, monitor.instrument);
}

#[test]
fn keys_of_real_decoders_are_recognised() {
    for (entry, expected) in [
        ("pm/2.5=7", "pm25=7"),
        ("pm/10=7", "pm10=7"),
        ("pm/1.0=7", "pm1=7"),
        ("pm2_5_ugm3=7", "pm25=7"),
        ("t=7", "temperature=7"),
        ("TEM=7", "temperature=7"),
        ("HUM=7", "humidity=7"),
        ("Temperature(°F)=50", "temperature=10"),
        ("Relative_Humidity_(%RH)=7", "humidity=7"),
        ("Total_CO2(ppm)=700", "co2=700"),
        ("NO2_pbb=7", "no2_ppb=7"),
        ("O3_ugm3=7", "o3_ugm3=7"),
        ("CO_ugm3=700", "co_mgm3=0.7"),
        ("pressure=98.5", "pressure=985"),
        ("messages/4146=7", "pm25=7"),
        ("messages/4105=7", "wind_speed_ms=7"),
        ("wind_speed_kmh=36", "wind_speed_ms=10"),
        ("noise_average=50", "noise_db=50"),
        ("sound_dBA=50", "noise_dba=50"),
        ("o3=7", ""),
        ("co=7", ""),
        ("wind_speed=7", ""),
        ("pm25(pcs/L)=7", ""),
    ] {
        let row = Sender::new("chirpstack").send(&format!("object/nox_index=1 object/{entry}"));
        assert_eq!(row.replace("nox_index=1", "").trim(), expected, "{entry}");
    }
    let entries = "sensordatavalues/HECA_humidity=20 sensordatavalues/BME280_humidity=90";
    assert_eq!(Sender::new("sensor-community").send(entries), "humidity=90");
    assert_eq!(
        Sender::new("ecowitt").send("windspeedmph=10 yearlyrainin=2"),
        "rain_total_mm=50.8 wind_speed_ms=4.4704"
    );
}

#[test]
fn lists_give_named_values_and_timed_readings() {
    let mut node = Sender::new("chirpstack");
    let named = json!({"object": {"bins": vec![1; 17], "measurements": [
        {"typeName": "CO", "typeUnits": "[ppm]", "value": 2},
        {"typeName": "temperature", "typeUnits": "[°C]", "value": 20},
        {"typeName": "temperature", "typeUnits": "[°C]", "value": 4},
        {"timestamp": 60, "pm25": 9},
    ]}});
    assert_eq!(
        json!(node.rows("", &named.to_string()).unwrap()[0].values),
        json!({"co_ppm": 2.0, "temperature": 20.0})
    );
    assert_eq!(node.unused().len(), 16 + 3);

    assert_eq!(node.send("object/pm2_5=30"), "pm25=30");
    let items = Vec::from_iter((0..501).map(|index| json!({"timestamp": 1_717_200_000 + index, "pm2_5": index})));
    let rows = node.rows("", &json!({"object": {"history": items[..500]}}).to_string()).unwrap();
    assert_eq!((rows.len(), rows[7].time_ns, rows[7].values["pm25"]), (500, 1_717_200_007_000_000_000, 7.0));
    let outcome = node.rows("", &json!({"object": {"history": items}}).to_string());
    std::assert_matches!(outcome, Err(MessageError::TooLarge { .. }));
}

#[test]
fn assignment_replaces_the_keys_of_its_parameter() {
    let mut sensor = Sender::new("purpleair");
    let entries = "pm2_5_atm=4 pm2_5_atm_b=5 pm2_5_cf_1=6 gas_680=7";
    sensor.send(entries);
    let outdated = sensor.instrument.clone();
    std::assert_matches!(sensor.assign("typo", "PM2.5:UG/M3"), Err(AssignError::Unseen(_)));
    sensor.assign("pm2_5_cf_1", "pm25:mg/m3").unwrap();
    sensor.assign("gas_680", "VOC:ppb").unwrap();
    sensor.instrument.merge(&outdated, Some(&sensor.mapping));
    assert_eq!(sensor.send(entries), "pm25=6000 voc_ppb=7");
    assert_eq!(sensor.unused(), ["pm2_5_atm", "pm2_5_atm_b"]);
    sensor.assign("pm2_5_atm", "PM2.5:UG/M3").unwrap();
    assert_eq!(sensor.send(entries), "pm25_atm=4 voc_ppb=7");
    for invalid in ["OZONE", "OZONE:C", "", "time", "1;:x"] {
        assert!(invalid.parse::<Meaning>().is_err(), "{invalid}");
    }
}

#[test]
fn changing_keys_stop_changing_the_instrument() {
    for (width, listed) in [(8, 100), (64, 4096 / 64)] {
        let mut node = Sender::new("esphome");
        for index in 0..101 {
            node.send(&format!("{index:0width$}=1"));
        }
        assert_eq!(node.unused().len(), listed);
        assert_eq!(node.send("pm25=1"), "pm25=1");
    }
}

#[test]
fn registry_stores_equal_instruments_once_and_is_bounded() {
    for (is_alike, count) in [(true, 3000), (false, 800)] {
        let mut learned = Registry::default();
        for site in 0..count {
            let mut node = Sender::new("esphome");
            node.instrument.note_key("radon");
            if !is_alike {
                node.send(&format!("{site:0200}_pm25=1"));
            }
            let id = InstrumentId { device: "g".into(), site: site.to_string(), make: "esphome".into() };
            learned.0.insert(id, Arc::new(node.instrument));
        }
        let mut registry = Registry::default();
        assert_eq!(registry.merge(&learned, &shipped), is_alike);
        let json = json!(registry).to_string();
        assert_eq!(serde_json::from_str::<Registry>(&json).unwrap(), registry);
        if is_alike {
            assert!(json.len() < 10 * count);
        } else {
            assert!((REGISTRY_BYTES_MAX * 9 / 10..=REGISTRY_BYTES_MAX).contains(&json.len()), "{}", json.len());
            assert!(json.matches("radon").count() < registry.0.len());
        }
    }
}

#[test]
fn pm10_is_pm1_once_pm100_has_appeared() {
    let mut node = Sender::new("esphome");
    assert_eq!(node.send("pm10=3"), "pm10=3");
    let mut stored = node.instrument.clone();
    assert_eq!(node.send("pm100=9"), "pm10=9");
    assert_eq!(node.send("pm10=3"), "pm1=3");
    for earlier in [&mut stored, &mut Instrument::default()] {
        earlier.merge(&node.instrument, Some(&node.mapping));
        assert_eq!(*earlier, node.instrument);
    }
    let entries = "object/pm10_standard=3 object/pm25_standard=5 object/pm100_standard=9";
    assert_eq!(Sender::new("chirpstack").send(entries), "pm1=3 pm10=9 pm25=5");
}

#[test]
fn only_a_direction_has_points_of_the_compass() {
    let row = Sender::new("chirpstack").send("object/wind_dir=NNW object/pm25=N object/temp=4");
    assert_eq!(row, "temperature=4 wind_direction_deg=337.5");
}
