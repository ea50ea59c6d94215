//! The load generator: sends requests on schedule and records each one.
//!
//! Each source acts as one client, or shares a client with other sources, and opens as many connections as it needs. It
//! has two threads of its own, so that a source that reads large results does not inflate the latency of the others.
//! One thread sleeps until the next request is due and passes it to the other, which sends it and reads the result. If
//! that thread falls behind, the request is sent late but keeps its due time, so stalls are measured instead of hidden.
//! Each source limits its requests in flight, and records any excess as unissued.
//!
//! Like a node's I/O threads, these threads request short time slices ([`init_io_thread`]), so that client-side
//! scheduling delays do not count as cluster latency. They also use little of the cores that they share with the
//! cluster: each request crosses threads once, and requests that are due within [`BATCH_WINDOW`] are sent together.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use overlay_bench::live_stats::LiveStats;
use overlay_bench::record::{Record, Status};
use overlay_bench::schedule::{Pace, Schedule, Timing, WeightedChoice};
use overlay_client::Client;
use overlay_core::Team;
use overlay_runtime::threads::init_io_thread;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;

use super::request::{MixQuery, RequestOutcome, SendOptions, send};

/// The delay before the first request, which gives the threads time to start.
const STARTUP_DELAY: Duration = Duration::from_millis(20);
/// Requests that are due within this window are sent together, because waking up for each of thousands of requests per
/// second would use most of a core. A request may thus be sent this much late; its latency still counts from its due
/// time.
const BATCH_WINDOW: Duration = Duration::from_millis(1);
/// The maximum number of requests per connection. It is below a node's stream limit, with a margin for closing streams.
const REQUESTS_PER_CONNECTION_MAX: usize = 100;

/// A stream of requests with one schedule and one mix of teams and queries.
#[derive(Clone)]
pub struct RequestSource {
    /// Sources with the same number act as one client.
    pub client: usize,
    pub timing: Timing,
    pub teams: WeightedChoice<Option<Team>>,
    pub queries: WeightedChoice<Arc<MixQuery>>,
    pub options: SendOptions,
    /// The maximum number of requests in flight.
    pub outstanding_max: usize,
}

/// A run of several sources.
#[derive(Clone)]
pub struct LoadRun {
    /// The name stored in each record.
    pub name: Arc<str>,
    pub sources: Vec<RequestSource>,
    /// Requests that are due during this initial period are not measured.
    pub warm_up: Duration,
    /// How long to wait for results after the last source has finished.
    pub grace: Duration,
    pub seed: u64,
}

/// A signal that becomes true when the run should stop early.
pub type StopSignal = watch::Receiver<bool>;

/// Runs the load against a Leader. Dropping the future cancels all requests.
///
/// Returns early when `stop` becomes true. The records then cover finished and in-flight requests.
pub async fn run_until(run: LoadRun, leader: &Client, stats: &Arc<LiveStats>, mut stop: StopSignal) -> Vec<Record> {
    let origin = Instant::now() + STARTUP_DELAY;
    let last_source_end = run.sources.iter().map(|source| source.timing.until).max().unwrap_or_default();
    // A closed loop with a fixed number of requests has no time limit.
    let deadline = origin.checked_add(last_source_end.saturating_add(run.grace));
    let clock = RunClock { name: run.name, origin, measurement_start: origin + run.warm_up };
    let seed = run.seed;
    let mut clients: HashMap<usize, Client> = HashMap::new();
    let senders = run.sources.into_iter().enumerate().map(|(index, source)| {
        let schedule = Schedule::new(source.timing, seed, index);
        let client = clients.entry(source.client).or_insert_with(|| leader.for_node(leader.address()));
        Sender::start(source, schedule, clock.clone(), Rng::with_seed(seed ^ index as u64), client, Arc::clone(stats))
    });
    let senders = Senders(senders.collect());
    let all_ended = async {
        for sender in &senders.0 {
            sender.wait_until_done().await;
        }
    };
    let ended_or_timed_out = async {
        match deadline {
            // Requests that are still in flight at the deadline are recorded as unfinished.
            Some(end) => drop(tokio::time::timeout_at(end.into(), all_ended).await),
            None => all_ended.await,
        }
    };
    tokio::select! {
        () = ended_or_timed_out => {}
        // An error means that the sender was dropped, so the run can no longer be stopped early.
        Ok(_) = stop.wait_for(|stopped| *stopped) => {}
    }
    let mut records: Vec<Record> = senders.0.iter().flat_map(|sender| sender.take_records()).collect();
    records.sort_by_key(|record| record.due_us);
    records
}

