use std::collections::BTreeMap;

use overlay_core::moment::Moment;

use super::*;

const JOB_MICROS_MAX: u64 = 1000;

fn us(micros: u64) -> Duration {
    Duration::from_micros(micros)
}

fn share(flow: &str, weight: u32, client: u64, query: u128) -> Share {
    Share { flow: Flow(Some(flow.into())), client, query: QueryId(query), weight }
}

/// Runs a script on one thread and checks the order of the jobs. A step that starts with `+` pushes a job, and a number
/// dispatches up to that many jobs of 100 µs each.
///
/// A job's name consists of its flow, client and query. Lower-case flows have weight 1, upper-case flows have weight 2,
/// and the flow `-` has weight 0.
fn run_script(script: &str, expected: &str) {
    let mut scheduler = CpuScheduler::default();
    let mut served = String::new();
    for step in script.split(' ') {
        match step.strip_prefix('+') {
            // `+a17`: flow a, client 1, query 7.
            Some(name) => {
                let mut letters = name.chars();
                let mut next = || letters.next().expect("a job name consists of a flow, a client and a query");
                let flow = next();
                let digit = |c: char| u64::from(c.to_digit(10).expect("the client and the query are digits"));
                let client = digit(next());
                let query = u128::from(digit(next()));
                let weight = if flow == '-' { 0 } else { 1 + u32::from(flow.is_uppercase()) };
                scheduler.push(&share(&flow.to_string(), weight, client, query), name.to_owned());
            }
            None => {
                for _ in 0..step.parse().expect("a step without `+` is a job count") {
                    let Some((ticket, name)) = scheduler.dispatch() else { break };
                    scheduler.complete(ticket, us(100));
                    served += &format!("{name} ");
                }
            }
        }
    }
    assert_eq!(served.trim_end(), expected, "{script}");
}

#[test]
fn alternates_between_flows_then_clients_then_queries() {
    run_script("+a11 +a11 +b11 +b11 9", "a11 b11 a11 b11");
    // One client of `a` has three queries, and the other has one.
    run_script("+a11 +a12 +a13 +a21 +a21 +a21 9", "a11 a21 a12 a21 a13 a21");
    // A flow of weight 2 runs two jobs for each job of a flow of weight 1.
    run_script("+B11 +B11 +B11 +B11 +a11 +a11 6", "B11 a11 B11 B11 a11 B11");
    // A client or query that arrives later gets no credit for the time before its arrival.
    run_script("+a11 +a11 +a11 +a11 +a11 2 +a21 +a21 +a21 9", "a11 a11 a21 a11 a21 a11 a21 a11");
    run_script("+a11 +a11 +a11 +a11 +a11 2 +a12 +a12 +a12 9", "a11 a11 a12 a11 a12 a11 a12 a11");
    // A flow may reclaim a small amount of unused service.
    run_script("+a11 +a11 +a11 +a11 +a11 2 +b11 +b11 +b11 9", "a11 a11 b11 b11 a11 b11 a11 a11");
    run_script("+a11 9 +b11 +b11 9 +a11 +b11 9", "a11 b11 b11 a11 b11");
    // Work with weight 0 runs in arrival order and competes as a single flow.
    run_script("+-17 +-28 +-19 9", "-17 -28 -19");
    run_script("+-17 +-28 +-19 +a11 +a11 9", "-17 a11 -28 a11 -19");
}

/// A multithreaded server in simulated time.
struct Server {
    scheduler: CpuScheduler<(usize, Duration)>,
    running_jobs: Vec<(Moment, Ticket, usize, Duration)>,
    threads: usize,
    now: Moment,
    service_by_owner: BTreeMap<usize, Duration>,
    dispatch_count: u64,
}

impl Server {
    fn new(threads: usize) -> Server {
        let scheduler = CpuScheduler::default();
        let running_jobs = Vec::new();
        let service_by_owner = BTreeMap::new();
        Server { scheduler, running_jobs, threads, now: Moment::START, service_by_owner, dispatch_count: 0 }
    }

    /// Dispatches jobs to the free threads and returns their owners.
    fn start_jobs(&mut self) -> Vec<usize> {
        let mut started = Vec::new();
        while self.running_jobs.len() < self.threads
            && let Some((ticket, (owner, cost))) = self.scheduler.dispatch()
        {
            self.running_jobs.push((self.now + cost, ticket, owner, cost));
            self.dispatch_count += 1;
            started.push(owner);
        }
        started
    }

    /// Advances time to the next job completion and returns the job's owner.
    fn finish_next_job(&mut self) -> Option<usize> {
        let (index, _) = self.running_jobs.iter().enumerate().min_by_key(|(_, job)| job.0)?;
        let (end, ticket, owner, cost) = self.running_jobs.remove(index);
        self.now = end;
        self.scheduler.complete(ticket, cost);
        *self.service_by_owner.entry(owner).or_default() += cost;
        Some(owner)
    }
}

