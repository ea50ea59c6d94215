//! Checks everything that two nodes store against a model, in both write modes.
//!
//! In each *episode*, the pair is split or one node runs alone, several times in a row, while users change rows, columns,
//! tables, alerts, jobs, the public page, tokens and the statuses of sites at each node that runs. The nodes may meet
//! briefly in between, which interrupts their merge. After the episode:
//!
//! - Each item has the last value that one of the nodes was given. An edit has beaten a removal, and privacy has won.
//! - What lost is in the history, and nothing else is reported as lost.
//! - No table is in conflict, and both nodes have the same catalog and every partition.
//!
//! In the mode `available`, a node that runs accepts every new reading. It may refuse a correction only if it has
//! learned of the stored row at a brief meeting, and not fetched it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use overlay_client::Client;
use overlay_cluster::alerts::Alert;
use overlay_cluster::jobs::{Job, JobSpec, Task};
use overlay_cluster::publications::Publication;
use overlay_cluster::tables::{ChangeId, TableCatalog};
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::failure::Failure;
use overlay_core::declaration::Declaration;
use overlay_core::site_edits;
use overlay_membership::stored_catalog;
use overlay_transport::objects::{ListChange, NewAlert, ObjectRequest};
use overlay_transport::services::TableEdit;
use parking_lot::Mutex;
use serde_json::json;

use super::live_cluster::{LiveCluster, START_S, post};
use super::simulation::{SimulationCounters, run_for, run_seeds};
use crate::membership::simulation::{move_host_for_seed, network_for_seed};
use crate::support::client::{collect_result, sql};

const HOSTS: [&str; 2] = ["a", "b"];
const EPISODES: usize = 2;
/// The time after which a node has noticed that it is alone.
const DETECTION_S: u64 = 10;
/// The time within which a node responds. It retries a write for 30 s, and could meanwhile overwrite the next change.
const RESPONSE_S: u64 = 40;
/// The values of a [`Item::Status`].
const PRIVATE: u32 = 0;
const ACCEPTED: u32 = 1;

/// Something that is stored, and has a value or is absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    /// A row of `air` that is written, corrected and deleted.
    Row(u32),
    /// A row of `air` that is written once, with one of several further fields and tags.
    Reading(u32),
    /// A column that a statement adds to `air`.
    Column(u32),
    /// A table with one row.
    Table(u32),
    Alert(u32),
    Job(u32),
    Page,
    Token(u32),
    Status(u32),
}

type State = BTreeMap<Item, u32>;

/// An attempt to change an item. `None` removes it.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    value: Option<u32>,
    is_acknowledged: bool,
}

struct Pair {
    cluster: LiveCluster,
    rng: Rng,
    is_available: bool,
    is_running: [bool; 2],
    /// Whether both nodes run and reach each other.
    is_linked: bool,
    /// Whether they have done so briefly during this episode.
    have_met: bool,
    /// The last value that was used. Each change has its own.
    counter: u32,
    /// The state when both nodes last agreed, and the attempts since then at each node.
    settled: State,
    attempts: BTreeMap<Item, [Vec<Attempt>; 2]>,
    /// The merges that have overruled something, by their entry and version.
    overruling: BTreeSet<(String, u32)>,
    acknowledged: u64,
}

impl Item {
    /// Returns the value that must win if two sides have ended with these, or `None` if either may.
    fn winner(self, values: [Option<u32>; 2]) -> Option<Option<u32>> {
        match self {
            Item::Status(_) => values.into_iter().min(),
            Item::Page | Item::Token(_) => values.contains(&None).then_some(None),
            _ => values.contains(&None).then(|| values[0].or(values[1])),
        }
    }