/// Cancels all in-flight requests when dropped.
struct Senders(Vec<Arc<Sender>>);

impl Drop for Senders {
    fn drop(&mut self) {
        for sender in &self.0 {
            sender.stop();
        }
    }
}

/// The time base of a run's records.
#[derive(Clone)]
struct RunClock {
    name: Arc<str>,
    /// The start of the run, including the warm-up.
    origin: Instant,
    measurement_start: Instant,
}

impl RunClock {
    /// Returns the microseconds since the start of the measurement period; negative during the warm-up.
    fn micros(&self, time: Instant) -> i64 {
        match time.checked_duration_since(self.measurement_start) {
            Some(after) => after.as_micros() as i64,
            None => -(self.measurement_start.duration_since(time).as_micros() as i64),
        }
    }
}

/// A running source.
struct Sender {
    source: RequestSource,
    clock: RunClock,
    /// The runtime that sends requests and reads results.
    handle: Handle,
    clients: Vec<Client>,
    stats: Arc<LiveStats>,
    state: Mutex<GeneratorState>,
    /// Notified when the last request has finished.
    done: Notify,
    is_stopped: AtomicBool,
}

struct GeneratorState {
    random: Rng,
    issued: u64,
    in_flight: HashMap<u64, InFlightRequest>,
    /// The number of requests in flight on each connection.
    requests_per_connection: Vec<usize>,
    tasks: JoinSet<()>,
    records: Vec<Record>,
    /// Whether the schedule has more requests.
    is_pacing: bool,
    /// The due times of requests that the sending thread has yet to issue.
    pending: VecDeque<Duration>,
    /// Dropping this stops the sending thread.
    _shutdown: oneshot::Sender<()>,
}

struct InFlightRequest {
    team: Arc<str>,
    kind: Arc<str>,
    due: Duration,
    start: Instant,
}