/// Backlogged flows receive service in proportion to their weights at all times, regardless of job costs. The
/// difference between two flows is at most one job of each per thread.
#[test]
fn backlogged_flows_differ_by_at_most_one_job_each() {
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let flows = random.usize(2..=5);
        let threads = random.usize(1..=4);
        let weights: Vec<u32> = (0..flows).map(|_| random.u32(1..=8)).collect();
        let job_micros_max: Vec<u64> = (0..flows).map(|_| random.u64(1..=JOB_MICROS_MAX)).collect();
        let mut server = Server::new(threads);
        let push = |server: &mut Server, random: &mut fastrand::Rng, flow: usize| {
            let client = random.u64(0..3);
            let query = random.u128(0..6);
            let share = share(&flow.to_string(), weights[flow], client, query);
            server.scheduler.push(&share, (flow, us(random.u64(1..=job_micros_max[flow]))));
        };
        for flow in 0..flows {
            (0..=threads).for_each(|_| push(&mut server, &mut random, flow));
        }
        for _ in 0..150 {
            for flow in server.start_jobs() {
                push(&mut server, &mut random, flow);
            }
            server.finish_next_job();
            for (a, b) in (0..flows).flat_map(|a| (0..a).map(move |b| (a, b))) {
                let per_weight = |flow: usize| {
                    server.service_by_owner.get(&flow).copied().unwrap_or_default().as_secs_f64()
                        / f64::from(weights[flow])
                };
                let job_max = |flow: usize| us(job_micros_max[flow].max(500)).as_secs_f64() / f64::from(weights[flow]);
                let lag = (per_weight(a) - per_weight(b)).abs();
                let bound = threads as f64 * (job_max(a) + job_max(b));
                assert!(lag <= bound + 1e-9, "{lag} s > {bound} s: {a} and {b} of weights {weights:?}, seed {seed}");
            }
        }
    }
}

/// A new flow is served after at most one job of every other flow, regardless of their load.
#[test]
fn new_flow_waits_for_at_most_one_job_of_each_other_flow() {
    for seed in 0..3_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let other_flow_count = random.usize(1..=5);
        let mut server = Server::new(1);
        for round in 0..20 {
            for _ in 0..random.usize(0..30) {
                let flow = random.usize(0..other_flow_count);
                let share = share(&flow.to_string(), 1 + flow as u32, random.u64(0..3), random.u128(0..5));
                server.scheduler.push(&share, (flow, us(random.u64(1..=JOB_MICROS_MAX))));
            }
            let newcomer = 100 + round;
            server
                .scheduler
                .push(&share(&newcomer.to_string(), 1, 0, 0), (newcomer, us(random.u64(1..=JOB_MICROS_MAX))));
            let mut served = BTreeMap::<usize, usize>::new();
            loop {
                let started = server.start_jobs();
                server.finish_next_job();
                if started.contains(&newcomer) {
                    break;
                }
                started.iter().for_each(|flow| *served.entry(*flow).or_default() += 1);
            }
            assert!(served.values().all(|jobs| *jobs == 1), "{served:?} before {newcomer}, seed {seed}");
        }
    }
}

#[test]
fn zero_cost_jobs_are_scheduled_fairly() {
    let mut scheduler = CpuScheduler::default();
    for name in ["a", "b"] {
        (0..3).for_each(|_| scheduler.push(&share(name, 1, 1, 1), name));
    }
    let mut order = Vec::new();
    while let Some((ticket, name)) = scheduler.dispatch() {
        scheduler.complete(ticket, Duration::ZERO);
        order.push(name);
    }
    assert_eq!(order, ["a", "b", "a", "b", "a", "b"]);
}

#[test]
fn reports_whether_another_query_is_next() {
    let own_query = share("a", 1, 1, 1);
    let same_team = share("a", 1, 2, 2);
    let other_team = share("b", 1, 3, 3);
    let mut scheduler = CpuScheduler::default();
    assert!(!scheduler.is_other_query_next(&own_query), "the queue is empty");
    scheduler.push(&own_query, 1);
    assert!(!scheduler.is_other_query_next(&own_query));
    assert!(scheduler.is_other_query_next(&same_team) && scheduler.is_other_query_next(&other_team));
    let (ticket, _) = scheduler.dispatch().unwrap();
    scheduler.push(&own_query, 2);
    scheduler.push(&same_team, 3);
    assert!(scheduler.is_other_query_next(&own_query), "another client of the team has received less service");
    scheduler.complete(ticket, Duration::from_millis(100));
    scheduler.push(&other_team, 4);
    assert!(
        scheduler.is_other_query_next(&own_query) && scheduler.is_other_query_next(&same_team),
        "the other team has received less service"
    );
}

#[test]
fn continuation_overtakes_only_jobs_of_its_own_query() {
    let mut scheduler = CpuScheduler::default();
    for name in ["a", "b"] {
        (1..=2).for_each(|number| scheduler.push(&share(name, 1, 1, 1), format!("{name}{number}")));
    }
    scheduler.push_at(QueueEnd::Front, &share("a", 1, 1, 1), "the rest of a0".to_owned());
    let order = std::iter::from_fn(|| scheduler.dispatch().map(|(_, name)| name)).collect::<Vec<_>>();
    assert_eq!(order, ["the rest of a0", "b1", "a1", "b2", "a2"]);
}

