//! The `strangers` scenario: measures how hostile clients affect the others. Hostile clients open idle connections,
//! leave responses unread, or send malformed requests.

use std::io;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use overlay_bench::record::Record;
use overlay_node::runtime::os;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::measures::{Costs, GREEDY_TEAM, HOSTILE_BASELINE, HOSTILE_RUNS};
use super::raw_calls::RawGrpcClient;
use super::scenarios::Scenarios;
use super::{run_load, wait_until_idle};
use crate::nodes::Nodes;

const IDLE_CONNECTIONS: usize = 1_000;
/// Number of unread responses. Each occupies its socket and HTTP buffers.
const UNREAD_RESPONSES: usize = 50;
/// Number of malformed requests per frontend, over all rounds.
const MALFORMED_REQUESTS: u32 = 10_000;
/// Number of interleaved repetitions. One run is too noisy: its p99 is only its fifth slowest query, and varies by 50%
/// between runs even on a quiet machine.
const ROUNDS: u32 = 4;
/// The sender runs at the lowest priority, because real hostile clients use their own machines.
const SENDER_NICENESS: i32 = 19;

/// Measures the other clients alone, and then during each kind of hostile load.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, costs: Costs) -> Vec<Record> {
    let duration = scenarios.durations.warm_up + scenarios.durations.run;
    let run_bystanders = async |name| run_load(nodes, scenarios.bystanders(name, costs)).await;
    // Wait until the hostile clients' responses have stalled; before that, they are ordinary clients.
    let measure_with = async |name, connections: io::Result<Vec<TcpStream>>| {
        let _connections = connections?;
        wait_until_idle(nodes).await;
        io::Result::Ok(run_bystanders(name).await)
    };
    let [idle_run, unread_run, malformed_run] = HOSTILE_RUNS;
    let mut records = Vec::new();
    for _ in 0..ROUNDS {
        let measurements = [
            Ok(run_bystanders(HOSTILE_BASELINE).await),
            measure_with(idle_run, Ok(open_idle(&nodes.leader).await)).await,
            measure_with(unread_run, open_unread(&nodes.leader).await).await,
            match tokio::join!(send_malformed(nodes.leader.clone(), duration), run_bystanders(malformed_run)) {
                (Ok(()), run_records) => Ok(run_records),
                (Err(error), _) => Err(error),
            },
        ];
        for measurement in measurements {
            match measurement {
                Ok(run_records) => records.extend(run_records),
                Err(error) => eprintln!("  skipped a measurement, because the hostile clients failed: {error}"),
            }
        }
    }
    records
}

/// Opens connections that stay idle. Half of them first send the HTTP/2 preface.
async fn open_idle(leader: &str) -> Vec<TcpStream> {
    let connect = async |index: usize| {
        let mut stream = TcpStream::connect(leader).await?;
        if index.is_multiple_of(2) {
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
        }
        io::Result::Ok(stream)
    };
    let connections = join_all((0..IDLE_CONNECTIONS).map(connect)).await;
    let open_count = connections.iter().filter(|stream| stream.is_ok()).count();
    if open_count < IDLE_CONNECTIONS {
        eprintln!(
            "  opened only {open_count} of {IDLE_CONNECTIONS} connections; the file descriptor limit may be too low \
             (ulimit -n)"
        );
    }
    connections.into_iter().flatten().collect()
}

/// Requests all rows on several connections, and reads only the start of each response.
async fn open_unread(leader: &str) -> io::Result<Vec<TcpStream>> {
    let request = async || {
        let mut stream = get(leader, &format!("/api/v1/query?as={GREEDY_TEAM}")).await?;
        stream.read_exact(&mut [0; 64]).await?;
        io::Result::Ok(stream)
    };
    try_join_all((0..UNREAD_RESPONSES).map(|_| request())).await
}

/// Sends one round's share of malformed requests to both frontends, spread over `time`.
async fn send_malformed(leader: String, time: Duration) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    let send = move || {
        os::lower_thread_priority(SENDER_NICENESS);
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let flight = RawGrpcClient::new(&leader)?;
            let mut ticks = tokio::time::interval(time * ROUNDS / MALFORMED_REQUESTS);
            for _ in 0..MALFORMED_REQUESTS / ROUNDS {
                ticks.tick().await;
                let mut response = String::new();
                get(&leader, "/api/v1/query?parametre=%27%20OR%201=1").await?.read_to_string(&mut response).await?;
                if !response.starts_with("HTTP/1.1 400") {
                    return Err(io::Error::other(response.lines().next().unwrap_or("no response").to_owned()));
                }
                flight.expect_rejection("/arrow.flight.protocol.FlightService/GetFlightInfo").await?;
            }
            Ok(())
        })
    };
    std::thread::spawn(move || sender.send(send()));
    receiver.await.map_err(io::Error::other)?
}

async fn get(leader: &str, path: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(leader).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}
