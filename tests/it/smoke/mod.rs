//! Episodes of smoke over a simulated town: the smoke is announced, or the heartbeat stops.
//!
//! The nodes run on a simulated network and clock, and send their messages to the real ports of [`receivers`].
//! `OVERLAY_SEEDS=FIRST..END` selects the episodes. A seed repeats the episode, but not the time of day.

mod receivers;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fastrand::Rng;
use overlay_air_quality::operations::declare::Options;
use overlay_client::Client;
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::tables::ChangeId;
use overlay_config::Config;
use overlay_core::site_edits;
use overlay_host::os;
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_storage::Disk;
use overlay_storage::disk::FileChange;
use overlay_transport::objects::{NewAlert, NotificationRequest, ObjectRequest};
use overlay_transport::services::TableEdit;
use serde_json::json;
use tokio::time::sleep;
use turmoil::Sim;

use self::receivers::{CHAT, Outage, Received, Shared, listen, serve_http, serve_smtp};
use crate::membership::simulation::{environment, seeds, simulated_config, state_dir};
use crate::support::client::sql;
use crate::writes::live_cluster::{client, post};
use crate::writes::simulation::run_for;

/// The time from the first heartbeat to the smoke.
const SMOKE_DELAY: Duration = Duration::from_secs(20);
/// The time from the smoke within which the promise must be kept.
const DEADLINE: Duration = Duration::from_secs(600);
/// The longest time between two heartbeats while there is no fault.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_secs(70);
/// The time without a heartbeat after which a watching service has noticed.
const SILENCE_MIN: Duration = Duration::from_secs(300);
/// The time for which an episode without a fault is watched at least.
const WATCH_TIME: Duration = Duration::from_secs(300);
const READING_INTERVAL_S: u64 = 300;
const ADDRESSES: [&str; 2] = ["ana@example.org", "bo@example.org"];