    /// Returns the line that gives the item a value, if it is written by a sensor.
    fn line(self, value: u32, unix_s: u128) -> Option<String> {
        let time = if matches!(self, Item::Reading(_)) { unix_s } else { START_S.into() };
        let series = match self {
            Item::Row(number) => format!("air,sensor=row{number} v={value}i"),
            Item::Reading(_) => {
                let tag = ["", "", ",room=x", ",kind=x"][value as usize % 4];
                format!("air,sensor=reading{value}{tag} v={value}i,field{}={value}i", value % 7)
            }
            Item::Table(number) => format!("table{number},sensor=x v={value}i"),
            _ => return None,
        };
        Some(format!("{series} {time}\n"))
    }

    /// Changes the item by a user's request.
    async fn change(self, client: &Client, value: Option<u32>) -> Result<(), Failure> {
        let execute = async |statement: String| client.execute(sql(&statement)).await.map(drop);
        let request = match (self, value) {
            (Item::Row(number), _) => return execute(format!("DELETE FROM air WHERE sensor = 'row{number}'")).await,
            (Item::Table(number), _) => return execute(format!("DROP TABLE table{number}")).await,
            (Item::Column(number), _) => return execute(format!("ALTER TABLE air ADD column{number} TEXT")).await,
            (Item::Status(number), Some(PRIVATE)) => {
                let values = format!("('{number}', 'private')");
                return execute(format!("INSERT INTO air_site_edits (site_id, site_status) VALUES {values}")).await;
            }
            (Item::Status(number), _) => {
                let list = ListChange::Accept(vec![number.to_string()]);
                ObjectRequest::ChangePublicList { table: "air".to_owned(), list }
            }
            (Item::Token(number), Some(_)) => {
                let token = json!({ "is_revoked": false, "hash": format!("{number:064}"), "name": format!("token{number}"),
                    "team": "all", "role": "append", "created_s": START_S });
                let token: AccessToken = serde_json::from_value(token).unwrap();
                let token = &token;
                return client.call_leader(|node| node.members().create_access_token(token.clone())).await;
            }
            (Item::Token(number), None) => {
                let name = &format!("token{number}");
                return client.call_leader(|node| node.members().revoke_access_token(name)).await;
            }
            (Item::Alert(number), Some(value)) => {
                // Each Leader keeps changing the alert's state, because its label changes with the rows.
                let sql = Some("SELECT count(*)::text AS label FROM air".to_owned());
                let title = Some(value.to_string());
                let alert =
                    NewAlert { title, sql, interval_s: Some(10), stale_after_s: Some(0), ..NewAlert::default() };
                ObjectRequest::AddAlert { name: format!("alert{number}"), alert }
            }
            (Item::Alert(number), None) => ObjectRequest::RemoveAlert { name: format!("alert{number}") },
            (Item::Job(number), Some(interval_s)) => {
                // Each Leader keeps storing its failures.
                let task = Task::Calibrate {
                    table: "missing".to_owned(),
                    parameter: "PM2.5".to_owned(),
                    monitors: Vec::new(),
                    excluded_monitors: Vec::new(),
                };
                ObjectRequest::AddJob(JobSpec { name: format!("job{number}"), interval_s, task })
            }
            (Item::Job(number), None) => ObjectRequest::RemoveJob { name: format!("job{number}") },
            (Item::Page, Some(value)) => {
                let page = Publication::current_or_default(Vec::new(), "air");
                ObjectRequest::Publish(Publication { title: value.to_string(), ..page })
            }
            (Item::Page, None) => ObjectRequest::Unpublish { table: "air".to_owned() },
            (Item::Reading(_), _) => unreachable!("a reading is never removed"),
        };
        client.manage_objects(&request).await.map(drop)
    }
}

/// Returns the number at the end of a name such as `row3`.
fn number_in(name: &str, prefix: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}

