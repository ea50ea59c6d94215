//! Tests the Flight SQL frontend: drivers get the same rows and columns as the native client, can browse tables, and
//! receive an error if a result is interrupted.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Int64Type, IntervalUnit, Schema, TimeUnit};
use arrow_flight::decode::{DecodedPayload, FlightDataDecoder};
use arrow_flight::error::FlightError;
use arrow_flight::sql::client::FlightSqlServiceClient;
use arrow_flight::sql::{CommandGetDbSchemas, CommandGetTables, CommandStatementQuery, ProstMessageExt};
use arrow_flight::{
    Action, CancelFlightInfoRequest, CancelFlightInfoResult, FlightDescriptor, FlightInfo, IpcMessage, Ticket,
};
use futures::TryStreamExt;
use prost::Message;
use serde_json::Value;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::Row;
use crate::support::rows::{assert_same, row_strings};

pub type Driver = FlightSqlServiceClient<Channel>;

async fn start_pair() -> Cluster {
    Cluster::start(Setup { topology: TestTopology::Pair, ..Setup::default() }).await
}

async fn driver(cluster: &Cluster, id: &str) -> Driver {
    connect(cluster.node(id).address()).await
}

pub async fn connect(address: &str) -> Driver {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the address is valid");
    Driver::new(endpoint.connect().await.expect("a connection"))
}

async fn read_batches(driver: &mut Driver, info: FlightInfo) -> Result<Vec<RecordBatch>, FlightError> {
    let announced_schema = info.clone().try_decode_schema().expect("a schema");
    let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
    let batches: Vec<RecordBatch> = driver.do_get(ticket).await?.try_collect().await?;
    // Drivers reject batches whose schema differs from the announced one, even in nullability.
    batches.iter().for_each(|batch| assert_eq!(*batch.schema(), announced_schema));
    Ok(batches)
}

async fn query_rows(driver: &mut Driver, statement: &str) -> Vec<String> {
    let info = driver.execute(statement.to_owned(), None).await.expect(statement);
    let mut rows: Vec<String> =
        read_batches(driver, info).await.expect(statement).iter().flat_map(row_strings).collect();
    rows.sort();
    rows
}

#[tokio::test]
async fn driver_returns_same_rows_as_native_client() {
    let cluster = start_pair().await;
    let mut plain_driver = driver(&cluster, "A").await;
    let mut with_dictionaries = driver(&cluster, "A").await;
    with_dictionaries.set_header("overlay-dictionaries", "true");
    // B forwards to the Leader.
    let mut forwarding_driver = driver(&cluster, "B").await;
    for statement in [
        "SELECT * FROM observations WHERE concentration BETWEEN 5 AND 35",
        "SELECT parameter, avg(concentration), max(utc) FROM \"overlay\".\"public\".\"observations\" GROUP BY parameter",
        "SELECT site_name FROM observations WHERE aqi = -7",
        "SELECT count(*), NULL, 'x' || 1 FROM observations",
    ] {
        let expected = cluster.query(sql(statement)).await.expect(statement).rows;
        assert_same(&query_rows(&mut plain_driver, statement).await, &expected, statement);
        assert_same(&query_rows(&mut with_dictionaries, statement).await, &expected, statement);
        assert_same(&query_rows(&mut forwarding_driver, statement).await, &expected, statement);
    }
    let info =
        plain_driver.execute("SELECT parameter FROM observations".to_owned(), None).await.expect("the query starts");
    assert_eq!(info.try_decode_schema().expect("a schema").field(0).data_type(), &DataType::Utf8);
    let info = with_dictionaries
        .execute("SELECT parameter FROM observations".to_owned(), None)
        .await
        .expect("the query starts");
    let schema = info.try_decode_schema().expect("a schema");
    std::assert_matches!(schema.field(0).data_type(), DataType::Dictionary(..), "{schema}");
}