impl Sender {
    fn start(
        source: RequestSource,
        schedule: Schedule,
        clock: RunClock,
        random: Rng,
        client: &Client,
        stats: Arc<LiveStats>,
    ) -> Arc<Sender> {
        let concurrency = match source.timing.pace {
            Pace::Closed { concurrency, .. } => concurrency,
            _ => source.outstanding_max,
        };
        let connections = concurrency.div_ceil(REQUESTS_PER_CONNECTION_MAX).max(1);
        let (shutdown_sender, shutdown_receiver) = oneshot::channel();
        let handle = spawn_sending_thread(shutdown_receiver).unwrap_or_else(Handle::current);
        let clients = {
            let _runtime_guard = handle.enter();
            (0..connections).map(|_| client.with_new_connection()).collect()
        };
        let state = GeneratorState {
            random,
            issued: 0,
            in_flight: HashMap::new(),
            requests_per_connection: vec![0; connections],
            tasks: JoinSet::new(),
            records: Vec::new(),
            is_pacing: true,
            pending: VecDeque::new(),
            _shutdown: shutdown_sender,
        };
        let state = Mutex::new(state);
        let done = Notify::new();
        let is_stopped = AtomicBool::new(false);
        let sender = Arc::new(Sender { source, clock, handle, clients, stats, state, done, is_stopped });
        let pacer = Arc::clone(&sender);
        std::thread::spawn(move || pacer.pace(schedule));
        sender
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Dispatches requests according to the schedule. For a closed loop, dispatches the initial requests at the start.
    fn pace(self: &Arc<Self>, schedule: Schedule) {
        init_io_thread();
        let origin = self.clock.origin;
        let sleep_until = |time: Duration| {
            std::thread::sleep((origin + time).saturating_duration_since(Instant::now()));
        };
        if let Pace::Closed { concurrency, requests } = self.source.timing.pace {
            sleep_until(Duration::ZERO);
            let count = requests
                .map_or(concurrency, |requests| concurrency.min(usize::try_from(requests).unwrap_or(concurrency)));
            self.dispatch(std::iter::repeat_n(origin.elapsed(), count));
        }
        let mut schedule = schedule.peekable();
        let mut not_before = Duration::ZERO;
        while let Some(first) = schedule.peek() {
            sleep_until(not_before.max(*first));
            if self.is_stopped() {
                return;
            }
            let now = origin.elapsed();
            self.dispatch(std::iter::from_fn(|| schedule.next_if(|due| *due <= now)));
            not_before = now + BATCH_WINDOW;
        }
        let mut state = self.state.lock();
        state.is_pacing = false;
        self.notify_if_done(&state);
    }

    /// Passes due requests to the sending thread as a batch, so that it wakes once and sends them together.
    fn dispatch(self: &Arc<Self>, due: impl Iterator<Item = Duration>) {
        let has_task = {
            let mut state = self.state.lock();
            let has_task = !state.pending.is_empty();
            state.pending.extend(due);
            has_task
        };
        if has_task {
            return;
        }
        let sender = Arc::clone(self);
        self.handle.spawn(async move {
            let mut state = sender.state.lock();
            while !sender.is_stopped()
                && let Some(due) = state.pending.pop_front()
            {
                sender.issue(&mut state, due);
            }
            sender.notify_if_done(&state);
        });
    }

    fn continue_closed_loop(self: &Arc<Self>, state: &mut GeneratorState) {
        let Timing { pace: Pace::Closed { requests, .. }, until, .. } = self.source.timing else { return };
        let now = self.clock.origin.elapsed();
        if now < until && !self.is_stopped() && requests.is_none_or(|requests| state.issued < requests) {
            self.issue(state, now);
        }
    }

    /// Chooses the team and query of the next request.
    fn choose(
        &self,
        state: &mut GeneratorState,
        due: Duration,
        start: Instant,
    ) -> (Option<Team>, Arc<MixQuery>, InFlightRequest) {
        let team = self.source.teams.choose(&mut state.random).clone();
        let query = Arc::clone(self.source.queries.choose(&mut state.random));
        let team_name = team.as_ref().map_or("none", Team::as_str).into();
        let request = InFlightRequest { team: team_name, kind: Arc::clone(&query.name), due, start };
        (team, query, request)
    }

    fn record_unissued(&self, state: &mut GeneratorState, request: &InFlightRequest, cause: &str) {
        let record = self.record(request, request.start, Status::Unissued);
        self.stats.add(&record, Some(cause));
        state.records.push(record);
    }

    fn issue(self: &Arc<Self>, state: &mut GeneratorState, due: Duration) {
        let start = Instant::now();
        let (team, query, in_flight) = self.choose(state, due, start);
        let free_connection =
            state.requests_per_connection.iter().position(|requests| *requests < REQUESTS_PER_CONNECTION_MAX);
        let free_connection = free_connection.filter(|_| state.in_flight.len() < self.source.outstanding_max);
        let Some(connection) = free_connection else {
            self.record_unissued(state, &in_flight, "the generator reached its limit on requests in flight");
            return;
        };
        let id = state.issued;
        state.issued += 1;
        state.requests_per_connection[connection] += 1;
        state.in_flight.insert(id, in_flight);
        while state.tasks.try_join_next().is_some() {}
        let request = RequestGuard { sender: Arc::clone(self), id, connection, outcome: None };
        let client = self.clients[connection].clone();
        let options = self.source.options;
        let sending = async move { request.complete(send(&client, &query, team, options).await) };
        state.tasks.spawn_on(sending, &self.handle);
    }

    fn request_ended(self: &Arc<Self>, id: u64, connection: usize, outcome: Option<RequestOutcome>) {
        let mut state = self.state.lock();
        state.requests_per_connection[connection] -= 1;
        // A request whose task panicked or was cancelled has no outcome, and is recorded as unfinished.
        if let Some(outcome) = outcome
            && let Some(request) = state.in_flight.remove(&id)
        {
            let mut record = self.record(&request, outcome.end, outcome.status);
            record.first_chunk_us = self.clock.micros(outcome.first_chunk.unwrap_or(outcome.end));
            record.run_us = outcome.execution_time.as_micros() as u64;
            (record.rows, record.bytes, record.attempts) = (outcome.rows, outcome.bytes, outcome.attempts);
            self.stats.add(&record, outcome.error.as_deref());
            state.records.push(record);
        }
        // Issue the next request under the same lock; otherwise the source would briefly appear finished.
        self.continue_closed_loop(&mut state);
        self.notify_if_done(&state);
    }

    fn notify_if_done(&self, state: &GeneratorState) {
        if !state.is_pacing
            && state.pending.is_empty()
            && state.requests_per_connection.iter().all(|requests| *requests == 0)
        {
            self.done.notify_one();
        }
    }

    /// Waits until all of the source's requests have been issued and have finished.
    async fn wait_until_done(&self) {
        self.done.notified().await;
    }

    /// Takes the records, including those of requests that are still in flight or were never issued.
    fn take_records(&self) -> Vec<Record> {
        let mut state = self.state.lock();
        let now = Instant::now();
        while let Some(due) = state.pending.pop_front() {
            let (_, _, request) = self.choose(&mut state, due, now);
            self.record_unissued(&mut state, &request, "the generator fell behind its schedule");
        }
        let unfinished: Vec<InFlightRequest> = state.in_flight.drain().map(|(_, request)| request).collect();
        for request in unfinished {
            let record = self.record(&request, now, Status::Unfinished);
            self.stats.add(&record, None);
            state.records.push(record);
        }
        std::mem::take(&mut state.records)
    }

    /// Cancels the requests in flight and stops issuing new ones.
    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        // Drop the tasks outside the lock, because a task locks the state when it ends.
        let tasks = std::mem::take(&mut self.state.lock().tasks);
        drop(tasks);
    }

