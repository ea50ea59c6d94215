//! Replays the requests in `tests/devices/requests/`, as they are and with random damage.

use std::collections::BTreeMap;

use chrono::DateTime;
use overlay_devices::Mapping;
use serde::Deserialize;

use crate::{ARRIVAL_NS, convert};

#[derive(Deserialize)]
struct File {
    messages: Vec<Request>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    name: String,
    #[serde(alias = "path")]
    topic: String,
    body: String,
    ignored: bool,
    refused: Option<String>,
    site: String,
    time: Option<String>,
    values: BTreeMap<String, f64>,
    status: Option<String>,
    other: Option<BTreeMap<String, f64>>,
}

fn requests(mapping: &Mapping) -> Vec<Request> {
    let path = format!("{}/../../../tests/devices/requests/{}.toml", env!("CARGO_MANIFEST_DIR"), mapping.name);
    toml::from_str::<File>(&std::fs::read_to_string(path).unwrap()).unwrap().messages
}

fn check(mapping: &Mapping, request: Request) {
    println!("{}: {}", mapping.name, request.name);
    let outcome = convert(mapping, &request.topic, request.body.as_bytes(), None);
    if let Some(part) = &request.refused {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(part.as_str()), "{error}");
        return;
    }
    let row = outcome.unwrap();
    assert_eq!(row.is_none(), request.ignored, "{row:?}");
    let Some(row) = row else { return };
    let time = request.time.map(|time| DateTime::parse_from_rfc3339(&time).unwrap());
    assert_eq!(row.time_ns, time.map_or(ARRIVAL_NS, |time| time.timestamp_micros() * 1000));
    assert_eq!(row.site, request.site);
    assert_eq!(row.values, request.values);
    assert_eq!(row.texts.get("site_status"), request.status.as_ref());
    if let Some(other) = request.other {
        assert_eq!(serde_json::from_str::<BTreeMap<String, f64>>(&row.texts["other_values"]).unwrap(), other);
    }
}

#[test]
fn documented_requests_give_their_rows() {
    for mapping in Mapping::all_shipped() {
        for request in requests(mapping) {
            check(mapping, request);
        }
    }
}

#[test]
fn damaged_requests_give_at_most_one_row_of_the_tokens_site() {
    const INSERTS: [&str; 16] = [
        "\n",
        "\\n",
        "\\\\",
        "\\",
        "\"",
        "\\\"",
        ",",
        " ",
        "=",
        "/",
        "%0A",
        "\\u0000",
        "e999",
        "{\"a\":",
        "[",
        "\\nother,sensor=other pm25=1",
    ];
    let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(2025_u64);
    println!("seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let mut stored = 0;
    let mut refused = 0;
    for mapping in Mapping::all_shipped() {
        let requests = requests(mapping);
        for _ in 0..600 {
            let request = &requests[random.usize(..requests.len())];
            let mut parts = [request.topic.as_bytes().to_vec(), request.body.as_bytes().to_vec()];
            for _ in 0..random.usize(1..4) {
                let bytes = &mut parts[usize::from(random.u8(..4) > 0)];
                let at = random.usize(..=bytes.len());
                let insert = match random.u8(..4) {
                    0 => vec![random.u8(..)],
                    1 => Vec::new(),
                    _ => INSERTS[random.usize(..INSERTS.len())].as_bytes().to_vec(),
                };
                let end = bytes.len().min(at + random.usize(..3));
                *bytes = [&bytes[..at], &insert[..], &bytes[end..]].concat();
            }
            let site = random.bool().then_some("own, site=1");
            match convert(mapping, &String::from_utf8_lossy(&parts[0]), &parts[1], site) {
                Ok(Some(row)) => {
                    assert!(site.is_none_or(|site| site == row.site), "{row:?}");
                    if let Some(json) = row.texts.get("other_values") {
                        serde_json::from_str::<BTreeMap<String, f64>>(json).unwrap();
                    }
                    stored += 1;
                }
                Ok(None) => {}
                Err(_) => refused += 1,
            }
        }
    }
    assert!(stored > 300 && refused > 300, "{stored} stored, {refused} refused");
}

#[test]
fn instructions_have_the_token_and_the_address() {
    for mapping in Mapping::all_shipped().iter().filter(|mapping| mapping.name != "zigbee2mqtt") {
        let text = mapping.instructions("http://192.0.2.7:8086", "192.0.2.7:8086", "SECRET", "roof");
        assert!(["SECRET", "192.0.2.7", "8086"].iter().all(|part| text.contains(*part)), "{text}");
        assert!(!text.replace("{\"", "").contains('{'), "{text}");
    }
    let text =
        Mapping::shipped("purpleair").unwrap().instructions("https://air.example:443", "HOST:8086", "SECRET", "roof");
    assert!(text.contains("https://air.example:443/device/SECRET"), "{text}");
}