#[tokio::test]
async fn forwarded_fetch_says_that_the_leader_was_lost() {
    let mut cluster = start_pair().await;
    let mut driver = driver(&cluster, "B").await;
    let info = driver.execute("SELECT aqi FROM observations".to_owned(), None).await.expect("the query starts");
    cluster.kill("A");
    let error = read_batches(&mut driver, info).await.expect_err("only A had the result").to_string();
    assert!(error.contains("lost the Leader") && error.contains("run the query again"), "{error}");
}

#[tokio::test]
async fn last_message_carries_result_status() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "A").await;
    for statement in ["SELECT aqi FROM observations", "SELECT aqi FROM observations WHERE aqi = -7"] {
        let info = driver.execute(statement.to_owned(), None).await.expect("the query starts");
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
        let messages = driver.inner_mut().do_get(ticket).await.expect("the rows can be read").into_inner();
        let messages: Vec<_> = messages.try_collect().await.expect(statement);
        let (last, earlier_messages) = messages.split_last().expect("at least one message");
        assert!(earlier_messages.iter().all(|message| message.app_metadata.is_empty()), "{statement}");
        let end_metadata: Value = serde_json::from_slice(&last.app_metadata).expect("JSON");
        let expected = cluster.query(sql(statement)).await.expect("the request succeeds").rows.len();
        assert_eq!(
            (&end_metadata["status"], &end_metadata["rows"]),
            (&"ready".into(), &expected.into()),
            "{end_metadata}"
        );
    }
}

/// A large, complete result has several endpoints, and each can be read repeatedly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_can_be_read_concurrently_and_repeatedly() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "B").await;
    driver.set_header("overlay-max-endpoints", "3");
    let repetitions = 200_000 / cluster.oracle.rows.len() + 1;
    let large_query = format!(
        "SELECT o.aqi, o.site_name FROM observations AS o CROSS JOIN (VALUES {}) AS times (n)",
        vec!["(1)"; repetitions].join(",")
    );
    let mut info = driver.execute(large_query, None).await.expect("the query starts");
    // The result may not be complete yet.
    while info.endpoint.len() < 2 {
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket").ticket;
        let mut request = tonic::Request::new(FlightDescriptor::new_cmd(ticket));
        request.metadata_mut().insert("overlay-max-endpoints", 3_u64.into());
        let polled = driver.inner_mut().poll_flight_info(request).await.expect("polling succeeds");
        info = polled.into_inner().info.expect("the response has a FlightInfo");
    }
    let total_rows = (repetitions * cluster.oracle.rows.len()) as i64;
    assert_eq!((info.total_records, info.endpoint.len()), (total_rows, 3));
    let tickets: Vec<_> =
        info.endpoint.iter().map(|endpoint| endpoint.ticket.clone().expect("the endpoint has a ticket")).collect();
    // Abandoning one stream does not cancel the result.
    let mut abandoned = driver.inner_mut().do_get(tickets[0].clone()).await.expect("the rows can be read").into_inner();
    abandoned.message().await.expect("the stream starts with the schema").expect("the stream starts with the schema");
    drop(abandoned);
    let parts = tickets.iter().map(|ticket| {
        let mut driver = driver.clone();
        let ticket = ticket.clone();
        async move {
            let rows: Vec<RecordBatch> = driver.do_get(ticket).await?.try_collect().await?;
            Ok::<_, FlightError>(rows.iter().map(|batch| batch.num_rows() as i64).sum::<i64>())
        }
    });
    let parts = futures::future::try_join_all(parts).await.expect("every endpoint can be read");
    assert!(parts.iter().all(|rows| *rows > 0) && parts.iter().sum::<i64>() == total_rows, "{parts:?} of {total_rows}");
    let reread_batches: Vec<RecordBatch> = driver
        .do_get(tickets[1].clone())
        .await
        .expect("the rows can be read")
        .try_collect()
        .await
        .expect("the second read succeeds");
    assert_eq!(reread_batches.iter().map(|batch| batch.num_rows() as i64).sum::<i64>(), parts[1]);
}

