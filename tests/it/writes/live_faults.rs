//! Writes line protocol to up to five nodes, and to pairs in both write modes, under kills, splits, pauses, full disks, and torn or damaged logs.
//!
//! Every result that is not marked as stale must have each value that was acknowledged before it, and each key once.
//! The table must become readable again, unless every copy of a log was damaged.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use overlay_client::Client;
use overlay_cluster::tables::TableLog;
use tokio::time::{sleep, timeout};

use super::live_cluster::{LiveCluster, START_S, client, post};
use super::simulation::{FAULT_PERIOD, run_for, run_seeds};
use crate::support::client::{collect_result, sql};

const HOSTS: &[&str] = &["a", "b", "c", "d", "e"];

/// A sensor, the number of a reading, and its field: 0 for `a`, 1 for `b`, or [`CORRECTION`]. The value equals the number.
type Value = (u64, u64, usize);

/// Stands for the field `a` once [`CORRECTION_OFFSET`] has been added to it.
const CORRECTION: usize = 2;
const CORRECTION_OFFSET: u64 = 1_000_000;

#[derive(Default)]
struct Model {
    attempted: BTreeSet<Value>,
    acknowledged: BTreeSet<Value>,
}

type SharedModel = Rc<RefCell<Model>>;

/// Formats a value. The readings cross the start of a month, and some sensors have a further tag.
fn line((sensor, number, field): Value) -> String {
    let tag = if sensor == 2 { ",kind=x" } else { "" };
    let value = if field == CORRECTION { number + CORRECTION_OFFSET } else { number };
    format!("t,sensor={sensor}{tag} {}={value}i {}\n", ["a", "b", "a"][field], START_S - 60 + number)
}

async fn write(
    model: SharedModel,
    hosts: &'static [&'static str],
    sensor: u64,
    has_one_writer: bool,
    mut rng: Rng,
) -> turmoil::Result {
    let mut numbers = 1..;
    while turmoil::elapsed() < FAULT_PERIOD {
        let mut values: Vec<Value> = numbers.by_ref().take(rng.usize(1..4)).map(|number| (sensor, number, 0)).collect();
        if rng.u8(..8) == 0 {
            values.push((sensor, rng.u64(1..numbers.start), 1));
        }
        // The first write of a row that was not acknowledged may still follow its correction. With two writers,
        // a correction on one side of a split may lose against the first write on the other.
        let earlier = rng.u64(1..numbers.start);
        if has_one_writer && rng.u8(..4) == 0 && model.borrow().acknowledged.contains(&(sensor, earlier, 0)) {
            values.push((sensor, earlier, CORRECTION));
        }
        model.borrow_mut().attempted.extend(&values);
        let mut body: String = values.iter().map(|value| line(*value)).collect();
        if rng.u8(..8) == 0 {
            // The records of both tables share a sync.
            body += &format!("other,sensor={sensor} a=1i {}\n", START_S + numbers.start);
        }
        let patience = Duration::from_millis(if rng.u8(..8) == 0 { rng.u64(..300) } else { 8_000 });
        match timeout(patience, post(hosts[rng.usize(..hosts.len())], &body)).await {
            Ok(Some((204, _))) => model.borrow_mut().acknowledged.extend(values),
            Ok(Some((status, body))) => assert_eq!(status, 503, "{body}"),
            Ok(None) | Err(_) => {}
        }
        sleep(Duration::from_millis(rng.u64(..600))).await;
    }
    Ok(())
}

/// Reads the table and compares it with the model. Fails unless the result claims to be complete and current.
async fn check(model: &SharedModel, client: &Client) -> Result<(), String> {
    let acknowledged = model.borrow().acknowledged.clone();
    let query = sql("SELECT sensor, extract(epoch FROM time)::bigint, a, b FROM t");
    let result = timeout(Duration::from_secs(20), collect_result(client, query)).await;
    let result = result.map_err(|error| error.to_string())?.map_err(|failure| failure.message)?;
    let mut rows = BTreeMap::new();
    for row in &result.rows {
        let columns: Vec<Option<u64>> = row.split('|').map(|column| column.parse().ok()).collect();
        let number = columns[1].unwrap() + 60 - START_S;
        let is_own = |value: &u64| *value % CORRECTION_OFFSET == number;
        assert!(columns[2..].iter().flatten().all(is_own), "{row} has the value of another row");
        let fields = [columns[2], columns[3], columns[2].filter(|a| *a >= CORRECTION_OFFSET)];
        assert!(rows.insert((columns[0].unwrap(), number), fields).is_none(), "{row} occurs twice");
    }
    let values = rows.iter().flat_map(|((sensor, number), fields)| {
        (0..3).filter(|field| fields[*field].is_some()).map(|field| (*sensor, *number, field))
    });
    let stored: BTreeSet<Value> = values.filter(|(sensor, ..)| *sensor > 0).collect();
    assert!(stored.is_subset(&model.borrow().attempted), "{stored:?}");
    result.footer.stale.map_or(Ok(()), Err)?;
    assert!(acknowledged.is_subset(&stored), "{:?}: lost {:?}", turmoil::elapsed(), &acknowledged - &stored);
    Ok(())
}