/// Reads the rows of `table`, which is `air` or one of its versions. Fails if they may be stale, unless `may_be_stale`.
async fn read_air(client: &Client, table: &str, may_be_stale: bool) -> Result<State, String> {
    let statement = format!("SELECT sensor AS s, v AS value, * EXCLUDE (time) FROM \"{table}\"");
    let result = collect_result(client, sql(&statement)).await.map_err(|failure| failure.message)?;
    result.footer.stale.filter(|_| !may_be_stale).map_or(Ok(()), Err)?;
    let mut state = State::new();
    for row in &result.rows {
        let fields = Vec::from_iter(row.split('|'));
        let value = fields[1].parse().unwrap();
        let item = match number_in(fields[0], "reading") {
            Some(number) => {
                assert_eq!(fields.iter().filter(|field| **field == fields[1]).count(), 3, "{row} lacks a field");
                Item::Reading(number)
            }
            None => Item::Row(number_in(fields[0], "row").unwrap()),
        };
        assert!(state.insert(item, value).is_none(), "{row} occurs twice");
    }
    Ok(state)
}

/// Reads all items, given the catalog of the node that `client` calls.
async fn read_state(client: &Client, catalog: &TableCatalog, may_be_stale: bool) -> Result<State, String> {
    let select = async |statement: String| {
        collect_result(client, sql(&statement)).await.map(|result| result.rows).map_err(|failure| failure.message)
    };
    let mut state = read_air(client, "air", may_be_stale).await?;
    for (name, version) in catalog.tables() {
        if let Some(number) = number_in(&name, "table") {
            let values = select(format!("SELECT v FROM {name}")).await?;
            state.extend(values.iter().map(|value| (Item::Table(number), value.parse().unwrap())));
        }
        for column in &version.schema.columns {
            state.extend(number_in(&column.name, "column").map(|number| (Item::Column(number), number)));
        }
    }
    let list = catalog.public_list("air").unwrap_or_default();
    state.extend(list.accepted.iter().map(|site| (Item::Status(site.parse().unwrap()), ACCEPTED)));
    state.extend(list.withdrawn().map(|site| (Item::Status(site.parse().unwrap()), PRIVATE)));
    for Alert { rule, .. } in catalog.objects() {
        state.insert(Item::Alert(number_in(&rule.name, "alert").unwrap()), rule.title.unwrap().parse().unwrap());
    }
    for Job { spec, .. } in catalog.objects() {
        state.insert(Item::Job(number_in(&spec.name, "job").unwrap()), spec.interval_s);
    }
    state.extend(catalog.object("air").map(|page: Publication| (Item::Page, page.title.parse().unwrap())));
    let tokens = client.call_leader(|node| node.members().list_access_tokens()).await;
    for token in tokens.map_err(|failure| failure.message)?.iter().filter(|token| !token.is_revoked) {
        state.extend(number_in(&token.name, "token").map(|number| (Item::Token(number), number)));
    }
    Ok(state)
}

impl Pair {
    fn start(seed: u64) -> Pair {
        let is_available = seed % 4 != 3;
        let mode = if is_available { "available" } else { "majority" };
        let configure = |config: &mut serde_json::Value| config["write_mode"] = mode.into();
        let mut cluster = LiveCluster::start_on(&HOSTS, seed, configure, |host| network_for_seed(seed, &HOSTS, host));
        move_host_for_seed(&cluster.sim, seed, &HOSTS);
        cluster.write("a", &[("air,sensor=row9 v=0i", 0)]);
        cluster.call("a", async |client| {
            let declaration = json!({ "site": { "column": "sensor" }, "is_end_stamped": false,
                "values": [{ "column": "v", "parameter": { "constant": "PM2.5" }, "unit": { "constant": "UG/M3" } }] });
            let declaration = Declaration::from_json(&declaration.to_string()).unwrap();
            client.edit_table("air", &TableEdit::Declare(Some(Box::new(declaration))), ChangeId(1)).await.unwrap();
            client.edit_table("air_site_edits", &TableEdit::Create(site_edits::table()), ChangeId(2)).await.unwrap();
        });
        Pair {
            cluster,
            rng: Rng::with_seed(seed),
            is_available,
            is_running: [true; 2],
            is_linked: true,
            have_met: false,
            counter: 10,
            settled: State::from([(Item::Row(9), 0)]),
            attempts: BTreeMap::new(),
            overruling: BTreeSet::new(),
            acknowledged: 0,
        }
    }

