//! The `protocols` scenario: checks that a team's share does not depend on its protocol.
//!
//! Two teams saturate the node. One uses the native protocol; the other uses the native protocol, HTTP or Flight SQL.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use overlay_bench::record::{Record, Status};
use overlay_client::Client;
use overlay_core::api::query_id::QueryId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::foreign_calls::ForeignCalls;
use super::measures::{GREEDY, MODEST, PROTOCOL_ROUNDS, Protocol};
use super::scenarios::Scenarios;
use super::{run_load, settle};
use crate::nodes::Nodes;

/// The terminator of a complete chunked HTTP body.
const BODY_END: &[u8] = b"\r\n0\r\n\r\n";
/// The date range for HTTP and Flight SQL scans. With plain strings, these days have as many bytes as the full range
/// has in the native encoding. Full-range results would take a second each and finish together, which is too coarse for
/// one-second windows.
const DAYS: &str = "from=20200810&to=20200813";
const DAYS_IN_SQL: &str = "utc >= '2020-08-10' AND utc < '2020-08-14'";
const READ_BYTES: usize = 256 << 10;

/// Runs both teams together for several rounds. Before and after each round, runs each protocol alone to measure the
/// cost of its scans.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, parameter: &str) -> Vec<Record> {
    let lengths = scenarios.lengths;
    let run_name = |name: &str| -> Arc<str> { format!("{}/{name}", scenarios.label).into() };
    let team =
        |protocol| ForeignTeam { protocol, leader: &nodes.leader, parameter, concurrency: scenarios.concurrency() };
    let mut records = Vec::new();
    for round in 0..=PROTOCOL_ROUNDS {
        for protocol in Protocol::ALL.into_iter().filter(|_| round > 0) {
            let name = protocol.shared(round);
            if protocol == Protocol::Own {
                records.extend(run_load(nodes, scenarios.backlogged(&name, &[MODEST, GREEDY])).await);
                continue;
            }
            let (team, run) = (team(protocol), run_name(&name));
            let own = run_load(nodes, scenarios.backlogged(&name, &[MODEST]));
            let (foreign, own) = tokio::join!(team.scans(&run, lengths.warm_up, lengths.run), own);
            records.extend(foreign.into_iter().chain(own));
        }
        for protocol in Protocol::ALL.into_iter() {
            let name = protocol.alone(round);
            if protocol == Protocol::Own {
                records.extend(run_load(nodes, scenarios.peak_scan(&name)).await);
                continue;
            }
            eprintln!("{} …", run_name(&name));
            records.extend(team(protocol).scans(&run_name(&name), lengths.warm_up / 2, lengths.peak).await);
            settle(nodes).await;
        }
    }
    records
}

/// The greedy team, using a protocol that the load generator does not support.
struct ForeignTeam<'a> {
    protocol: Protocol,
    leader: &'a str,
    parameter: &'a str,
    /// Number of concurrent scans.
    concurrency: usize,
}

impl ForeignTeam<'_> {
    /// Runs scans in a closed loop. Scans still in flight at the end are aborted and not recorded.
    async fn scans(&self, run: &Arc<str>, warm_up: Duration, length: Duration) -> Vec<Record> {
        let measure_from = Instant::now() + warm_up;
        let client = Client::new(self.leader);
        let flight = ForeignCalls::new(self.leader);
        let Ok(flight) = flight.inspect_err(|error| eprintln!("  {error}")) else { return Vec::new() };
        let closed_loop = async || {
            let mut records = Vec::new();
            let sending = async {
                loop {
                    records.push(self.scan(run, measure_from, &client, &flight).await);
                }
            };
            let _timed_out = tokio::time::timeout_at((measure_from + length).into(), sending).await;
            records
        };
        join_all((0..self.concurrency).map(|_| closed_loop())).await.concat()
    }

    async fn scan(&self, run: &Arc<str>, measure_from: Instant, client: &Client, flight: &ForeignCalls) -> Record {
        let micros = |time: Instant| match time.checked_duration_since(measure_from) {
            Some(after) => after.as_micros() as i64,
            None => -(measure_from.duration_since(time).as_micros() as i64),
        };
        let start = micros(Instant::now());
        let response = match self.protocol {
            Protocol::FlightSql => self.by_flight_sql(flight).await,
            _ => self.by_http().await,
        };
        let mut record = Record {
            run: Arc::clone(run),
            team: GREEDY.into(),
            kind: self.protocol.scan().into(),
            due_us: start,
            start_us: start,
            end_us: micros(Instant::now()),
            run_us: 0,
            rows: 0,
            bytes: 0,
            tries: 1,
            status: Status::Failed,
        };
        match response {
            Ok((id, bytes)) => {
                let footer = client.node().query_status(id).await.ok().and_then(|status| status.footer);
                if let Some(footer) = footer {
                    // The footer's time excludes formatting the rows, which is most of the work.
                    record.run_us = record.end_us.abs_diff(start).saturating_sub(footer.queued.as_micros() as u64);
                    (record.rows, record.bytes, record.status) = (footer.rows, bytes, Status::Ok);
                }
            }
            Err(error) => eprintln!("  {}: {error}", self.protocol.scan()),
        }
        record
    }

    async fn by_flight_sql(&self, flight: &ForeignCalls) -> io::Result<(QueryId, u64)> {
        let parameter = self.parameter.replace('\'', "''");
        let statement = format!("SELECT * FROM observations WHERE parameter = '{parameter}' AND {DAYS_IN_SQL}");
        flight.read_statement(statement, GREEDY).await
    }

    /// Reads an HTTP result and counts its bytes. As with the native protocol, nothing is decoded.
    async fn by_http(&self) -> io::Result<(QueryId, u64)> {
        let ForeignTeam { leader, parameter, .. } = self;
        let mut stream = TcpStream::connect(leader).await?;
        let path = format!("/api/v1/query?parameter={parameter}&{DAYS}&as={GREEDY}&format=arrow");
        let request = format!("GET {path} HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut buffer = vec![0; READ_BYTES];
        let (mut bytes, mut head, mut tail) = (0, Vec::new(), Vec::new());
        loop {
            let read = stream.read(&mut buffer).await?;
            if read == 0 {
                break;
            }
            bytes += read as u64;
            if !head.windows(4).any(|four| four == b"\r\n\r\n") {
                head.extend_from_slice(&buffer[..read]);
            }
            tail.extend_from_slice(&buffer[read.saturating_sub(BODY_END.len())..read]);
            tail.drain(..tail.len().saturating_sub(BODY_END.len()));
        }
        let head = String::from_utf8_lossy(&head).to_lowercase();
        let id = head.lines().find_map(|line| line.strip_prefix("overlay-query-id: ")?.trim().parse().ok());
        match id {
            Some(id) if tail == BODY_END => Ok((id, bytes)),
            Some(_) => Err(io::Error::other("the response was truncated")),
            None => Err(io::Error::other(head.lines().next().unwrap_or("no response").to_owned())),
        }
    }
}