/// Kills a node, sometimes while it is appending.
fn crash(cluster: &mut LiveCluster, host: &str, rng: &mut Rng) {
    cluster.sim.crash(host);
    if let Some(segment) = cluster.segments(host).pop().filter(|_| rng.bool()) {
        let mut bytes = fs::read(&segment).unwrap();
        let torn = rng.usize(..100).min(bytes.len());
        if rng.bool() {
            bytes.extend_from_within(..torn)
        } else {
            bytes.extend(vec![0; torn])
        }
        fs::write(segment, bytes).unwrap();
    }
}

/// Injects one fault and repairs it. Another may occur meanwhile if `may_overlap`.
pub fn inject(cluster: &mut LiveCluster, hosts: &[&'static str], rng: &mut Rng, may_overlap: bool) {
    let host = hosts[if rng.bool() { 0 } else { rng.usize(..hosts.len()) }];
    let fault = rng.choice(["kill", "kill", "split", "split", "power cut", "full disk"]).unwrap();
    println!("{:?}: {fault} at {host}", cluster.sim.elapsed());
    match fault {
        "kill" => crash(cluster, host, rng),
        "split" => cluster.set_isolated(host, true),
        "power cut" => hosts.iter().for_each(|host| crash(cluster, host, rng)),
        _ => cluster.set_disk_full(host, true),
    }
    run_for(&mut cluster.sim, rng.u64(100..9_000));
    if may_overlap && rng.bool() {
        inject(cluster, hosts, rng, false);
    }
    match fault {
        "kill" => cluster.sim.bounce(host),
        "split" => cluster.set_isolated(host, false),
        "power cut" => hosts.iter().for_each(|host| cluster.sim.bounce(*host)),
        _ => cluster.set_disk_full(host, false),
    }
}

/// Delays all messages of a host for longer than a failover takes. Unlike those of a split, they arrive afterwards.
fn pause(cluster: &mut LiveCluster, hosts: &[&'static str], rng: &mut Rng) {
    let host = hosts[if rng.bool() { 0 } else { rng.usize(..hosts.len()) }];
    println!("{:?}: pause at {host}", cluster.sim.elapsed());
    let others = || hosts.iter().filter(|other| **other != host);
    others().for_each(|other| cluster.sim.hold(host, *other));
    run_for(&mut cluster.sim, rng.u64(5_000..20_000));
    others().for_each(|other| cluster.sim.release(host, *other));
}

/// The copies that have not been damaged, by the directory of each log that has a damaged one.
type IntactCopies = BTreeMap<OsString, BTreeSet<String>>;

/// Cuts the power, damages the segments of one host, and starts the hosts again. One of them may start late.
fn damage_logs(cluster: &mut LiveCluster, hosts: &[&'static str], rng: &mut Rng, intact: &mut IntactCopies) {
    hosts.iter().for_each(|host| crash(cluster, host, rng));
    let host = hosts[rng.usize(..hosts.len().min(2))];
    for segment in cluster.segments(host) {
        let damage = rng.choice(["cut", "empty", "flip", "delete"]).unwrap();
        println!("{:?}: {damage} {}", cluster.sim.elapsed(), segment.display());
        let mut bytes = fs::read(&segment).unwrap();
        let position = rng.usize(..bytes.len().max(1));
        match damage {
            "cut" => bytes.truncate(position),
            "flip" if !bytes.is_empty() => bytes[position] ^= 1 << rng.u8(..8),
            _ => bytes.clear(),
        }
        let outcome = if damage == "delete" { fs::remove_file(&segment) } else { fs::write(&segment, bytes) };
        outcome.unwrap();

        let description = fs::read(segment.with_file_name("_log.json")).unwrap();
        let (table, log): (String, TableLog) = serde_json::from_slice(&description).unwrap();
        if table != "t" {
            continue;
        }
        let copies = log.nodes.iter().map(|node| node.as_str().to_lowercase()).collect();
        let directory = segment.parent().unwrap().file_name().unwrap();
        intact.entry(directory.to_owned()).or_insert(copies).remove(host);
    }
    let late = hosts[if rng.bool() { 0 } else { rng.usize(..hosts.len()) }];
    hosts.iter().filter(|host| **host != late).for_each(|host| cluster.sim.bounce(*host));
    run_for(&mut cluster.sim, rng.u64(100..15_000));
    cluster.sim.bounce(late);
}

/// Runs one seed, and returns the number of acknowledged values.
fn run_seed(seed: u64, hosts: &'static [&'static str], has_damage: bool) -> usize {
    let mut rng = Rng::with_seed(seed);
    let has_one_writer = hosts.len() != 2 || seed % 8 >= 4;
    let mode = if has_one_writer { "majority" } else { "available" };
    let mut cluster = LiveCluster::start_with(hosts, seed, |config| {
        config["write_mode"] = mode.into();
        config["membership"] = serde_json::json!({ "voters": if seed % 16 < 8 { 3 } else { 7 } });
    });
    cluster.write("a", &[("t,sensor=0 a=0i,b=0i", -60)]);
    let model = SharedModel::default();
    for sensor in 1..=3 {
        cluster
            .sim
            .client(format!("sensor{sensor}"), write(Rc::clone(&model), hosts, sensor, has_one_writer, rng.fork()));
    }
    let new_client = client(&cluster.config, hosts);
    let reader_model = Rc::clone(&model);
    let mut reader_rng = rng.fork();
    cluster.sim.client("reader", async move {
        while turmoil::elapsed() < FAULT_PERIOD {
            let _unavailable = check(&reader_model, &new_client()).await;
            if reader_rng.u8(..6) == 0 {
                // Listing flushes the log.
                let _unavailable = timeout(Duration::from_secs(5), new_client().list_tables()).await;
            }
            sleep(Duration::from_millis(reader_rng.u64(..1_500))).await;
        }
        Ok(())
    });
    let mut intact = IntactCopies::new();
    while cluster.sim.elapsed() < FAULT_PERIOD {
        run_for(&mut cluster.sim, rng.u64(..5_000));
        match has_damage.then(|| rng.u8(..4)) {
            Some(0) => pause(&mut cluster, hosts, &mut rng),
            Some(1 | 2) => damage_logs(&mut cluster, hosts, &mut rng, &mut intact),
            _ => inject(&mut cluster, hosts, &mut rng, true),
        }
    }
    let may_have_gap = intact.values().any(BTreeSet::is_empty);
    cluster.sim.run().unwrap();
    let final_model = Rc::clone(&model);
    cluster.call("a", async move |client| {
        while let Err(cause) = check(&final_model, &client).await {
            if may_have_gap && cause.contains("--abandon-log") {
                break;
            }
            assert!(turmoil::elapsed() < Duration::from_secs(60), "the table does not recover: {cause}");
            sleep(Duration::from_secs(1)).await;
        }
    });
    if has_one_writer && (hosts.len() == 2 || cluster.filled_disks.len() >= 2) {
        // This write needs the disks of a majority, and one that was full counts as full for a minute.
        cluster.advance(60);
    }
    cluster.write("a", &[("t,sensor=0 a=1i", -59)]);
    model.take().acknowledged.len()
}

#[test]
#[ignore = "long"]
fn no_fault_loses_or_duplicates_an_acknowledged_point() {
    run_seeds(0..8, |seed, totals| {
        let acknowledged = run_seed(seed, &HOSTS[..[3, 4, 2, 1][seed as usize % 4]], false);
        totals.lock().acknowledged += acknowledged as u64;
    });
}

#[test]
#[ignore = "long"]
fn no_fault_of_a_log_loses_a_point_unmarked_or_while_a_copy_is_intact() {
    run_seeds(0..4, |seed, totals| {
        let acknowledged = run_seed(seed, &HOSTS[..[3, 5, 2, 1][seed as usize % 4]], true);
        totals.lock().acknowledged += acknowledged as u64;
    });
}

/// A pair splits again while a query waits for the merge of its sides. The Leader then drops the other side.
#[test]
#[ignore = "long"]
fn query_that_waits_for_a_merge_is_marked_if_the_split_returns() {
    run_seeds(306..307, |seed, totals| totals.lock().acknowledged += run_seed(seed, &HOSTS[..2], true) as u64);
}

/// Two logs are missing, and the later one corrects rows of the earlier one, whose intact copy returns first.
#[test]
#[ignore = "long"]
fn corrections_survive_if_an_earlier_log_returns_before_their_own() {
    run_seeds(736_574_468..736_574_469, |seed, totals| {
        totals.lock().acknowledged += run_seed(seed, &HOSTS[..3], true) as u64;
    });
}