/// After any idle period, a flow gets ahead by the credit and no more.
#[test]
fn idle_flow_earns_bounded_credit() {
    let mut server = Server::new(1);
    let push = |server: &mut Server, flow: usize| {
        server.scheduler.push(&share(&flow.to_string(), 1, 1, 1), (flow, us(1000)));
    };
    (0..2_000).for_each(|_| push(&mut server, 0));
    for _ in 0..1_000 {
        server.start_jobs();
        server.finish_next_job();
    }
    (0..500).for_each(|_| push(&mut server, 1));
    for _ in 0..400 {
        server.start_jobs();
        server.finish_next_job();
    }
    let first = server.service_by_owner[&0] - us(1_000_000);
    let second = server.service_by_owner[&1];
    let ahead = second - first;
    assert!(ahead <= BURST_CREDIT + us(1000) && ahead + us(1000) >= BURST_CREDIT, "{ahead:?} ahead");
}

/// Runs a query of 10 zones against one of 10,000 zones from the same client, another client or another flow.
#[test]
fn long_query_at_most_doubles_latency_of_short_query() {
    for (short_query, threads) in [("a12", 1), ("a22", 1), ("b12", 1), ("a12", 4), ("b12", 4)] {
        let name: Vec<char> = short_query.chars().collect();
        let digit = |index: usize| name[index].to_digit(10).expect("the client and the query are digits");
        let mut server = Server::new(threads);
        let long_share = share("a", 1, 1, 1);
        let short_share = share(&name[0].to_string(), 1, u64::from(digit(1)), u128::from(digit(2)));
        (0..10_000).for_each(|_| server.scheduler.push(&long_share, (0, us(700))));
        for _ in 0..500 {
            server.start_jobs();
            server.finish_next_job();
        }
        (0..10).for_each(|_| server.scheduler.push(&short_share, (1, us(700))));
        let dispatched_before = server.dispatch_count;
        while server.service_by_owner.get(&1) != Some(&us(7_000)) {
            server.start_jobs();
            server.finish_next_job();
        }
        let dispatched = server.dispatch_count - dispatched_before;
        assert!(
            dispatched <= 20 + 2 * threads as u64,
            "{dispatched} jobs were dispatched for the 10 jobs of {short_query} on {threads} threads"
        );
    }
}

/// In arrival order, a short query waits for all earlier jobs.
#[test]
fn short_query_waits_for_long_query_in_arrival_order() {
    let mut scheduler = CpuScheduler::default();
    (0..1_000).for_each(|_| scheduler.push(&share("a", 0, 1, 1), "long"));
    scheduler.push(&share("b", 0, 2, 2), "small");
    let mut earlier_jobs = 0;
    while let Some((ticket, "long")) = scheduler.dispatch() {
        scheduler.complete(ticket, us(100));
        earlier_jobs += 1;
    }
    assert_eq!(earlier_jobs, 1_000);
}

#[test]
fn dispatches_every_job_once_and_retains_no_state() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut scheduler = CpuScheduler::default();
        let mut dispatched = Vec::new();
        let mut tickets = Vec::new();
        let job_count = random.usize(1..400);
        for job in 0..job_count {
            let flow = random.u8(0..4).to_string();
            scheduler.push(&share(&flow, random.u32(0..4), random.u64(..), random.u128(0..9)), job);
            while random.bool()
                && let Some((ticket, job)) = scheduler.dispatch()
            {
                dispatched.push(job);
                tickets.push(ticket);
            }
            if random.bool() && !tickets.is_empty() {
                let ticket = tickets.swap_remove(random.usize(..tickets.len()));
                scheduler.complete(ticket, us(random.u64(0..JOB_MICROS_MAX)));
            }
        }
        while let Some((ticket, job)) = scheduler.dispatch() {
            dispatched.push(job);
            tickets.push(ticket);
        }
        tickets.into_iter().for_each(|ticket| scheduler.complete(ticket, us(1)));
        dispatched.sort_unstable();
        assert_eq!(dispatched, (0..job_count).collect::<Vec<_>>(), "seed {seed}");
        assert_eq!((scheduler.queued_jobs(), scheduler.lane_count()), (0, 0), "seed {seed}");
    }
}

#[test]
fn number_of_idle_members_is_bounded() {
    let mut level: Level<u64> = Level::default();
    level.join(&0, 1);
    for client in 1..100_000 {
        level.join(&client, 1);
        level.begin_service(&client);
        // Each client leaves with a debt, but only a bounded number of debts is retained.
        level.charge(&client, Duration::from_secs(client), 1);
        level.leave(&client);
        assert!(level.member_count() <= level::DEBTORS_MAX + 1, "{} members", level.member_count());
    }
    level.leave(&0);
    assert_eq!(level.member_count(), 0);
}
