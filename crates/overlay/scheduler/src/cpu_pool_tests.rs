use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use futures::FutureExt;
use overlay_core::api::query_id::QueryId;

use super::*;
use crate::share::Flow;

fn share(flow: &str, query: u128) -> Share {
    Share { flow: Flow(Some(flow.into())), client: 1, query: QueryId(query), weight: 1 }
}

/// Creates a pool whose clock advances by one millisecond each time it is read.
fn pool(threads: usize) -> CpuPool {
    let ticks = AtomicU64::new(0);
    let clock: Clock = Arc::new(move || Moment::after(Duration::from_millis(ticks.fetch_add(1, Ordering::Relaxed))));
    CpuPool::new(threads, clock).expect("the threads start")
}

/// Creates a single-threaded pool and a function that sets its clock, in milliseconds.
fn pool_with_manual_clock() -> (CpuPool, impl Fn(u64)) {
    let time = Arc::new(AtomicU64::new(0));
    let now = Arc::clone(&time);
    let clock: Clock = Arc::new(move || Moment::after(Duration::from_millis(now.load(Ordering::Relaxed))));
    (CpuPool::new(1, clock).expect("the thread starts"), move |millis| time.store(millis, Ordering::Relaxed))
}

/// Blocks the pool's only thread until the returned sender is dropped.
fn block_thread(pool: &CpuPool) -> mpsc::Sender<()> {
    let (release, release_receiver) = mpsc::channel();
    let (sender, receiver) = mpsc::channel();
    pool.spawn(
        &share("held", 0),
        Box::new(move || {
            sender.send(()).expect("the receiver is alive");
            let _ = release_receiver.recv();
        }),
    );
    receiver.recv().expect("the job starts");
    release
}

#[test]
fn jobs_alternate_between_flows() {
    let pool = pool(1);
    let release = block_thread(&pool);
    let (order_sender, order) = mpsc::channel();
    for (flow, query) in [("a", 1), ("a", 1), ("a", 1), ("a", 1), ("b", 2), ("b", 2)] {
        let order_sender = order_sender.clone();
        pool.spawn(&share(flow, query), Box::new(move || order_sender.send(query).expect("the receiver is alive")));
    }
    // A panicking job does not affect the others.
    pool.spawn(&share("c", 3), Box::new(|| panic!("intentional panic")));
    drop((release, order_sender));
    assert_eq!(order.iter().collect::<Vec<u128>>(), [1, 2, 1, 2, 1, 1]);
}

#[test]
fn dropped_time_slice_passes_to_next_waiter() {
    let pool = pool(1);
    let share = share("a", 1);
    let first = pool.time_slice(&share).now_or_never().expect("the node is idle");
    let mut second = Box::pin(pool.time_slice(&share));
    let mut third = Box::pin(pool.time_slice(&share));
    let mut fourth = Box::pin(pool.time_slice(&share));
    assert!(second.as_mut().now_or_never().is_none() && third.as_mut().now_or_never().is_none());
    assert!(fourth.as_mut().now_or_never().is_none());
    assert_eq!(pool.load(), (1, 3));
    // A cancelled waiter is skipped, and a slice that was granted but never polled is returned.
    drop(second);
    drop(first);
    drop(third);
    let fourth = fourth.now_or_never().expect("the slice was granted");
    let (sender, receiver) = mpsc::channel();
    pool.spawn(&share, Box::new(move || sender.send(()).expect("the receiver is alive")));
    assert!(receiver.try_recv().is_err(), "the only slot is in use");
    drop(fourth);
    receiver.recv().expect("the job ran");
}

#[test]
fn overrunning_slice_does_not_block_other_work() {
    let (pool, set_time) = pool_with_manual_clock();
    let (sender, receiver) = mpsc::channel();
    let spawn = || {
        let sender = sender.clone();
        pool.spawn(&share("b", 2), Box::new(move || sender.send(()).expect("the receiver is alive")));
    };
    let wait_for_load = |load: (usize, usize)| {
        while pool.load() != load {
            std::thread::yield_now();
        }
    };
    let long_slice = pool.long_time_slice(&share("a", 1)).now_or_never().expect("the node is idle");
    spawn();
    set_time(10);
    pool.add_slots_for_long_jobs();
    assert_eq!(pool.load(), (1, 1), "the slice has not overrun yet");
    set_time(11);
    pool.add_slots_for_long_jobs();
    receiver.recv().expect("the job runs in the extra slot");
    wait_for_load((1, 0));
    spawn();
    receiver.recv().expect("later jobs also run in the extra slot");
    wait_for_load((1, 0));
    // When the long slice ends, the extra slot is removed, so queued work keeps waiting for the running job.
    let release = block_thread(&pool);
    spawn();
    assert_eq!(pool.load(), (2, 1));
    drop(long_slice);
    assert_eq!(pool.load(), (1, 1));
    drop(release);
    receiver.recv().expect("the job runs");
    wait_for_load((0, 0));
    // A slice that was not declared long gets no extra slot.
    let slice = pool.time_slice(&share("a", 1)).now_or_never().expect("the node is idle");
    spawn();
    set_time(1_000);
    pool.add_slots_for_long_jobs();
    assert_eq!(pool.load(), (1, 1));
    drop(slice);
    receiver.recv().expect("the job runs");
}

