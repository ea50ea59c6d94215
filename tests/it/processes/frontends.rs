//! A node that holds rows is killed while clients of other protocols read an answer: each of them sees an error, and
//! none takes what it has for all.

use arrow_flight::sql::client::FlightSqlServiceClient;
use futures::TryStreamExt;
use rustix::process::Signal;
use tokio::io::AsyncReadExt;

use crate::frontend::flight_sql;
use crate::frontend::http::{connect, get, read};
use crate::support::program::Place;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_is_killed_in_mid_answer_is_an_error_to_every_client() {
    let place = tokio::task::spawn_blocking(|| Place::with_data("one_host.json")).await.expect("made");
    let up = place.up(&[]);
    // Any node: B asks the Leader for its clients.
    let addresses = [place.address("A"), place.address("B")];
    // The rows of the others come, and those of F do not.
    place.signal("F", Signal::STOP);
    let mut answers = Vec::new();
    for address in &addresses {
        for format in ["csv", "json", "jsonl", "arrow"] {
            let mut stream = connect(address, &get(&format!("/api/v1/query?format={format}"))).await;
            let mut begun = vec![0; 1 << 16];
            let bytes = stream.read(&mut begun).await.expect("the beginning");
            begun.truncate(bytes);
            answers.push((format, stream, begun));
        }
    }
    // It has no bytes before its first row group is full, so there is still time for a status.
    let parquet = connect(&addresses[0], &get("/api/v1/query?format=parquet")).await;
    let mut streams = Vec::new();
    for address in &addresses {
        let mut driver: FlightSqlServiceClient<_> = flight_sql::connect(address).await;
        let info = driver.execute("SELECT * FROM observations".to_owned(), None).await.expect("begun");
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
        let mut rows = driver.do_get(ticket).await.expect("rows");
        assert!(rows.try_next().await.expect("the first rows").is_some());
        streams.push(rows);
    }

    place.kill("F");
    for (format, stream, begun) in answers {
        let reply = read(stream, begun).await;
        assert!(reply.status == 200 && !reply.is_whole, "{format}: {} bytes look whole", reply.body.len());
        let end: &[u8] = b"\"status\":\"ready\"";
        assert!(!reply.body.windows(end.len()).any(|part| part == end), "{format}");
    }
    let reply = read(parquet, Vec::new()).await;
    assert!(reply.status == 503 && reply.text().contains("MISSING_PARTITIONS"), "Parquet: {}", reply.status);
    for rows in streams {
        let ended = rows.try_collect::<Vec<_>>().await;
        let error = ended.expect_err("an answer without the rows of F").to_string();
        assert!(error.contains('F'), "{error}");
    }
    up.terminate().check(1, &["F ended by itself"]);
}