    fn log(&self, event: std::fmt::Arguments) {
        println!("{:?}: {event}", self.cluster.sim.elapsed());
    }

    /// Chooses a change. Half of them concern an item that was changed in this episode.
    fn random_change(&mut self) -> (Item, Option<u32>) {
        self.counter += 1;
        let Pair { rng, counter, .. } = self;
        let number = rng.u32(..2);
        let fresh = [Item::Reading(*counter), Item::Reading(*counter), Item::Column(*counter), Item::Token(*counter)];
        let reused = [Item::Table(number), Item::Alert(number), Item::Job(number), Item::Page, Item::Status(number)];
        let mut items = [&fresh[..], &reused, &[Item::Row(number), Item::Row(number + 2)]].concat();
        let mut known = Vec::from_iter(self.attempts.keys().chain(self.settled.keys()).copied());
        known.retain(|item| !matches!(item, Item::Reading(_) | Item::Column(_)));
        if rng.bool() && !known.is_empty() {
            items = known;
        }
        let item = rng.choice(items).unwrap();
        let value = match item {
            Item::Status(_) => rng.choice([PRIVATE, ACCEPTED]),
            Item::Reading(_) | Item::Column(_) => Some(*counter),
            Item::Token(number) => (number == *counter).then_some(number),
            _ => (rng.u8(..4) > 0).then_some(*counter),
        };
        (item, value)
    }

    /// Makes a random change at a node.
    fn change(&mut self, node: usize) -> (Item, Attempt) {
        let (item, value) = self.random_change();
        let host = HOSTS[node];
        let started = self.cluster.sim.elapsed();
        let unix_ms = u128::from(START_S) * 1000 + started.as_millis();
        let line = value.and_then(|value| item.line(value, unix_ms / 1000));
        let is_writable = self.is_available || self.is_linked;
        let must_accept = is_writable && line.is_some() && (matches!(item, Item::Reading(_)) || !self.have_met);
        let leader = if self.is_linked { "a" } else { host };
        let outcome = self.cluster.call(leader, async move |client| {
            let change = async {
                let Some(line) = line else {
                    return item.change(&client, value).await.map_err(|it| it.message);
                };
                match post(host, &line).await {
                    Some((204, _)) => Ok(()),
                    response => Err(format!("{response:?}")),
                }
            };
            let patience = Duration::from_secs(if is_writable { RESPONSE_S } else { 2 });
            tokio::time::timeout(patience, change).await.unwrap_or_else(|elapsed| Err(elapsed.to_string()))
        });
        self.log(format_args!("{item:?} = {value:?} at {host}: {outcome:?}"));
        let waited_s = (self.cluster.sim.elapsed() - started).as_secs();
        assert!(!must_accept || (outcome.is_ok() && waited_s < DETECTION_S), "a reading was refused or delayed");
        self.acknowledged += u64::from(outcome.is_ok());
        (item, Attempt { value, is_acknowledged: outcome.is_ok() })
    }

    /// Kills and starts nodes, and cuts or repairs their link. They do not meet on the way.
    fn enter(&mut self, is_running: [bool; 2], is_linked: bool) {
        self.log(format_args!("running: {is_running:?}, linked: {is_linked}"));
        self.cluster.set_isolated("a", !is_linked);
        for (node, host) in HOSTS.into_iter().enumerate() {
            match (self.is_running[node], is_running[node]) {
                (true, false) => self.cluster.sim.crash(host),
                (false, true) => self.cluster.sim.bounce(host),
                _ => {}
            }
        }
        self.is_running = is_running;
        self.is_linked = is_linked && is_running == [true; 2];
    }

