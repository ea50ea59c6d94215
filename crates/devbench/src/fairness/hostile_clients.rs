//! Clients that are of no use to anybody: connections that say nothing, answers that nobody reads, requests that mean
//! nothing. What they cost the others.

use std::io;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use overlay::node::runtime::os;
use overlay_bench::record::Record;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::foreign_calls::ForeignCalls;
use super::measures::{Costs, GREEDY, STRANGERS, STRANGERS_WITHOUT};
use super::scenarios::Scenarios;
use super::{play, settle};
use crate::nodes::Nodes;

const IDLE: usize = 1_000;
/// Each holds what the system and HTTP buffer for it.
const UNREAD: usize = 50;
/// To each front end, in all rounds together.
const RUBBISH: u32 = 10_000;
/// The 99th percentile of one run is its fifth slowest query, which differs by half from one to the next on a quiet machine.
/// So all kinds are measured several times, in turn.
const ROUNDS: u32 = 4;
/// As far as a thread can give way: what strangers compute is done on their own machines.
const STRANGERS_GIVE_WAY: i32 = 19;

/// The others without them, and beside each kind.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, costs: Costs) -> Vec<Record> {
    let time = scenarios.lengths.warm_up + scenarios.lengths.run;
    let others = async |name| play(nodes, scenarios.others(name, costs)).await;
    // Once they are there: until their answers stand still they are clients like any other.
    let beside = async |name, held: io::Result<Vec<TcpStream>>| {
        let _held = held?;
        settle(nodes).await;
        io::Result::Ok(others(name).await)
    };
    let [of_idle, of_unread, of_rubbish] = STRANGERS;
    let mut records = Vec::new();
    for _ in 0..ROUNDS {
        let measured = [
            Ok(others(STRANGERS_WITHOUT).await),
            beside(of_idle, Ok(idle(&nodes.leader).await)).await,
            beside(of_unread, unread(&nodes.leader).await).await,
            match tokio::join!(rubbish(nodes.leader.clone(), time), others(of_rubbish)) {
                (Ok(()), found) => Ok(found),
                (Err(why), _) => Err(why),
            },
        ];
        for found in measured {
            match found {
                Ok(found) => records.extend(found),
                Err(why) => eprintln!("  there were no strangers, so nothing was measured beside them: {why}"),
            }
        }
    }
    records
}

/// Connections that are held and say nothing, half of them after the first words of HTTP/2.
async fn idle(leader: &str) -> Vec<TcpStream> {
    let connect = async |place: usize| {
        let mut stream = TcpStream::connect(leader).await?;
        if place.is_multiple_of(2) {
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
        }
        io::Result::Ok(stream)
    };
    let held = join_all((0..IDLE).map(connect)).await;
    let open = held.iter().filter(|stream| stream.is_ok()).count();
    if open < IDLE {
        eprintln!("  {open} of {IDLE} connections: this process may not have more descriptors (ulimit -n)");
    }
    held.into_iter().flatten().collect()
}

/// Asks for everything and reads the beginning of it.
async fn unread(leader: &str) -> io::Result<Vec<TcpStream>> {
    let ask = async || {
        let mut stream = get(leader, &format!("/api/v1/query?as={GREEDY}")).await?;
        stream.read_exact(&mut [0; 64]).await?;
        io::Result::Ok(stream)
    };
    try_join_all((0..UNREAD).map(|_| ask())).await
}

/// Asks both front ends for what there is not, a round's part spread over the time.
async fn rubbish(leader: String, time: Duration) -> io::Result<()> {
    let (tell, told) = oneshot::channel();
    let send = move || {
        os::give_way(STRANGERS_GIVE_WAY);
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (flight, mut ticks) = (ForeignCalls::new(&leader)?, tokio::time::interval(time * ROUNDS / RUBBISH));
            for _ in 0..RUBBISH / ROUNDS {
                ticks.tick().await;
                let mut answer = String::new();
                get(&leader, "/api/v1/query?parametre=%27%20OR%201=1").await?.read_to_string(&mut answer).await?;
                if !answer.starts_with("HTTP/1.1 400") {
                    return Err(io::Error::other(answer.lines().next().unwrap_or("no answer").to_owned()));
                }
                flight.is_refused("/arrow.flight.protocol.FlightService/GetFlightInfo").await?;
            }
            Ok(())
        })
    };
    std::thread::spawn(move || tell.send(send()));
    told.await.map_err(io::Error::other)?
}

async fn get(leader: &str, path: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(leader).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {leader}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    Ok(stream)
}
