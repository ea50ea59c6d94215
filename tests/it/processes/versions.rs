//! Results that are read in byte ranges, or resumed after a failover, while their table changes.

use std::fmt::Write as _;
use std::fs;
use std::sync::Arc;

use overlay_client::Client;
use overlay_core::Date;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_transport::connector::Tcp;
use parquet::file::metadata::ParquetMetaDataReader;
use serde_json::json;

use crate::frontend::http::{HttpResponse, get, send_request, with_headers};
use crate::support::client::sql;
use crate::support::program::TestSandbox;

/// Writes a directory with one hourly file and returns its name. Hours count from 2020-08-18, and each row has its
/// hour as the concentration.
pub fn write_hour(sandbox: &TestSandbox, hour: usize, sites: usize) -> String {
    let days = (18..=31).map(|day| (8, day)).chain((1..=24).map(|day| (9, day)));
    let (month, day) = days.into_iter().nth(hour / 24).expect("an hour within the dates of the teams");
    let date = Date::new(2020, month, day).expect("the date is valid").compact();
    let hour_of_day = hour % 24;
    let mut rows = String::new();
    for site in 0..sites {
        let utc = format!("2020-{month:02}-{day:02}T{hour_of_day:02}:00");
        let site_id = format!("06{site:07}");
        let row = format!("41.5,-124.2,{utc},PM2.5,{hour}.0,UG/M3,18.0,62,2,Harbor,District,{site_id},840{site_id}");
        writeln!(rows, "\"{}\"", row.replace(',', "\",\"")).expect("the write succeeds");
    }
    let name = format!("hour-{hour}");
    let directory = sandbox.path(&name).join(format!("data/{date}"));
    fs::create_dir_all(&directory).expect("the directory can be created");
    fs::write(directory.join(format!("{date}-{hour_of_day:02}.csv")), rows).expect("the write succeeds");
    name
}

/// Adds one hour of a day to a table.
fn add_day(sandbox: &TestSandbox, table: &str, day: usize, sites: usize) {
    sandbox.run_expecting(&["import", "--table", table, &write_hour(sandbox, day * 24, sites)], 0, &[]);
}

/// An HTTP client that reads one URL in byte ranges.
struct RangeClient {
    address: String,
    request: String,
}

impl RangeClient {
    fn new(sandbox: &TestSandbox, node: &str, user_agent: &str, format: &str) -> RangeClient {
        let request = get(&format!("/api/v1/query.{format}?table=live&columns=concentration,full_aqs_id"));
        RangeClient {
            address: sandbox.address(node),
            request: with_headers(&request, &format!("User-Agent: {user_agent}")),
        }
    }

    async fn head(&self) -> HttpResponse {
        send_request(&self.address, &self.request.replacen("GET", "HEAD", 1)).await
    }

    async fn length(&self) -> usize {
        self.head().await.header("content-length").parse().expect("Content-Length is a number")
    }

    async fn get(&self, headers: &str) -> HttpResponse {
        send_request(&self.address, &with_headers(&self.request, headers)).await
    }

    /// Reads CSV as Polars does, with HEAD and ranges that have no validator, and returns the number of rows.
    async fn count_rows(&self) -> usize {
        let length = self.length().await;
        let parts = [self.get("Range: bytes=0-9").await, self.get(&format!("Range: bytes=10-{}", length - 1)).await];
        assert!(parts.iter().all(|part| part.status == 206), "{}", parts[1].text());
        (parts[0].text().to_owned() + parts[1].text()).lines().count() - 1
    }