#[test]
fn idle_notification_fires_once_per_request() {
    let pool = pool(1);
    let is_notified = |pool: &CpuPool| pool.wait_idle().now_or_never().is_some();
    let acquire = || pool.time_slice(&share("a", 1)).now_or_never().expect("the node is idle");
    drop(acquire());
    assert!(pool.is_idle() && !is_notified(&pool), "no notification was requested");
    let slice = acquire();
    pool.request_idle_notification(true);
    assert!(!pool.is_idle() && !is_notified(&pool));
    drop(slice);
    assert!(is_notified(&pool) && !is_notified(&pool));
    // A slot that is already free counts only if the argument is true.
    pool.request_idle_notification(false);
    assert!(!is_notified(&pool));
    drop(acquire());
    assert!(is_notified(&pool));
    pool.request_idle_notification(true);
    assert!(is_notified(&pool));
}

#[test]
fn random_traffic_releases_every_slot() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let pool = pool(random.usize(1..4));
        let (sender, receiver) = mpsc::channel();
        let mut waiting = Vec::new();
        let jobs = random.usize(1..200);
        for job in 0..jobs {
            let share = share(&random.u8(0..3).to_string(), random.u128(0..5));
            let sender = sender.clone();
            pool.spawn(&share, Box::new(move || sender.send(job).expect("the receiver is alive")));
            let handle = pool.clone();
            let mut request = Box::pin(async move { handle.time_slice(&share).await });
            if request.as_mut().now_or_never().is_none() {
                waiting.push(request);
            }
            waiting.truncate(random.usize(0..5));
        }
        drop((waiting, sender));
        let mut completed_jobs: Vec<usize> = receiver.iter().collect();
        completed_jobs.sort_unstable();
        assert_eq!(completed_jobs, (0..jobs).collect::<Vec<_>>(), "seed {seed}");
        // The last thread releases its slot shortly after its job has sent its message.
        while pool.load() != (0, 0) {
            std::thread::yield_now();
        }
    }
}

#[test]
fn underserved_flow_gets_express_slice() {
    let (pool, set_time) = pool_with_manual_clock();
    let request = |flow: &str| {
        let pool = pool.clone();
        let share = share(flow, 1);
        Box::pin(async move { pool.time_slice(&share).await })
    };
    let first = request("a").now_or_never().expect("the node is idle");
    let mut second = request("a");
    assert!(second.as_mut().now_or_never().is_none(), "a flow is not underserved relative to itself");
    set_time(20);
    drop(first);
    let second = second.now_or_never().expect("the slice was granted");
    assert_eq!(pool.load(), (1, 0));
    // Another flow arrives, which has received no service for 20 ms.
    let express = request("b").now_or_never().expect("an express slice is granted");
    let mut third = request("a");
    let mut next = request("b");
    assert!(next.as_mut().now_or_never().is_none(), "there is only one express slice");
    assert!(third.as_mut().now_or_never().is_none(), "the running flow gets no express slice");
    assert_eq!(pool.load(), (1, 2));
    set_time(30);
    drop(express);
    let express = next.now_or_never().expect("the flow has received 10 ms, still less than 20 ms");
    set_time(40);
    drop(express);
    assert!(request("b").now_or_never().is_none(), "the flow has now been charged 20 ms");
    // Long work never gets an express slice.
    let newcomer = share("c", 2);
    let mut long_request = Box::pin(pool.long_time_slice(&newcomer));
    assert!(long_request.as_mut().now_or_never().is_none());
    assert_eq!(pool.load(), (1, 3));
    drop((second, third, long_request));
    assert_eq!(pool.load(), (0, 0));
}

#[test]
fn sending_waits_only_for_underserved_flows() {
    let (pool, _set_time) = pool_with_manual_clock();
    let release = block_thread(&pool);
    let sending_share = share("a", 1);
    let other_share = share("b", 2);
    let (order_sender, order) = mpsc::channel();
    let spawn = |share: &Share| {
        let order_sender = order_sender.clone();
        let query = share.query.0;
        pool.spawn(share, Box::new(move || order_sender.send(query).expect("the receiver is alive")));
    };
    spawn(&sending_share);
    pool.wait_to_send(&sending_share, Duration::from_secs(1))
        .now_or_never()
        .expect("only the sender's own work is queued");
    (0..3).for_each(|_| spawn(&other_share));
    let mut second_send = Box::pin(pool.wait_to_send(&sending_share, Duration::ZERO));
    assert!(second_send.as_mut().now_or_never().is_none());
    drop((release, order_sender));
    assert_eq!(order.iter().collect::<Vec<u128>>(), [2, 2, 2, 1]);
    second_send.now_or_never().expect("the sender has been scheduled");
}