/// flightsql-dbapi reads only the first endpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returns_one_endpoint_unless_more_are_requested() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "A").await;
    let repetitions = 100_000 / cluster.oracle.rows.len() + 1;
    let large_query =
        format!("SELECT aqi FROM observations CROSS JOIN (VALUES {}) AS times (n)", vec!["(1)"; repetitions].join(","));
    let mut info = driver.execute(large_query, None).await.expect("the query starts");
    // Wait for the result to complete, because only then could it be split into several endpoints.
    while info.total_records < 0 {
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket").ticket;
        let polled =
            driver.inner_mut().poll_flight_info(FlightDescriptor::new_cmd(ticket)).await.expect("polling succeeds");
        info = polled.into_inner().info.expect("the response has a FlightInfo");
    }
    assert_eq!(info.endpoint.len(), 1);
    let rows: usize =
        read_batches(&mut driver, info).await.expect("the rows can be read").iter().map(RecordBatch::num_rows).sum();
    assert_eq!(rows, repetitions * cluster.oracle.rows.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_can_be_read_again_until_it_expires() {
    let limits = serde_json::json!({ "threads": 1, "idle_s": 3 });
    let cluster = Cluster::start(Setup { topology: TestTopology::Pair, limits, ..Setup::default() }).await;
    // This result is too large to be buffered in transit, so dropping its first stream interrupts the transfer.
    let large_query = format!("SELECT concat(full_aqs_id, '{}') FROM observations LIMIT 4000", "x".repeat(3_000));
    let mut last = None;
    for (node, statement) in
        [("A", "SELECT random()"), ("B", "SELECT random()"), ("A", &large_query), ("B", &large_query)]
    {
        let mut driver = driver(&cluster, node).await;
        let info = driver.execute(statement.to_owned(), None).await.expect("the query starts");
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
        let mut dropped = driver.inner_mut().do_get(ticket).await.expect("the rows can be read").into_inner();
        dropped.message().await.expect("the stream starts with the schema").expect("the stream starts with the schema");
        drop(dropped);
        let mut reads = Vec::new();
        for _ in 0..2 {
            let batches = read_batches(&mut driver, info.clone()).await.expect("the ticket is valid");
            reads.push(batches.iter().flat_map(row_strings).collect::<Vec<_>>());
        }
        assert!(!reads[0].is_empty() && reads[0] == reads[1]);
        last = Some((driver, info));
    }
    wait_until("the results expire", async || match cluster.metrics().await.results {
        0 => Ok(()),
        count => Err(format!("{count} results")),
    })
    .await;
    let (mut driver, info) = last.expect("the endpoint has a ticket");
    let expired = read_batches(&mut driver, info).await.expect_err("the ticket has expired");
    std::assert_matches!(&expired, FlightError::Tonic(status) if status.code() == Code::NotFound, "{expired}");
}

/// Reads a ticket from `from_chunk` to the next resume point. Returns the rows and the chunk to resume from.
async fn read_to_resume_point(driver: &mut Driver, ticket: &Ticket, from_chunk: u64) -> (Vec<String>, Option<u64>) {
    let mut request = tonic::Request::new(ticket.clone());
    request.metadata_mut().insert("overlay-from-chunk", from_chunk.into());
    let messages = driver.inner_mut().do_get(request).await.expect("the rows can be read").into_inner();
    let mut messages = FlightDataDecoder::new(messages.map_err(FlightError::from));
    let mut rows = Vec::new();
    loop {
        let message =
            messages.try_next().await.expect("the rows can be read").expect("the stream does not end without metadata");
        if let DecodedPayload::RecordBatch(batch) = &message.payload {
            rows.extend(row_strings(batch));
        }
        if !message.app_metadata().is_empty() {
            let metadata: Value = serde_json::from_slice(&message.app_metadata()).expect("JSON");
            return (rows, metadata["next_chunk"].as_u64());
        }
    }
}

/// A client that drops its stream at every resume point still receives each row exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_resumes_from_chunk() {
    let cluster = start_pair().await;
    // Use long strings, so that a result too small for several tickets still spans several messages.
    let times: Vec<String> = (0..=40_000 / cluster.oracle.rows.len()).map(|n| format!("({n})")).collect();
    let statement = format!(
        "SELECT parameter, concat(n, full_aqs_id, utc, parameter, site_name, utc, n) \
         FROM observations CROSS JOIN (VALUES {}) AS times (n)",
        times.join(",")
    );
    let expected = cluster.query(sql(&statement)).await.expect("the request succeeds").rows;
    for (node, dictionaries) in [("A", "false"), ("B", "true")] {
        let mut driver = driver(&cluster, node).await;
        driver.set_header("overlay-dictionaries", dictionaries);
        let info = driver.execute(statement.clone(), None).await.expect("the query starts");
        let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
        let mut rows = Vec::new();
        let mut streams = 0;
        let mut next = Some(0);
        while let Some(from_chunk) = next {
            let (new_rows, resume_chunk) = read_to_resume_point(&mut driver, &ticket, from_chunk).await;
            rows.extend(new_rows);
            (streams, next) = (streams + 1, resume_chunk);
        }
        assert!(streams > 1, "the result arrived in a single stream");
        rows.sort();
        assert_same(&rows, &expected, node);
    }
    let mut driver = driver(&cluster, "A").await;
    let info = driver.execute("SELECT 1".to_owned(), None).await.expect("the query starts");
    for chunk_past_end in ["1", "2", &u64::MAX.to_string()] {
        driver.set_header("overlay-from-chunk", chunk_past_end);
        let rejected = read_batches(&mut driver, info.clone()).await.expect_err("there is one chunk");
        assert!(rejected.to_string().contains("CHUNK_OUT_OF_RANGE"), "{chunk_past_end}: {rejected}");
    }
}

