//! Kills a worker while HTTP and Flight SQL clients are reading a result. Each client must see an error, and none may
//! mistake its partial data for the complete result.

use arrow_flight::sql::client::FlightSqlServiceClient;
use futures::TryStreamExt;
use futures::future::join_all;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tonic::transport::Channel;

use crate::frontend::flight_sql;
use crate::frontend::http::{connect, get, read_response};
use crate::support::program::{Signal, TestSandbox};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn worker_killed_mid_result_is_an_error_for_every_client() {
    // F must not be declared down before all requests have started, however slow the machine is.
    let slow_probes = json!({ "probe_interval_ms": 10_000, "down_after_ms": 60_000 });
    let create =
        move || TestSandbox::with_data_and_config("one_host.json", |config| config["membership"] = slow_probes);
    let sandbox = tokio::task::spawn_blocking(create).await.expect("the sandbox is created");
    let up = sandbox.up(&[]);
    // Any node works: B forwards to the Leader.
    let addresses = [sandbox.address("A"), sandbox.address("B")];
    let drivers = join_all(addresses.iter().map(|address| flight_sql::connect(address))).await;
    // The rows of the other nodes arrive, but those of F do not. Its links time out after three seconds, and a later query
    // fails at once. All requests are therefore sent before any response is awaited.
    sandbox.signal("F", Signal::Pause);
    let mut requests = Vec::new();
    for address in &addresses {
        for format in ["csv", "json", "jsonl", "arrow"] {
            requests.push((format, connect(address, &get(&format!("/api/v1/query?format={format}"))).await));
        }
    }
    // Parquet sends nothing until the first row group is full, so an error status is still possible.
    let parquet = connect(&addresses[0], &get("/api/v1/query?format=parquet")).await;
    let start_reading = async |mut driver: FlightSqlServiceClient<Channel>| {
        let info = driver.execute("SELECT * FROM observations".to_owned(), None).await.expect("the query starts");
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
        let mut rows = driver.do_get(ticket).await.expect("the stream opens");
        assert!(rows.try_next().await.expect("the first batch arrives").is_some());
        rows
    };
    let streams = join_all(drivers.into_iter().map(start_reading)).await;
    let mut responses = Vec::new();
    for (format, mut stream) in requests {
        let mut received = vec![0; 1 << 16];
        let bytes = stream.read(&mut received).await.expect("the response starts");
        received.truncate(bytes);
        responses.push((format, stream, received));
    }

    sandbox.kill("F");
    for (format, stream, received) in responses {
        let reply = read_response(stream, received).await;
        assert!(
            reply.status == 200 && !reply.is_complete,
            "{format}: a response of {} bytes appears complete",
            reply.body.len()
        );
        let success_marker: &[u8] = b"\"status\":\"ready\"";
        assert!(!reply.body.windows(success_marker.len()).any(|window| window == success_marker), "{format}");
    }
    let reply = read_response(parquet, Vec::new()).await;
    assert!(reply.status == 503 && reply.text().contains("MISSING_PARTITIONS"), "Parquet: {}", reply.status);
    for rows in streams {
        let outcome = rows.try_collect::<Vec<_>>().await;
        let error = outcome.expect_err("F's rows are missing").to_string();
        assert!(error.contains('F'), "{error}");
    }
    up.terminate().assert_exit(1, &["F exited unexpectedly"]);
}
