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

use super::measures::{GREEDY_TEAM, MODEST_TEAM, PROTOCOL_ROUNDS, Protocol};
use super::raw_calls::RawGrpcClient;
use super::scenarios::Scenarios;
use super::{run_load, wait_until_idle};
use crate::nodes::Nodes;

/// The terminator of a complete chunked HTTP body.
const BODY_END: &[u8] = b"\r\n0\r\n\r\n";
/// The date range for HTTP and Flight SQL scans. These protocols send strings without dictionary encoding, so four days
/// take as many bytes as the whole dataset does in the native protocol. Scans of the whole dataset would take a second
/// each and finish together, which is too coarse for one-second windows.
const HTTP_DATE_FILTER: &str = "from=20200810&to=20200813";
const SQL_DATE_FILTER: &str = "utc >= '2020-08-10' AND utc < '2020-08-14'";
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Runs both teams together for several rounds. Before and after each round, runs each protocol alone to measure the
/// cost of its scans.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, parameter: &str) -> Vec<Record> {
    let durations = scenarios.durations;
    let run_name = |name: &str| -> Arc<str> { format!("{}/{name}", scenarios.label).into() };
    let team = |protocol| ExternalClientTeam {
        protocol,
        leader: &nodes.leader,
        parameter,
        concurrency: scenarios.concurrency(),
    };
    let mut records = Vec::new();
    for round in 0..=PROTOCOL_ROUNDS {
        for protocol in Protocol::ALL.into_iter().filter(|_| round > 0) {
            let name = protocol.shared_run_name(round);
            if protocol == Protocol::Own {
                records.extend(run_load(nodes, scenarios.backlogged(&name, &[MODEST_TEAM, GREEDY_TEAM])).await);
                continue;
            }
            let team = team(protocol);
            let run = run_name(&name);
            let native_load = run_load(nodes, scenarios.backlogged(&name, &[MODEST_TEAM]));
            let (external_records, native_records) =
                tokio::join!(team.run_scans(&run, durations.warm_up, durations.run), native_load);
            records.extend(external_records.into_iter().chain(native_records));
        }
        for protocol in Protocol::ALL.into_iter() {
            let name = protocol.solo_run_name(round);
            if protocol == Protocol::Own {
                records.extend(run_load(nodes, scenarios.peak_scan(&name)).await);
                continue;
            }
            eprintln!("{} …", run_name(&name));
            records.extend(team(protocol).run_scans(&run_name(&name), durations.warm_up / 2, durations.peak).await);
            wait_until_idle(nodes).await;
        }
    }
    records
}

/// The greedy team, using a protocol that the load generator does not support.
struct ExternalClientTeam<'a> {
    protocol: Protocol,
    leader: &'a str,
    parameter: &'a str,
    /// Number of concurrent scans.
    concurrency: usize,
}

impl ExternalClientTeam<'_> {
    /// Runs scans in a closed loop. Scans still in flight at the end are aborted and not recorded.
    async fn run_scans(&self, run: &Arc<str>, warm_up: Duration, duration: Duration) -> Vec<Record> {
        let measure_from = Instant::now() + warm_up;
        let client = Client::new(self.leader);
        let flight = RawGrpcClient::new(self.leader);
        let Ok(flight) = flight.inspect_err(|error| eprintln!("  {error}")) else { return Vec::new() };
        let closed_loop = async || {
            let mut records = Vec::new();
            let sending = async {
                loop {
                    records.push(self.scan(run, measure_from, &client, &flight).await);
                }
            };
            let _timed_out = tokio::time::timeout_at((measure_from + duration).into(), sending).await;
            records
        };
        join_all((0..self.concurrency).map(|_| closed_loop())).await.concat()
    }

    async fn scan(&self, run: &Arc<str>, measure_from: Instant, client: &Client, flight: &RawGrpcClient) -> Record {
        let micros = |time: Instant| match time.checked_duration_since(measure_from) {
            Some(after) => after.as_micros() as i64,
            None => -(measure_from.duration_since(time).as_micros() as i64),
        };
        let start = micros(Instant::now());
        let response = match self.protocol {
            Protocol::FlightSql => self.scan_over_flight_sql(flight).await,
            _ => self.scan_over_http().await,
        };
        let mut record = Record {
            run: Arc::clone(run),
            team: GREEDY_TEAM.into(),
            kind: self.protocol.scan_kind().into(),
            due_us: start,
            start_us: start,
            end_us: micros(Instant::now()),
            run_us: 0,
            rows: 0,
            bytes: 0,
            attempts: 1,
            status: Status::Failed,
        };
        match response {
            Ok((id, bytes)) => {
                let footer = client.node().query_status(id).await.ok().and_then(|status| status.footer);
                if let Some(footer) = footer {
                    // The footer's time excludes formatting the rows, which is most of the work.
                    record.run_us = record.end_us.abs_diff(start).saturating_sub(footer.queue_time.as_micros() as u64);
                    (record.rows, record.bytes, record.status) = (footer.rows, bytes, Status::Ok);
                }
            }
            Err(error) => eprintln!("  {}: {error}", self.protocol.scan_kind()),
        }
        record
    }

    async fn scan_over_flight_sql(&self, flight: &RawGrpcClient) -> io::Result<(QueryId, u64)> {
        let parameter = self.parameter.replace('\'', "''");
        let statement = format!("SELECT * FROM observations WHERE parameter = '{parameter}' AND {SQL_DATE_FILTER}");
        flight.read_statement(statement, GREEDY_TEAM).await
    }

    /// Reads an HTTP result and counts its bytes. As with the native protocol, nothing is decoded.
    async fn scan_over_http(&self) -> io::Result<(QueryId, u64)> {
        let ExternalClientTeam { leader, parameter, .. } = self;
        let mut stream = TcpStream::connect(leader).await?;
        let path = format!("/api/v1/query?parameter={parameter}&{HTTP_DATE_FILTER}&as={GREEDY_TEAM}&format=arrow");
        let request = format!("GET {path} HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        let mut bytes = 0;
        let mut head = Vec::new();
        let mut tail = Vec::new();
        loop {
            let read = stream.read(&mut buffer).await?;
            if read == 0 {
                break;
            }
            bytes += read as u64;
            if !head.windows(4).any(|window| window == b"\r\n\r\n") {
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