#[tokio::test]
async fn binds_prepared_statement_parameters() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "A").await;
    let statement = "SELECT count(*) FROM observations WHERE parameter = ? AND concentration >= ?";
    let mut prepared = driver.prepare(statement.to_owned(), None).await.expect("the statement can be prepared");
    assert_eq!(prepared.parameter_schema().expect("a schema").fields().len(), 2);
    assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &DataType::Int64);
    assert!(prepared.execute().await.is_err(), "no values were given");
    for (parameter, min) in [("PM2.5", 12.5), ("OZONE", 0.0), ("' OR 1 = 1 --", 0.0)] {
        let values: [(&str, ArrayRef); 2] = [
            ("parameter", Arc::new(StringArray::from(vec![parameter]))),
            ("least", Arc::new(Float64Array::from(vec![min]))),
        ];
        prepared
            .set_parameters(RecordBatch::try_from_iter(values).expect("the parameters form a valid batch"))
            .expect("the parameters can be bound");
        let info = prepared.execute().await.expect(parameter);
        let count =
            read_batches(&mut driver, info).await.expect(parameter)[0].column(0).as_primitive::<Int64Type>().value(0);
        let matches = |row: &&Row| {
            row.text("parameter") == parameter && row.number("concentration").is_some_and(|measured| measured >= min)
        };
        assert_eq!(count, cluster.oracle.rows.iter().filter(matches).count() as i64, "{parameter}");
    }
    prepared.close().await.expect("the statement can be closed");
}