    /// Opens a small Parquet result as Polars does, and returns the range of its first column chunk.
    async fn first_column_chunk(&self) -> String {
        let file = bytes::Bytes::from(self.get("Range: bytes=-262144").await.body);
        let footer = ParquetMetaDataReader::new().parse_and_finish(&file).expect("the Parquet footer is valid");
        let (start, length) = footer.row_group(0).column(0).byte_range();
        format!("Range: bytes={start}-{}", start + length - 1)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn byte_ranges_never_mix_or_outlive_table_versions() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let _up = sandbox.up(&[]);
    // F forwards to the Leader, and keeps its own cache.
    for node in ["A", "F"] {
        add_day(&sandbox, "live", 0, 10);
        let [first, second, third] =
            ["first", "second", "third"].map(|agent| RangeClient::new(&sandbox, node, agent, "csv"));
        assert_eq!(first.count_rows().await, 10);
        let length = first.length().await;
        let etag = first.head().await.header("etag");
        let remaining_range = format!("Range: bytes=10-{}", length - 1);
        add_day(&sandbox, "other", usize::from(node == "F"), 10);
        assert_eq!(first.get(&remaining_range).await.status, 206, "another table has changed");
        let parquet = RangeClient::new(&sandbox, node, "first", "parquet");
        let old_chunk = parquet.first_column_chunk().await;

        add_day(&sandbox, "live", 1, 10);
        for range in [remaining_range.as_str(), "Range: bytes=0-9", "Range: bytes=-9", "Range: bytes=10-19"] {
            first.get(range).await.assert_rejected(412, "RESULT_CHANGED");
        }
        parquet.get(&old_chunk).await.assert_rejected(412, "RESULT_CHANGED");
        assert_eq!(second.count_rows().await, 20);
        first.get("Range: bytes=10-19").await.assert_rejected(412, "RESULT_CHANGED");
        third.get(&format!("{remaining_range}\r\nIf-Match: {etag}")).await.assert_rejected(412, "RESULT_CHANGED");
        third.get(&format!("If-Match: {etag}")).await.assert_rejected(412, "RESULT_CHANGED");
        let full_response = third.get(&format!("Range: bytes=10-\r\nIf-Range: {etag}")).await;
        assert_eq!((full_response.status, full_response.text().lines().count()), (200, 21));

        // The same client starts a second read while its first one is unfinished.
        assert_eq!(first.count_rows().await, 20);
        first.get(&remaining_range).await.assert_rejected(412, "RESULT_CHANGED");
        let new_chunk = parquet.first_column_chunk().await;
        assert_eq!(parquet.get(&new_chunk).await.status, 206);
        parquet.get(&old_chunk).await.assert_rejected(412, "RESULT_CHANGED");

        // The new table has the same name, version number and result length.
        let etag = first.head().await.header("etag");
        sandbox.run_expecting(&["table", "remove", "live"], 0, &[]);
        add_day(&sandbox, "live", 0, 10);
        add_day(&sandbox, "live", 2, 10);
        first.get("Range: bytes=10-19").await.assert_rejected(412, "RESULT_CHANGED");
        assert_ne!(first.head().await.header("etag"), etag);

        sandbox.run_expecting(&["table", "remove", "live"], 0, &[]);
        first.get("Range: bytes=10-19").await.assert_rejected(400, "QUERY");
        assert_eq!(first.head().await.status, 400);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn resumes_a_result_only_if_its_tables_are_unchanged() {
    const SITES: usize = 3_000;
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| config["replicas"] = json!(2));
    let _up = sandbox.up(&[]);
    for table in ["unchanged", "appended", "recreated"] {
        add_day(&sandbox, table, 0, SITES);
    }
    let client = Client::with_candidates(Arc::new(Tcp), ["A", "B", "E"].map(|id| sandbox.address(id)).into());
    let mut open_results = Vec::new();
    for (table, order, expected) in [
        ("unchanged", "utc DESC", Ok(SITES)),
        ("appended", "utc DESC", Err(Some(Reason::ChangedDuringFailover))),
        ("recreated", "utc DESC", Err(Some(Reason::ChangedDuringFailover))),
        // The client reports the lost connection and does not retry.
        ("unchanged", "random()", Err(None)),
    ] {
        // 12 MB, which is more than the Leader can send ahead to a client that does not read.
        let padding = "x".repeat(4_000);
        let statement = format!("SELECT utc, full_aqs_id, '{padding}' AS padding FROM {table} ORDER BY {order}");
        let mut result = client.open(QuerySpec { encoding: "json", ..sql(&statement) }).await.expect("the query opens");
        let rows = result
            .next()
            .await
            .expect("the result has a first chunk")
            .expect("the first chunk is not an error")
            .num_rows();
        open_results.push((format!("{table} by {order}"), result, rows, expected));
    }
    add_day(&sandbox, "appended", 1, 10);
    // Recreate the table, so that its version is 1 again, with all the old rows and some that sort before them.
    sandbox.run_expecting(&["table", "remove", "recreated"], 0, &[]);
    let old_dir = write_hour(&sandbox, 0, SITES);
    let new_dir = write_hour(&sandbox, 24, 10);
    fs::rename(sandbox.path(&new_dir).join("data/20200819"), sandbox.path(&old_dir).join("data/20200819"))
        .expect("the directory can be moved");
    sandbox.run_expecting(&["import", "--table", "recreated", &old_dir], 0, &[]);
    sandbox.kill("A");

    for (label, mut result, rows, expected) in open_results {
        let mut outcome = Ok(rows);
        while let Some(batch) = result.next().await {
            let rows_so_far = outcome.expect("nothing follows an error");
            outcome = batch.map(|batch| rows_so_far + batch.num_rows()).map_err(|failure| failure.reason);
        }
        assert_eq!(outcome, expected, "{label}");
        assert!(outcome.is_err() || result.times_resumed() == 1, "{label} was not interrupted");
    }
}
