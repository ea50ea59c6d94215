//! Two teams that both want more than there is: one asks as `overlay` does, the other so too, or over HTTP as curl does, or
//! by Flight SQL. What a team gets must not depend on that.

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
use super::{play, settle};
use crate::nodes::Nodes;

/// What the last piece of a body ends with, unless it was broken off.
const BODY_END: &[u8] = b"\r\n0\r\n\r\n";
/// What is asked for by other protocols: with plain texts these days have as many bytes as all have for the other team. Answers of all
/// days take a second each and end together, so that no second could be told what it received.
const DAYS: &str = "from=20200810&to=20200813";
const DAYS_IN_SQL: &str = "utc >= '2020-08-10' AND utc < '2020-08-14'";
const READ_BYTES: usize = 256 << 10;

/// Both teams beside each other, several times; before and after each time closed loops of each protocol alone, to know what
/// its scans cost.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, parameter: &str) -> Vec<Record> {
    let lengths = scenarios.lengths;
    let named = |name: &str| -> Arc<str> { format!("{}/{name}", scenarios.label).into() };
    let team = |protocol| ForeignTeam { protocol, leader: &nodes.leader, parameter, at_once: scenarios.at_once() };
    let mut records = Vec::new();
    for round in 0..=PROTOCOL_ROUNDS {
        for protocol in Protocol::ALL.into_iter().filter(|_| round > 0) {
            let name = protocol.shared(round);
            if protocol == Protocol::Own {
                records.extend(play(nodes, scenarios.wanting_more(&name, &[MODEST, GREEDY])).await);
                continue;
            }
            let (team, run) = (team(protocol), named(&name));
            let own = play(nodes, scenarios.wanting_more(&name, &[MODEST]));
            let (foreign, own) = tokio::join!(team.scans(&run, lengths.warm_up, lengths.run), own);
            records.extend(foreign.into_iter().chain(own));
        }
        for protocol in Protocol::ALL.into_iter() {
            let name = protocol.alone(round);
            if protocol == Protocol::Own {
                records.extend(play(nodes, scenarios.peak_scan(&name)).await);
                continue;
            }
            eprintln!("{} …", named(&name));
            records.extend(team(protocol).scans(&named(&name), lengths.warm_up / 2, lengths.peak).await);
            settle(nodes).await;
        }
    }
    records
}

/// The greedy team, with a protocol that the generator does not speak.
struct ForeignTeam<'a> {
    protocol: Protocol,
    leader: &'a str,
    parameter: &'a str,
    /// Scans under way at any time.
    at_once: usize,
}

impl ForeignTeam<'_> {
    /// Asks again whenever an answer has ended. What is under way at the end is broken off, and in no record.
    async fn scans(&self, run: &Arc<str>, warm_up: Duration, length: Duration) -> Vec<Record> {
        let measured = Instant::now() + warm_up;
        let client = Client::new(self.leader);
        let flight = ForeignCalls::new(self.leader);
        let Ok(flight) = flight.inspect_err(|error| eprintln!("  {error}")) else { return Vec::new() };
        let one_after_another = async || {
            let mut records = Vec::new();
            let asking = async {
                loop {
                    records.push(self.scan(run, measured, &client, &flight).await);
                }
            };
            let _is_over = tokio::time::timeout_at((measured + length).into(), asking).await;
            records
        };
        join_all((0..self.at_once).map(|_| one_after_another())).await.concat()
    }

    async fn scan(&self, run: &Arc<str>, measured: Instant, client: &Client, flight: &ForeignCalls) -> Record {
        let micros = |time: Instant| match time.checked_duration_since(measured) {
            Some(after) => after.as_micros() as i64,
            None => -(measured.duration_since(time).as_micros() as i64),
        };
        let start = micros(Instant::now());
        let answered = match self.protocol {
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
        match answered {
            Ok((id, bytes)) => {
                let footer = client.node().query_status(id).await.ok().and_then(|status| status.footer);
                if let Some(footer) = footer {
                    // Most of the work comes after the footer's time, when rows are put into their format.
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

    /// Reads an answer to its end, and counts its bytes. Nothing is decoded, as with our own protocol.
    async fn by_http(&self) -> io::Result<(QueryId, u64)> {
        let ForeignTeam { leader, parameter, .. } = self;
        let mut stream = TcpStream::connect(leader).await?;
        let path = format!("/api/v1/query?parameter={parameter}&{DAYS}&as={GREEDY}&format=arrow");
        let request = format!("GET {path} HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut piece = vec![0; READ_BYTES];
        let (mut bytes, mut head, mut end) = (0, Vec::new(), Vec::new());
        loop {
            let read = stream.read(&mut piece).await?;
            if read == 0 {
                break;
            }
            bytes += read as u64;
            if !head.windows(4).any(|four| four == b"\r\n\r\n") {
                head.extend_from_slice(&piece[..read]);
            }
            end.extend_from_slice(&piece[read.saturating_sub(BODY_END.len())..read]);
            end.drain(..end.len().saturating_sub(BODY_END.len()));
        }
        let head = String::from_utf8_lossy(&head).to_lowercase();
        let id = head.lines().find_map(|line| line.strip_prefix("overlay-query-id: ")?.trim().parse().ok());
        match id {
            Some(id) if end == BODY_END => Ok((id, bytes)),
            Some(_) => Err(io::Error::other("the answer broke off")),
            None => Err(io::Error::other(head.lines().next().unwrap_or("no answer").to_owned())),
        }
    }
}