    fn run_episode(&mut self) {
        // These rows are still in the log when the network splits.
        for _ in 0..self.rng.usize(2..7) {
            let node = self.rng.usize(..2);
            if let (item, Attempt { value, is_acknowledged: true }) = self.change(node) {
                self.settled.remove(&item);
                self.settled.extend(value.map(|value| (item, value)));
            }
        }
        for phase in 0..self.rng.usize(1..4) {
            if phase > 0 && self.rng.bool() {
                self.have_met = true;
                self.enter([true; 2], true);
                run_for(&mut self.cluster.sim, self.rng.u64(..2_500));
            }
            let is_running = self.rng.choice([[true; 2], [true; 2], [true, false], [false, true]]).unwrap();
            let is_linked = is_running != [true; 2] && self.rng.bool();
            self.enter(is_running, is_linked);
            self.cluster.advance(DETECTION_S);
            for _ in 0..self.rng.usize(..if self.is_available { 9 } else { 3 }) {
                let node = self.rng.choice(Vec::from_iter((0..2).filter(|node| is_running[*node]))).unwrap();
                let (item, attempt) = self.change(node);
                self.attempts.entry(item).or_default()[node].push(attempt);
            }
        }
        self.enter([true; 2], true);
        let (state, catalog) = self.wait_until_merged();
        self.check(&state, &catalog);
        self.settled = state;
        self.attempts.clear();
        self.have_met = false;
    }

    fn catalog(&self, host: &str) -> TableCatalog {
        stored_catalog(&self.cluster.config, &host.to_uppercase().as_str().into()).unwrap()
    }

    fn read_state(&mut self, host: &str, may_be_stale: bool) -> Result<State, String> {
        let catalog = self.catalog(host);
        self.cluster.call(host, async move |client| read_state(&client, &catalog, may_be_stale).await)
    }

    /// Returns the number of partitions that lack a replica, as a node sees it.
    fn unrepaired_partitions(&mut self, host: &str) -> Option<u64> {
        let metrics = self.cluster.call(host, async |client| client.metrics(Duration::from_secs(2)).await).ok()?;
        Some(metrics.tables.iter().map(|table| table.partitions_missing + table.partitions_under_replicated).sum())
    }

    /// Waits until both nodes have stored the same catalog without a conflict and all its partitions, and results are
    /// current.
    fn wait_until_merged(&mut self) -> (State, TableCatalog) {
        let mut obstacle = String::new();
        for _ in 0..30 {
            self.cluster.advance(2);
            let [catalog, other] = HOSTS.map(|host| self.catalog(host));
            if catalog.digest() != other.digest() {
                obstacle = "the catalogs differ".to_owned();
            } else if let Some((name, _)) = catalog.iter().find(|(name, _)| catalog.is_in_conflict(name)) {
                obstacle = format!("{name} is in conflict");
            } else if self.unrepaired_partitions("a") != Some(0) {
                obstacle = "a partition lacks a replica".to_owned();
            } else {
                match self.read_state("a", false) {
                    Ok(state) => return (state, catalog),
                    Err(cause) => obstacle = cause,
                }
            }
        }
        panic!("the pair does not recover: {obstacle}");
    }