#[tokio::test]
async fn infers_parameter_types_from_expressions() {
    use DataType::{Date32, Float64, Int16, Int32, Int64, Utf8};
    let cluster = start_pair().await;
    // B forwards to the Leader.
    let mut driver = driver(&cluster, "B").await;
    let timestamp_type = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    for (clause, expected) in [
        ("WHERE utc::date = ?", vec![Date32]),
        ("WHERE extract(hour FROM utc) = ?", vec![Float64]),
        ("HAVING count(*) > ?", vec![Int64]),
        ("WHERE ? < concentration AND utc < ?", vec![Float64, timestamp_type]),
        ("WHERE utc >= now() - ?", vec![DataType::Interval(IntervalUnit::MonthDayNano)]),
        ("WHERE (utc AT TIME ZONE ?)::date = ?", vec![Utf8, Date32]),
        ("WHERE lower(site_name) LIKE ?", vec![Utf8]),
        ("WHERE latitude > CAST(? AS INT)", vec![Int32]),
        ("WHERE aqi IN (?, ?) AND latitude BETWEEN ? AND ? LIMIT ?", vec![Int16, Int16, Float64, Float64, Int64]),
        ("JOIN (SELECT avg(aqi) AS mean FROM observations) AS m ON mean > ?", vec![Float64]),
        (
            "JOIN (SELECT lag(aqi, ?) OVER (ORDER BY utc) AS before FROM observations) AS m ON before > ?",
            vec![Int64, Int16],
        ),
        ("WHERE ? IS NULL", vec![Utf8]),
    ] {
        let prepared = driver.prepare(format!("SELECT count(*) FROM observations {clause}"), None).await.expect(clause);
        let parameters = prepared.parameter_schema().expect("a schema").fields();
        assert_eq!(parameters.iter().map(|field| field.data_type().clone()).collect::<Vec<_>>(), expected, "{clause}");
        assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &Int64, "{clause}");
    }
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs the host cache")]
async fn time_zone_header_applies_to_statements_and_prepared_statements() {
    let with_cache = |config: &mut Value| config["host_cache"] = serde_json::json!({ "bytes_max": "64MiB" });
    let cluster =
        Cluster::start_with_overrides(Setup { topology: TestTopology::Pair, ..Setup::default() }, with_cache).await;
    let statement = "SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'";
    let times = |predicate: fn(&Row) -> bool| {
        let matching = cluster.oracle.rows.iter().filter(|row| predicate(row));
        let mut times: Vec<String> = matching.map(|row| row.text("utc").to_owned()).collect();
        times.sort();
        times
    };
    let time_zones =
        [("UTC", times(|row| row.date == "2020-08-20")), ("America/Los_Angeles", times(Row::is_on_local_day))];
    for (time_zone, expected) in time_zones {
        // B forwards to the Leader.
        let mut driver = driver(&cluster, "B").await;
        driver.set_header("overlay-tz", time_zone);
        assert_same(&query_rows(&mut driver, statement).await, &expected, time_zone);
        let mut prepared = driver.prepare(statement.to_owned(), None).await.expect("the statement can be prepared");
        let timestamp_type = DataType::Timestamp(TimeUnit::Second, Some(time_zone.into()));
        assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &timestamp_type);
        let info = prepared.execute().await.expect("the query starts");
        // The prepared statement keeps its time zone, even for a client that does not send the header.
        let mut plain = connect(cluster.node("B").address()).await;
        let descriptor = info.flight_descriptor.clone().expect("the FlightInfo has a descriptor");
        let second_info = plain.inner_mut().get_flight_info(descriptor).await.expect("the query starts").into_inner();
        for info in [info, second_info] {
            let mut actual_rows: Vec<String> = read_batches(&mut plain, info)
                .await
                .expect("the rows can be read")
                .iter()
                .flat_map(row_strings)
                .collect();
            actual_rows.sort();
            assert_same(&actual_rows, &expected, time_zone);
        }
    }
    let mut driver = driver(&cluster, "A").await;
    driver.set_header("overlay-tz", "Los Angeles");
    let rejected = driver.execute(statement.to_owned(), None).await.expect_err("the time zone is unknown");
    assert!(rejected.to_string().contains("did you mean America/Los_Angeles?"), "{rejected}");
}