#[derive(Debug, Clone)]
struct Episode {
    hosts: &'static [&'static str],
    sensors: usize,
    /// The node to which the sensors write. Like real ones, they know no other.
    entry: &'static str,
    uses_mail: bool,
    fault: Option<Fault>,
    /// The time from the first heartbeat to the fault, which then lasts.
    fault_delay: Duration,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash(&'static str),
    Restart(&'static str),
    Isolation(&'static str),
    Cut(&'static str, &'static str),
    OneWayCut(&'static str, &'static str),
    Disk(&'static str, io::ErrorKind),
    Receiver(Outage),
    /// The owner removes the views that the alert reads, before the smoke.
    BrokenAlert,
    /// The owner has given the alert no destination.
    NoDestination,
    /// The owner has marked all sensors as indoor.
    AllIndoors,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    WarnedWithoutFault,
    WarnedDespiteFault,
    HeartbeatStopped,
}

#[test]
#[ignore = "long"]
fn faults_never_cause_unannounced_smoke() {
    let mut counts: BTreeMap<Outcome, usize> = BTreeMap::new();
    for seed in seeds(0..4) {
        let episode = Episode::random(seed);
        println!("seed {seed}: {episode:?}");
        let (outcome, _) = episode.run(seed);
        println!("seed {seed}: {outcome:?}");
        *counts.entry(outcome).or_default() += 1;
    }
    println!("{counts:?}");
}

#[test]
#[ignore = "long"]
fn each_recipient_is_retried_alone_and_a_refusal_stops_the_heartbeat() {
    let run = |outage| Episode { uses_mail: true, ..Episode::small(&["a"], Fault::Receiver(outage)) }.run(0);
    let recipients = |received: Received| Vec::from_iter(received.messages.into_iter().map(|(to, _)| to));
    let (outcome, received) = run(Outage::RefusesBo(451, 2));
    assert_eq!(outcome, Outcome::WarnedDespiteFault);
    assert_eq!(recipients(received), ADDRESSES);
    let (outcome, received) = run(Outage::RefusesBo(550, u32::MAX));
    assert_eq!(outcome, Outcome::HeartbeatStopped);
    assert_eq!(recipients(received), ADDRESSES[..1]);
}

#[test]
#[ignore = "long"]
fn heartbeat_stops_when_an_alert_fails_or_the_node_of_the_sensors_is_lost() {
    for fault in [Fault::BrokenAlert, Fault::NoDestination, Fault::AllIndoors] {
        assert_eq!(Episode::small(&["a"], fault).run(0).0, Outcome::HeartbeatStopped, "{fault:?}");
    }
    let episode = Episode { entry: "b", ..Episode::small(&["a", "b"], Fault::Crash("b")) };
    assert_eq!(episode.run(0).0, Outcome::HeartbeatStopped);
}

impl Episode {
    fn small(hosts: &'static [&'static str], fault: Fault) -> Episode {
        Episode { hosts, sensors: 5, entry: "a", uses_mail: false, fault: Some(fault), fault_delay: Duration::ZERO }
    }

    fn random(seed: u64) -> Episode {
        let mut rng = Rng::with_seed(seed);
        let hosts = &["a", "b", "c"][..=seed as usize % 3];
        let index = rng.usize(..hosts.len());
        let host = hosts[index];
        let other = hosts[(index + 1) % hosts.len()];
        let uses_mail = rng.bool();
        let mut faults = vec![Fault::Crash(host), Fault::Restart(host)];
        let errors = [io::ErrorKind::StorageFull, io::ErrorKind::ReadOnlyFilesystem, io::ErrorKind::TimedOut];
        faults.extend(errors.map(|error| Fault::Disk(host, error)));
        if hosts.len() > 1 {
            faults.extend([Fault::Isolation(host), Fault::Cut(host, other), Fault::OneWayCut(host, other)]);
        }
        let mut outages = vec![Outage::Hangs, Outage::Closes, Outage::Refuses(451), Outage::Refuses(550)];
        if uses_mail {
            outages.extend([Outage::RefusesBo(451, 3), Outage::RefusesBo(550, u32::MAX)]);
        }
        faults.extend(outages.into_iter().map(Fault::Receiver));
        Episode {
            hosts,
            // From 5 to 2,000. Most towns are small, and so is the cost of most episodes.
            sensors: if seed % 50 == 49 { 2000 } else { (5.0 * 400_f64.powf(rng.f64().powi(2))) as usize },
            entry: hosts[rng.usize(..hosts.len())],
            uses_mail,
            fault: if seed.is_multiple_of(7) { None } else { rng.choice(faults) },
            fault_delay: Duration::from_secs(rng.u64(..60)),
        }
    }

    /// Runs the episode until its outcome is certain. Panics if the promise is broken.
    fn run(&self, seed: u64) -> (Outcome, Received) {
        let state = state_dir();
        let config = simulated_config(self.config(), state.path());
        let mut sim = simulator(seed);
        let disk_errors = BTreeMap::from_iter(self.hosts.iter().map(|host| (*host, Arc::new(OnceLock::new()))));
        // SQL's `now()` reads the real clock, so the simulated one must be near it.
        let epoch = os::unix_time() - DEADLINE / 2;
        let wall_clock = Arc::new(move || epoch + turmoil::sim_elapsed().unwrap_or_default());
        let shared = Environment { wall_clock, ..environment(seed) };
        for (&host, error) in &disk_errors {
            let environment = Environment { disk: failing_disk(Arc::clone(error)), ..shared.clone() };
            let config = Arc::clone(&config);
            sim.host(host, move || serve(host, Arc::clone(&config), environment.clone()));
        }
        let received = Shared::default();
        sim.client("town", self.clone().run_town(Arc::clone(&config), Arc::clone(&received), epoch));
        while received.lock().unwrap().heartbeats.is_empty() {
            assert!(sim.elapsed() < DEADLINE, "the heartbeat has not begun");
            run_for(&mut sim, 1000);
        }

        let start = sim.elapsed();
        let recipients = if self.uses_mail { &ADDRESSES[..] } else { &[CHAT] };
        let mut fault_to_come = self.fault;
        let outcome = loop {
            let now = sim.elapsed();
            if now >= start + self.fault_delay {
                match fault_to_come.take() {
                    None | Some(Fault::BrokenAlert | Fault::NoDestination | Fault::AllIndoors) => {}
                    Some(Fault::Crash(host)) => sim.crash(host),
                    Some(Fault::Restart(host)) => sim.bounce(host),
                    Some(Fault::Isolation(host)) => {
                        self.hosts.iter().filter(|other| **other != host).for_each(|other| sim.partition(host, *other));
                    }
                    Some(Fault::Cut(host, other)) => sim.partition(host, other),
                    Some(Fault::OneWayCut(host, other)) => sim.partition_oneway(host, other),
                    Some(Fault::Disk(host, error)) => disk_errors[host].set(error).unwrap(),
                    Some(Fault::Receiver(outage)) => received.lock().unwrap().outage = Some(outage),
                }
            }
            run_for(&mut sim, 1000);
            let Received { heartbeats, warned, messages, .. } = &*received.lock().unwrap();
            let silence = now.saturating_sub(*heartbeats.last().unwrap());
            let are_all_warned = recipients.iter().all(|recipient| warned.contains(*recipient));
            assert!(warned.is_empty() || now + Duration::from_secs(2) >= start + SMOKE_DELAY, "warned of clean air");
            assert!(
                self.fault.is_some() || silence <= HEARTBEAT_GAP_MAX,
                "heartbeats only at {heartbeats:?}; {messages:#?}"
            );
            if are_all_warned && self.fault.is_some() {
                break Outcome::WarnedDespiteFault;
            }
            if are_all_warned && now >= start + WATCH_TIME {
                break Outcome::WarnedWithoutFault;
            }
            if silence >= SILENCE_MIN {
                break Outcome::HeartbeatStopped;
            }
            assert!(now < start + SMOKE_DELAY + DEADLINE, "heartbeats at {heartbeats:?}, but only {messages:#?}");
        };
        let received = std::mem::take(&mut *received.lock().unwrap());
        (outcome, received)
    }

    fn config(&self) -> serde_json::Value {
        let mut json = json!({ "teams": { "all": { "from": "20000101", "to": "20991231" } },
            "replicas": self.hosts.len().min(2), "limits": { "threads": 1 } });
        let ids = Vec::from_iter(self.hosts.iter().map(|host| host.to_uppercase()));
        for id in &ids {
            let role = if id == "A" { "leader" } else { "worker" };
            let neighbors = Vec::from_iter(ids.iter().filter(|other| *other != id));
            json["processes"][id] =
                json!({ "id": id, "role": role, "team": "all", "holds_data": true, "neighbors": neighbors });
        }
        json
    }

    /// Sets up the town as its owner would, and then sends the readings of its sensors for ever.
    async fn run_town(self, config: Arc<Config>, received: Shared, epoch: Duration) -> turmoil::Result {
        let web = listen(&received, serve_http).await;
        let smtp = listen(&received, serve_smtp).await;
        sleep(Duration::from_secs(8)).await;
        let owner: Client = client(&config, self.hosts)();
        // An index needs two complete hours.
        let clean_air = self.readings(epoch, 3..34, 5.0);
        assert_eq!(post(self.entry, &clean_air).await, Some((204, String::new())));
        declare(&owner).await?;

        let settings =
            NotificationSettings { smtp: Some(smtp), from: Some("air@example.org".into()), ..Default::default() };
        owner.manage_objects(&ObjectRequest::Notifications(NotificationRequest::Set(settings))).await?;
        let webhook = if self.uses_mail { format!("mailto:{}", ADDRESSES.join(",")) } else { format!("http://{web}/") };
        let webhook = if matches!(self.fault, Some(Fault::NoDestination)) { None } else { Some(webhook) };
        let alert = NewAlert { table: Some("air".into()), aqi: Some(101), webhook, ..NewAlert::default() };
        owner.manage_objects(&ObjectRequest::AddAlert { name: "smoke".into(), alert }).await?;
        let settings = NotificationSettings { heartbeat: Some(format!("http://{web}/")), ..Default::default() };
        owner.manage_objects(&ObjectRequest::Notifications(NotificationRequest::Set(settings))).await?;
        while received.lock().unwrap().heartbeats.is_empty() {
            sleep(Duration::from_secs(1)).await;
        }

        if matches!(self.fault, Some(Fault::BrokenAlert)) {
            owner.edit_table("air", &TableEdit::Declare(None), ChangeId(2)).await?;
        }
        if matches!(self.fault, Some(Fault::AllIndoors)) {
            owner.edit_table("air_site_edits", &TableEdit::Create(site_edits::table()), ChangeId(2)).await?;
            let statement =
                "INSERT INTO air_site_edits (site_id, site_status) SELECT DISTINCT sensor, 'indoor' FROM air";
            owner.execute(sql(statement)).await?;
        }

        // The episode begins with enough readings for a warning. How many that takes is tested elsewhere.
        sleep(SMOKE_DELAY).await;
        loop {
            let smoke = self.readings(epoch, 0..3, 600.0);
            let entry = self.entry;
            tokio::task::spawn_local(async move { post(entry, &smoke).await });
            sleep(Duration::from_secs(READING_INTERVAL_S)).await;
        }
    }

    /// Returns a reading of each sensor at each age, which counts intervals. A repeated reading is the same.
    fn readings(&self, epoch: Duration, ages: Range<u64>, pm25: f64) -> String {
        let latest_s = epoch.as_secs() + turmoil::elapsed().as_secs() / READING_INTERVAL_S * READING_INTERVAL_S;
        let mut lines = String::new();
        for age in ages.rev() {
            let time = latest_s - age * READING_INTERVAL_S;
            let step = time / READING_INTERVAL_S;
            for sensor in 0..self.sensors {
                let value = pm25 + ((sensor as u64 + step) % 7) as f64 / 10.0;
                let latitude = 42.0 + (sensor % 45) as f64 / 100.0;
                let longitude = -122.7 + (sensor / 45) as f64 / 100.0;
                writeln!(
                    lines,
                    "air,sensor=home{sensor} pm25={value},latitude={latitude},longitude={longitude} {time}"
                )
                .unwrap();
            }
        }
        lines
    }
}

/// Gives the table its air-quality views.
async fn declare(owner: &Client) -> turmoil::Result {
    let options = Options {
        site: Some("sensor".into()),
        values: vec!["pm25".into()],
        latitude: Some("latitude".into()),
        longitude: Some("longitude".into()),
        ..Options::default()
    };
    let tables = owner.list_for_write().await?;
    let (_, entry) = tables.iter().find(|(name, _)| name == "air").unwrap();
    let declaration = options.declare("air", &entry.current().unwrap().schema, None).unwrap();
    owner.edit_table("air", &TableEdit::Declare(Some(Box::new(declaration))), ChangeId(1)).await?;
    Ok(())
}

/// Returns a simulator that also has real sockets. Its ticks are long, because an episode is mostly idle.
fn simulator(seed: u64) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .enable_tokio_io()
        .simulation_duration(3 * DEADLINE)
        .tick_duration(Duration::from_millis(50))
        .max_message_latency(Duration::from_millis(20))
        .tcp_capacity(1 << 16)
        .build()
}

/// Returns a disk on which writes fail once `error` is set.
fn failing_disk(error: Arc<OnceLock<io::ErrorKind>>) -> Disk {
    Disk::gated(move |change, _| match (change, error.get()) {
        (FileChange::CreateDir | FileChange::Write, Some(kind)) => Err((*kind).into()),
        _ => Ok(()),
    })
}

async fn serve(host: &str, config: Arc<Config>, environment: Environment) -> turmoil::Result {
    let mut node = Node::start(config, &host.to_uppercase().as_str().into(), environment).await?;
    Ok(node.run().await.map(drop)?)
}