    /// Compares the outcome of an episode with the model.
    fn check(&mut self, state: &State, catalog: &TableCatalog) {
        let mut overruling = Vec::new();
        for (name, _) in catalog.iter() {
            assert!(!name.contains("_conflict"), "{name} was set aside");
            for change in &catalog.latest(name).unwrap().history.changes {
                if change.overrules.is_some() && self.overruling.insert((name.to_owned(), change.version)) {
                    overruling.push((name.to_owned(), change.version));
                }
            }
        }
        let is_contested = self.attempts.values().any(|sides| sides.iter().all(|side| !side.is_empty()));
        assert!(
            overruling.is_empty() || is_contested,
            "no change contradicts another, but {overruling:?} overruled one"
        );

        let items = BTreeSet::from_iter(state.keys().chain(self.settled.keys()).chain(self.attempts.keys()).copied());
        for item in items {
            let actual = state.get(&item).copied();
            let sides = self.attempts.get(&item).cloned().unwrap_or_default();
            let mut allowed = BTreeSet::new();
            for attempts in &sides {
                let last = attempts.iter().rposition(|attempt| attempt.is_acknowledged).unwrap_or(0);
                allowed.extend(attempts[last..].iter().map(|attempt| attempt.value));
            }
            if allowed.is_empty() || sides.iter().flatten().any(|attempt| !attempt.is_acknowledged) {
                allowed.insert(self.settled.get(&item).copied());
            }
            if self.have_met && matches!(item, Item::Status(_)) {
                // A merge at the meeting keeps the site private, which then beats a concurrent change.
                allowed.extend(sides.iter().flatten().map(|attempt| attempt.value).min());
            }
            assert!(allowed.contains(&actual), "{item:?} is {actual:?} after {sides:?}");

            let lasts = sides.each_ref().map(|attempts| attempts.last().filter(|last| last.is_acknowledged));
            let [Some(first), Some(second)] = lasts else { continue };
            if self.have_met {
                continue;
            }
            let values = [first.value, second.value];
            if let Some(winner) = item.winner(values) {
                assert_eq!(actual, winner, "{item:?} after {sides:?}");
            } else if values[0] != values[1] {
                let loser = values.into_iter().find(|value| *value != actual).unwrap();
                assert_eq!(self.overruled_value(item, catalog, &overruling), loser, "what lost in {item:?}");
            }
        }
    }

    /// Returns the value that an item has in the version before the merge that has overruled it.
    fn overruled_value(&mut self, item: Item, catalog: &TableCatalog, overruling: &[(String, u32)]) -> Option<u32> {
        let (name, field) = match item {
            Item::Table(number) => (format!("table{number}"), ""),
            Item::Alert(number) => (format!("overlay_alert_alert{number}"), "/rule/title"),
            Item::Job(number) => (format!("overlay_job_job{number}"), "/spec/interval_s"),
            Item::Page => ("overlay_public_air".to_owned(), "/title"),
            _ => ("air".to_owned(), ""),
        };
        let (_, version) = overruling.iter().find(|(other, _)| *other == name)?;
        let before = catalog.latest(&name)?.version_numbered(version - 1)?;
        if let Some(view) = &before.schema.view {
            return view.document.as_ref()?.pointer(field)?.to_string().trim_matches('"').parse().ok();
        }
        let condition =
            if let Item::Row(number) = item { format!("sensor = 'row{number}'") } else { "true".to_owned() };
        let statement = format!("SELECT v FROM \"{name}@{}\" WHERE {condition}", before.number);
        self.cluster.query("a", &statement).unwrap().parse().ok()
    }

    /// Checks that the second node has everything by itself.
    fn check_second_node_alone(&mut self) {
        self.cluster.advance(5);
        self.enter([false, true], false);
        self.cluster.advance(DETECTION_S);
        assert_eq!(self.read_state("b", true).as_ref(), Ok(&self.settled));
    }
}

fn run_seed(seed: u64, totals: &Arc<Mutex<SimulationCounters>>) {
    let mut pair = Pair::start(seed);
    for _ in 0..EPISODES {
        pair.run_episode();
    }
    if pair.is_available {
        pair.check_second_node_alone();
    }
    let totals = &mut *totals.lock();
    totals.acknowledged += pair.acknowledged;
    totals.overruling_merges += pair.overruling.len() as u64;
}

#[test]
#[ignore = "long"]
fn no_fault_of_a_pair_loses_anything_or_stops_a_table() {
    run_seeds(0..8, run_seed);
}

/// In these seeds, A closes or merges a log that only B has written, and B then removes the table.
#[test]
#[ignore = "long"]
fn closing_the_log_of_the_other_node_does_not_overrule_its_removal() {
    for seed in [1356, 1361] {
        run_seed(seed, &Arc::default());
    }
}

/// In this seed, A reads a log that only B has at a brief meeting. Both then close it, and B deletes one of its rows.
#[test]
#[ignore = "long"]
fn closing_the_log_of_the_other_node_does_not_restore_its_deleted_row() {
    run_seed(357_354_105, &Arc::default());
}