#[tokio::test]
async fn lists_catalogs_schemas_and_tables() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "A").await;
    let info = driver.get_catalogs().await.expect("listing catalogs succeeds");
    assert_eq!(row_strings(&read_batches(&mut driver, info).await.expect("the rows can be read")[0]), ["overlay"]);
    let info = driver.get_db_schemas(CommandGetDbSchemas::default()).await.expect("the schemas are listed");
    assert_eq!(
        row_strings(&read_batches(&mut driver, info).await.expect("the rows can be read")[0]),
        ["overlay|public"]
    );
    let info = driver.get_table_types().await.expect("listing table types succeeds");
    assert_eq!(
        row_strings(&read_batches(&mut driver, info).await.expect("the rows can be read")[0]),
        ["TABLE", "VIEW"]
    );
    let request = CommandGetTables {
        table_name_filter_pattern: Some("obs%".to_owned()),
        include_schema: true,
        ..CommandGetTables::default()
    };
    let info = driver.get_tables(request).await.expect("listing tables succeeds");
    let tables = &read_batches(&mut driver, info).await.expect("the rows can be read")[0];
    assert_eq!(
        tables.column_by_name("table_name").expect("the result has a table_name column").as_string::<i32>().value(0),
        "observations"
    );
    let columns = tables.column_by_name("table_schema").expect("the schemas are listed").as_binary::<i32>().value(0);
    let columns = Schema::try_from(IpcMessage(columns.to_vec().into())).expect("a schema");
    let column_descriptions =
        cluster.query(sql("DESCRIBE observations")).await.expect("DESCRIBE succeeds").ordered_rows;
    assert_eq!(columns.fields().len(), column_descriptions.len());
    for (column, description) in columns.fields().iter().zip(column_descriptions) {
        let [name, remarks] =
            ["TYPE_NAME", "REMARKS"].map(|key| &column.metadata()[&format!("ARROW:FLIGHT:SQL:{key}")]);
        assert!(
            description.starts_with(&format!("{}|{name}|", column.name())) && description.ends_with(remarks),
            "{column}"
        );
    }
    let info = driver.execute("SELECT count(*) FROM observations".to_owned(), None).await.expect("the query starts");
    let result = info.try_decode_schema().expect("a schema");
    assert_eq!(result.field(0).metadata()["ARROW:FLIGHT:SQL:TYPE_NAME"], "BIGINT");
    let info = driver.get_sql_info(Vec::new()).await.expect("GetSqlInfo succeeds");
    assert!(read_batches(&mut driver, info).await.expect("the rows can be read")[0].num_rows() > 50);
}

#[tokio::test]
async fn reflection_lists_services() {
    let cluster = start_pair().await;
    let endpoint =
        Endpoint::from_shared(format!("http://{}", cluster.node("B").address())).expect("the address is valid");
    let mut reflection = ServerReflectionClient::new(endpoint.connect().await.expect("a connection"));
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = ServerReflectionRequest { host: String::new(), message_request };
    let replies = reflection
        .server_reflection_info(futures::stream::iter([request.clone()]))
        .await
        .expect("the request succeeds");
    let reply = replies
        .into_inner()
        .message()
        .await
        .expect("the request succeeds")
        .expect("the server sends a response")
        .message_response;
    let Some(MessageResponse::ListServicesResponse(service_list)) = reply else { panic!("{reply:?}") };
    let names: Vec<&str> = service_list.service.iter().map(|service| service.name.as_str()).collect();
    for name in ["overlay.v1.Overlay", "overlay.v1.Peer", "grpc.health.v1.Health"] {
        assert!(names.contains(&name), "{names:?}");
    }
    // Older tools support only v1alpha, which has identical messages.
    let mut v1alpha_client = tonic::client::Grpc::new(endpoint.connect().await.expect("a connection"));
    v1alpha_client.ready().await.expect("the channel becomes ready");
    let path = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo".parse().expect("the path is valid");
    let codec = tonic_prost::ProstCodec::<_, ServerReflectionResponse>::default();
    let reply = v1alpha_client
        .unary(tonic::Request::new(request), path, codec)
        .await
        .expect("the request succeeds")
        .into_inner();
    assert!(format!("{reply:?}").contains("overlay.v1.Overlay"), "{reply:?}");
}