    fn record(&self, request: &InFlightRequest, end: Instant, status: Status) -> Record {
        let clock = &self.clock;
        Record {
            run: Arc::clone(&clock.name),
            team: Arc::clone(&request.team),
            kind: Arc::clone(&request.kind),
            due_us: clock.micros(clock.origin + request.due),
            start_us: clock.micros(request.start),
            first_chunk_us: clock.micros(end),
            end_us: clock.micros(end),
            run_us: 0,
            rows: 0,
            bytes: 0,
            attempts: 1,
            status,
        }
    }
}

/// An in-flight request, which notifies its sender however its task ends.
struct RequestGuard {
    sender: Arc<Sender>,
    id: u64,
    connection: usize,
    outcome: Option<RequestOutcome>,
}

impl RequestGuard {
    fn complete(mut self, outcome: RequestOutcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.sender.request_ended(self.id, self.connection, self.outcome.take());
    }
}

/// Starts a runtime on a new thread. Returns `None` if that fails, in which case the sources share the current runtime.
fn spawn_sending_thread(shutdown: oneshot::Receiver<()>) -> Option<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let handle = runtime.handle().clone();
    let run = move || {
        init_io_thread();
        // Stop on either a message or the drop of the sender.
        let _ = runtime.block_on(shutdown);
    };
    std::thread::Builder::new().name("load".to_owned()).spawn(run).ok()?;
    Some(handle)
}
