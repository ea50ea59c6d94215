//! Rubbish for HTTP and Flight SQL: refused with the protocol's own codes, and nothing of it reaches a panic.

use fastrand::Rng;
use futures::StreamExt;
use tonic::{Code, Status};

use super::protobuf::Message;
use super::raw::{Channel, channel, open_path};
use super::{Sound, mutated, seeded};
use crate::frontend::http;

/// Requests to each front end; `OVERLAY_RUBBISH=10000` sends more.
const REQUESTS: usize = 200;

const TARGETS: [&str; 6] = [
    "/api/v1/query?parameter=PM2.5&min=5&max=35&from=20200815&to=20200820&bbox=30,-125,50,-110&format=csv&limit=5",
    "/api/v1/query.parquet?sql=SELECT%20count(*)%20FROM%20observations%20WHERE%20aqi%20%3E%205&timeout=5",
    "/api/v1/query?columns=aqi,utc&agency=x&site_contains=y&hour=7&aqi_min=100&as=green&client=me&limit=1",
    "/api/v1/status",
    "/metrics",
    "/healthz",
];
const STATEMENT: &str = "SELECT parameter, count(*) FROM observations WHERE aqi > 5 GROUP BY parameter LIMIT 3";

/// A target of a request as a client may write it: without what would end it.
fn target(random: &mut Rng) -> String {
    let sound = random.choice(TARGETS).expect("some");
    let target: String = mutated(random, sound.as_bytes())
        .iter()
        .map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '%' })
        .collect();
    format!("/{}", target.trim_start_matches('/'))
}

async fn ask_over_http(address: &str, random: &mut Rng) {
    let request = match random.u8(0..3) {
        0 => {
            // Bytes of any kind in the place of a statement.
            let body: String = mutated(random, STATEMENT.as_bytes()).iter().map(|byte| char::from(*byte)).collect();
            let length = format!("Content-Length: {}\r\nConnection", body.len());
            http::get("/api/v1/query").replace("GET", "POST").replace("Connection", &length) + &body
        }
        _ => http::get(&target(random)),
    };
    let reply = http::ask(address, &request).await;
    // 505: what looks like a call of gRPC, which is none over HTTP/1.
    assert!(matches!(reply.status, 200..=499 | 503..=505 | 507), "{}: {request:?}\n{}", reply.status, reply.text());
}

/// What is changed by chance may still mean something, and be answered. This means nothing for sure.
async fn check_refusals(address: &str, channel: &Channel, random: &mut Rng) {
    let word: String = std::iter::repeat_with(|| random.lowercase()).take(12).collect();
    let (target, status) = match random.u8(0..5) {
        0 => (format!("/{word}"), 404),
        1 => (format!("/api/v1/query?{word}=1"), 400),
        2 => (format!("/api/v1/query?sql={word}"), 400),
        3 => (format!("/api/v1/query?format={word}"), 400),
        _ => (format!("/api/v1/query?min=5%20OR%20{word}"), 400),
    };
    assert_eq!(http::ask(address, &http::get(&target)).await.status, status, "{target}");
    let described = |command: Vec<u8>| Message::new().number(1, 2).bytes(2, command);
    let ticket = command("TicketStatementQuery", Message::new().bytes(1, format!("{:032x}", random.u128(..))));
    let (method, message, code) = match random.u8(0..3) {
        0 => (
            "GetFlightInfo",
            described(command("CommandStatementQuery", Message::new().bytes(1, &word))),
            Code::InvalidArgument,
        ),
        1 => ("DoAction", Message::new().bytes(1, &word), Code::Unimplemented),
        _ => ("DoGet", Message::new().bytes(1, ticket), Code::NotFound),
    };
    assert_eq!(
        call_flight(channel, method, &message).await.map_err(|status| status.code()),
        Err(code),
        "{method} {word}"
    );
}

async fn call_flight(channel: &Channel, method: &str, message: &Message) -> Result<(), Status> {
    let path = format!("/arrow.flight.protocol.FlightService/{method}");
    let mut replies = open_path(channel, path, message.0.clone()).await?;
    while let Some(reply) = replies.next().await {
        reply?;
    }
    Ok(())
}

/// A message of Flight SQL as its libraries wrap it.
fn command(name: &str, fields: Message) -> Vec<u8> {
    let url = format!("type.googleapis.com/arrow.flight.protocol.sql.{name}");
    Message::new().bytes(1, url).bytes(2, fields.0).0
}

async fn ask_over_flight(channel: &Channel, random: &mut Rng) {
    let statement = command("CommandStatementQuery", Message::new().bytes(1, STATEMENT));
    let prepared =
        command("CommandPreparedStatementQuery", Message::new().bytes(1, Message::new().bytes(1, STATEMENT).0));
    let tables = command("CommandGetTables", Message::new().bytes(3, "obs%").number(5, 1));
    let ticket = command("TicketStatementQuery", Message::new().bytes(1, "0".repeat(32)));
    let create = command("ActionCreatePreparedStatementRequest", Message::new().bytes(1, STATEMENT));
    let inner = [statement, prepared, tables, ticket, create];
    let sound = random.choice(&inner).expect("some");
    let inner = mutated(random, sound);
    let descriptor = Message::new().number(1, 2).bytes(2, &inner);
    let (method, message) = match random.u8(0..6) {
        0 => ("GetFlightInfo", descriptor),
        1 => ("PollFlightInfo", descriptor),
        2 => ("GetSchema", descriptor),
        3 => ("DoGet", Message::new().bytes(1, &inner)),
        4 => ("DoAction", Message::new().bytes(1, "CreatePreparedStatement").bytes(2, &inner)),
        // Values for a statement, of which the header is none.
        _ => ("DoPut", Message::new().message(1, descriptor).bytes(2, mutated(random, &inner)).bytes(1000, &inner)),
    };
    if let Err(status) = call_flight(channel, method, &message).await {
        let is_refusal = !matches!(status.code(), Code::Internal | Code::Unknown | Code::DataLoss | Code::Aborted);
        assert!(is_refusal && !status.message().is_empty(), "{method} {:?}: {status:?}", message.0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_ends_refuse_rubbish_in_their_own_words() {
    let mut random = seeded();
    let requests = std::env::var("OVERLAY_RUBBISH").map_or(REQUESTS, |count| count.parse().expect("a number"));
    let sound = tokio::task::spawn_blocking(Sound::start).await.expect("started");
    // The Leader, and a node that asks it.
    let addresses = ["A", "D"].map(|id| sound.place.address(id));
    let channels = addresses.each_ref().map(|address| channel(address));
    for round in 0..requests {
        ask_over_http(&addresses[round % 2], &mut random).await;
        ask_over_flight(&channels[round % 2], &mut random).await;
        check_refusals(&addresses[round % 2], &channels[round % 2], &mut random).await;
    }
    tokio::task::spawn_blocking(move || {
        sound.check();
        sound.end();
    })
    .await
    .expect("sound");
}