#[tokio::test]
async fn errors_include_code_and_reason() {
    let cluster = start_pair().await;
    let mut leader = driver(&cluster, "A").await;
    let mut worker = driver(&cluster, "B").await;
    let expect_error = async |driver: &mut Driver, statement: &str| {
        let command = CommandStatementQuery { query: statement.to_owned(), transaction_id: None };
        let descriptor = FlightDescriptor::new_cmd(command.as_any().encode_to_vec());
        driver.inner_mut().get_flight_info(descriptor).await.expect_err(statement)
    };
    let status = expect_error(&mut leader, "SELECT parametre FROM observations").await;
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(
        status.message().contains("did you mean parameter") && status.message().contains("\nQUERY at A"),
        "{status}"
    );
    assert_eq!(expect_error(&mut leader, "EXPLAIN DROP TABLE observations").await.code(), Code::InvalidArgument);
    assert_eq!(expect_error(&mut worker, "SELECT parametre FROM observations").await.message(), status.message());
    leader.set_header("overlay-team", "nobody");
    let rejected = leader.execute("SELECT 1".to_owned(), None).await.expect_err("no such team");
    assert!(rejected.to_string().contains("unknown team"), "{rejected}");
    let garbage = FlightDescriptor::new_cmd(b"\xff\xff\xff".to_vec());
    let status = worker.inner_mut().get_flight_info(garbage).await.expect_err("the descriptor is not a valid command");
    assert_eq!(status.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn cancelled_result_ends_with_error() {
    let cluster = start_pair().await;
    let mut driver = driver(&cluster, "A").await;
    // More data than the server sends ahead to a client that is not reading.
    let large_query =
        format!("SELECT o.* FROM observations AS o CROSS JOIN (VALUES {}) AS times (n)", vec!["(1)"; 100].join(","));
    let info = driver.execute(large_query, None).await.expect("the query starts");
    let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
    let mut messages = driver.inner_mut().do_get(ticket).await.expect("the rows can be read").into_inner();
    messages.message().await.expect("the stream starts with the schema").expect("the stream starts with the schema");
    let request = CancelFlightInfoRequest { info: Some(info) }.encode_to_vec();
    let results = driver.do_action(Action::new("CancelFlightInfo", request)).await.expect("cancellation succeeds");
    let results: Vec<_> = results.try_collect().await.expect("cancellation succeeds");
    let result = CancelFlightInfoResult::decode(results[0].body.clone()).expect("the cancellation result decodes");
    assert_eq!(result.status(), arrow_flight::CancelStatus::Cancelled);
    let outcome = messages.try_collect::<Vec<_>>().await;
    assert!(outcome.is_err(), "{} messages", outcome.map_or(0, |messages| messages.len()));
}

/// Uses the JDBC driver of SQL tools: `OVERLAY_JDBC_JAR=flight-sql-jdbc-driver-18.3.0.jar cargo test jdbc --
/// --ignored`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java, and the JDBC driver of Flight SQL in OVERLAY_JDBC_JAR"]
async fn jdbc_browses_catalogs() {
    let driver = std::env::var("OVERLAY_JDBC_JAR").expect("OVERLAY_JDBC_JAR is the driver's path");
    let cluster = start_pair().await;
    let mut java = tokio::process::Command::new("java");
    // Arrow's memory allocator needs access to `java.nio` internals.
    java.args(["--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", &driver]);
    java.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/jdbc/Browse.java"));
    java.arg(format!("jdbc:arrow-flight-sql://{}/?useEncryption=false", cluster.node("A").address()));
    let output = java.output().await.expect("java is installed");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let lines: Vec<&str> = stdout.lines().collect();
    let count = cluster.oracle.rows.iter().filter(|row| row.text("parameter") == "PM2.5").count();
    for line in ["catalog overlay", "schema public", "type of tables TABLE", "table observations", "column aqi"] {
        assert!(lines.contains(&line), "{line}: {stdout}");
    }
    assert!(lines.contains(&&*format!("count {count}")), "{stdout}");
}
