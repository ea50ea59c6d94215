//! What drivers of Flight SQL get: the rows and columns that our own client gets, tables to browse, and an error for an
//! answer that breaks off.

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
use crate::support::cluster::{Cluster, Graph, Setup, until};
use crate::support::oracle::Row;
use crate::support::rows::{assert_same, texts};

pub type Driver = FlightSqlServiceClient<Channel>;

async fn pair() -> Cluster {
    Cluster::start(Setup { graph: Graph::Pair, ..Setup::default() }).await
}

async fn driver(cluster: &Cluster, id: &str) -> Driver {
    connect(cluster.node(id).address()).await
}

pub async fn connect(address: &str) -> Driver {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    Driver::new(endpoint.connect().await.expect("a connection"))
}

async fn read(driver: &mut Driver, info: FlightInfo) -> Result<Vec<RecordBatch>, FlightError> {
    let promised = info.clone().try_decode_schema().expect("a schema");
    let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
    let batches: Vec<RecordBatch> = driver.do_get(ticket).await?.try_collect().await?;
    // Drivers refuse rows with other columns, nullability included.
    batches.iter().for_each(|batch| assert_eq!(*batch.schema(), promised));
    Ok(batches)
}

async fn rows(driver: &mut Driver, statement: &str) -> Vec<String> {
    let info = driver.execute(statement.to_owned(), None).await.expect(statement);
    let mut rows: Vec<String> = read(driver, info).await.expect(statement).iter().flat_map(texts).collect();
    rows.sort();
    rows
}

#[tokio::test]
async fn a_driver_gets_the_rows_that_our_client_gets() {
    let cluster = pair().await;
    let mut plain = driver(&cluster, "A").await;
    let mut coded = driver(&cluster, "A").await;
    coded.set_header("overlay-dictionaries", "true");
    // A node that does not lead asks the Leader.
    let mut forwarded = driver(&cluster, "B").await;
    for statement in [
        "SELECT * FROM observations WHERE concentration BETWEEN 5 AND 35",
        "SELECT parameter, avg(concentration), max(utc) FROM \"overlay\".\"public\".\"observations\" GROUP BY parameter",
        "SELECT site_name FROM observations WHERE aqi = -7",
        "SELECT count(*), NULL, 'x' || 1 FROM observations",
    ] {
        let expected = cluster.ask(sql(statement)).await.expect(statement).rows;
        assert_same(&rows(&mut plain, statement).await, &expected, statement);
        assert_same(&rows(&mut coded, statement).await, &expected, statement);
        assert_same(&rows(&mut forwarded, statement).await, &expected, statement);
    }
    let info = plain.execute("SELECT parameter FROM observations".to_owned(), None).await.expect("started");
    assert_eq!(info.try_decode_schema().expect("a schema").field(0).data_type(), &DataType::Utf8);
    let info = coded.execute("SELECT parameter FROM observations".to_owned(), None).await.expect("started");
    let schema = info.try_decode_schema().expect("a schema");
    assert!(matches!(schema.field(0).data_type(), DataType::Dictionary(..)), "{schema}");
}

#[tokio::test]
async fn the_last_rows_say_how_the_answer_ended() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "A").await;
    for statement in ["SELECT aqi FROM observations", "SELECT aqi FROM observations WHERE aqi = -7"] {
        let info = driver.execute(statement.to_owned(), None).await.expect("started");
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
        let messages = driver.inner_mut().do_get(ticket).await.expect("rows").into_inner();
        let messages: Vec<_> = messages.try_collect().await.expect(statement);
        let (last, others) = messages.split_last().expect("a schema, and an end");
        assert!(others.iter().all(|message| message.app_metadata.is_empty()), "{statement}");
        let end: Value = serde_json::from_slice(&last.app_metadata).expect("JSON");
        let expected = cluster.ask(sql(statement)).await.expect("answered").rows.len();
        assert_eq!((&end["status"], &end["rows"]), (&"ready".into(), &expected.into()), "{end}");
    }
}

/// A long answer that is there has several places to read it, each as often as need be.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_of_an_answer_are_read_at_the_same_time_and_again() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "B").await;
    driver.set_header("overlay-max-endpoints", "3");
    let times = 200_000 / cluster.oracle.rows.len() + 1;
    let many = format!(
        "SELECT o.aqi, o.site_name FROM observations AS o CROSS JOIN (VALUES {}) AS times (n)",
        vec!["(1)"; times].join(",")
    );
    let mut info = driver.execute(many, None).await.expect("started");
    // It may not be there to its end yet.
    while info.endpoint.len() < 2 {
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket").ticket;
        let mut request = tonic::Request::new(FlightDescriptor::new_cmd(ticket));
        request.metadata_mut().insert("overlay-max-endpoints", 3_u64.into());
        let polled = driver.inner_mut().poll_flight_info(request).await.expect("it runs");
        info = polled.into_inner().info.expect("what is there");
    }
    let all = (times * cluster.oracle.rows.len()) as i64;
    assert_eq!((info.total_records, info.endpoint.len()), (all, 3));
    let tickets: Vec<_> = info.endpoint.iter().map(|endpoint| endpoint.ticket.clone().expect("a ticket")).collect();
    // Somebody who reads one and goes away ends nothing.
    let mut left = driver.inner_mut().do_get(tickets[0].clone()).await.expect("rows").into_inner();
    left.message().await.expect("the schema").expect("the schema");
    drop(left);
    let parts = tickets.iter().map(|ticket| {
        let (mut driver, ticket) = (driver.clone(), ticket.clone());
        async move {
            let rows: Vec<RecordBatch> = driver.do_get(ticket).await?.try_collect().await?;
            Ok::<_, FlightError>(rows.iter().map(|batch| batch.num_rows() as i64).sum::<i64>())
        }
    });
    let parts = futures::future::try_join_all(parts).await.expect("all parts");
    assert!(parts.iter().all(|rows| *rows > 0) && parts.iter().sum::<i64>() == all, "{parts:?} of {all}");
    let again: Vec<RecordBatch> =
        driver.do_get(tickets[1].clone()).await.expect("rows").try_collect().await.expect("once more");
    assert_eq!(again.iter().map(|batch| batch.num_rows() as i64).sum::<i64>(), parts[1]);
}

/// flightsql-dbapi reads only the first endpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returns_one_endpoint_unless_more_are_requested() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "A").await;
    let times = 100_000 / cluster.oracle.rows.len() + 1;
    let many =
        format!("SELECT aqi FROM observations CROSS JOIN (VALUES {}) AS times (n)", vec!["(1)"; times].join(","));
    let mut info = driver.execute(many, None).await.expect("started");
    // Only a complete result could be divided.
    while info.total_records < 0 {
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket").ticket;
        let polled = driver.inner_mut().poll_flight_info(FlightDescriptor::new_cmd(ticket)).await.expect("it runs");
        info = polled.into_inner().info.expect("what is there");
    }
    assert_eq!(info.endpoint.len(), 1);
    let rows: usize = read(&mut driver, info).await.expect("rows").iter().map(RecordBatch::num_rows).sum();
    assert_eq!(rows, times * cluster.oracle.rows.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_can_be_read_again_until_it_expires() {
    let limits = serde_json::json!({ "threads": 1, "idle_s": 3 });
    let cluster = Cluster::start(Setup { graph: Graph::Pair, limits, ..Setup::default() }).await;
    // The second result is too long to be sent ahead, so its first stream is dropped in the middle.
    let long = format!("SELECT concat(full_aqs_id, '{}') FROM observations LIMIT 4000", "x".repeat(3_000));
    let mut last = None;
    for (node, statement) in [("A", "SELECT random()"), ("B", "SELECT random()"), ("A", &long), ("B", &long)] {
        let mut driver = driver(&cluster, node).await;
        let info = driver.execute(statement.to_owned(), None).await.expect("started");
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
        let mut dropped = driver.inner_mut().do_get(ticket).await.expect("rows").into_inner();
        dropped.message().await.expect("the schema").expect("the schema");
        drop(dropped);
        let mut reads = Vec::new();
        for _ in 0..2 {
            let batches = read(&mut driver, info.clone()).await.expect("the ticket is valid");
            reads.push(batches.iter().flat_map(texts).collect::<Vec<_>>());
        }
        assert!(!reads[0].is_empty() && reads[0] == reads[1]);
        last = Some((driver, info));
    }
    until("the results expire", async || match cluster.metrics().await.results {
        0 => Ok(()),
        held => Err(format!("{held} results")),
    })
    .await;
    let (mut driver, info) = last.expect("a ticket");
    let expired = read(&mut driver, info).await.expect_err("it has expired");
    assert!(matches!(&expired, FlightError::Tonic(status) if status.code() == Code::NotFound), "{expired}");
}

/// The rows of a ticket from a chunk on, up to the first place where they can be resumed, and that place.
async fn up_to_a_mark(driver: &mut Driver, ticket: &Ticket, from_chunk: u64) -> (Vec<String>, Option<u64>) {
    let mut request = tonic::Request::new(ticket.clone());
    request.metadata_mut().insert("overlay-from-chunk", from_chunk.into());
    let messages = driver.inner_mut().do_get(request).await.expect("rows").into_inner();
    let mut messages = FlightDataDecoder::new(messages.map_err(FlightError::from));
    let mut rows = Vec::new();
    loop {
        let message = messages.try_next().await.expect("rows").expect("the last ones say that they are");
        if let DecodedPayload::RecordBatch(batch) = &message.payload {
            rows.extend(texts(batch));
        }
        if !message.app_metadata().is_empty() {
            let said: Value = serde_json::from_slice(&message.app_metadata()).expect("JSON");
            return (rows, said["next_chunk"].as_u64());
        }
    }
}

/// A reader loses its stream wherever it can go on, and has every row once in the end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_is_resumed_by_chunk() {
    let cluster = pair().await;
    // Long texts, so that rows which are too few for several tickets take several messages.
    let times: Vec<String> = (0..=40_000 / cluster.oracle.rows.len()).map(|n| format!("({n})")).collect();
    let statement = format!(
        "SELECT parameter, concat(n, full_aqs_id, utc, parameter, site_name, utc, n) \
         FROM observations CROSS JOIN (VALUES {}) AS times (n)",
        times.join(",")
    );
    let expected = cluster.ask(sql(&statement)).await.expect("answered").rows;
    for (node, dictionaries) in [("A", "false"), ("B", "true")] {
        let mut driver = driver(&cluster, node).await;
        driver.set_header("overlay-dictionaries", dictionaries);
        let info = driver.execute(statement.clone(), None).await.expect("started");
        let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
        let (mut rows, mut streams, mut next) = (Vec::new(), 0, Some(0));
        while let Some(from_chunk) = next {
            let (more, mark) = up_to_a_mark(&mut driver, &ticket, from_chunk).await;
            rows.extend(more);
            (streams, next) = (streams + 1, mark);
        }
        assert!(streams > 1, "all came at once");
        rows.sort();
        assert_same(&rows, &expected, node);
    }
    let mut driver = driver(&cluster, "A").await;
    let info = driver.execute("SELECT 1".to_owned(), None).await.expect("started");
    for past in ["1", "2", &u64::MAX.to_string()] {
        driver.set_header("overlay-from-chunk", past);
        let refused = read(&mut driver, info.clone()).await.expect_err("there is one chunk");
        assert!(refused.to_string().contains("PAST_THE_END"), "{past}: {refused}");
    }
}

#[tokio::test]
async fn values_take_the_places_of_parameters() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "A").await;
    let statement = "SELECT count(*) FROM observations WHERE parameter = ? AND concentration >= ?";
    let mut prepared = driver.prepare(statement.to_owned(), None).await.expect("prepared");
    assert_eq!(prepared.parameter_schema().expect("a schema").fields().len(), 2);
    assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &DataType::Int64);
    assert!(prepared.execute().await.is_err(), "no values were given");
    for (parameter, least) in [("PM2.5", 12.5), ("OZONE", 0.0), ("' OR 1 = 1 --", 0.0)] {
        let values: [(&str, ArrayRef); 2] = [
            ("parameter", Arc::new(StringArray::from(vec![parameter]))),
            ("least", Arc::new(Float64Array::from(vec![least]))),
        ];
        prepared.set_parameters(RecordBatch::try_from_iter(values).expect("a row")).expect("set");
        let info = prepared.execute().await.expect(parameter);
        let counted = read(&mut driver, info).await.expect(parameter)[0].column(0).as_primitive::<Int64Type>().value(0);
        let matches = |row: &&Row| {
            row.text("parameter") == parameter && row.number("concentration").is_some_and(|measured| measured >= least)
        };
        assert_eq!(counted, cluster.oracle.rows.iter().filter(matches).count() as i64, "{parameter}");
    }
    prepared.close().await.expect("closed");
}

#[tokio::test]
async fn infers_parameter_types_from_expressions() {
    use DataType::{Date32, Float64, Int16, Int32, Int64, Utf8};
    let cluster = pair().await;
    // B forwards to the Leader.
    let mut driver = driver(&cluster, "B").await;
    let instant = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    for (rest, expected) in [
        ("WHERE utc::date = ?", vec![Date32]),
        ("WHERE extract(hour FROM utc) = ?", vec![Float64]),
        ("HAVING count(*) > ?", vec![Int64]),
        ("WHERE ? < concentration AND utc < ?", vec![Float64, instant]),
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
        let prepared = driver.prepare(format!("SELECT count(*) FROM observations {rest}"), None).await.expect(rest);
        let parameters = prepared.parameter_schema().expect("a schema").fields();
        assert_eq!(parameters.iter().map(|field| field.data_type().clone()).collect::<Vec<_>>(), expected, "{rest}");
        assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &Int64, "{rest}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn time_zone_header_applies_to_statements_and_prepared_statements() {
    let with_cache = |text: &mut Value| text["host_cache"] = serde_json::json!({ "bytes_max": "64MiB" });
    let cluster = Cluster::start_changed(Setup { graph: Graph::Pair, ..Setup::default() }, with_cache).await;
    let statement = "SELECT utc FROM observations WHERE utc::date = DATE '2020-08-20'";
    let times = |is_wanted: fn(&Row) -> bool| {
        let wanted = cluster.oracle.rows.iter().filter(|row| is_wanted(row));
        let mut times: Vec<String> = wanted.map(|row| row.text("utc").to_owned()).collect();
        times.sort();
        times
    };
    let zones = [("UTC", times(|row| row.date == "20200820")), ("America/Los_Angeles", times(Row::is_of_local_day))];
    for (zone, expected) in zones {
        // B forwards to the Leader.
        let mut driver = driver(&cluster, "B").await;
        driver.set_header("overlay-tz", zone);
        assert_same(&rows(&mut driver, statement).await, &expected, zone);
        let mut prepared = driver.prepare(statement.to_owned(), None).await.expect("prepared");
        let instant = DataType::Timestamp(TimeUnit::Second, Some(zone.into()));
        assert_eq!(prepared.dataset_schema().expect("a schema").field(0).data_type(), &instant);
        let info = prepared.execute().await.expect("started");
        // The handle keeps the zone for a call without the header.
        let mut plain = connect(cluster.node("B").address()).await;
        let descriptor = info.flight_descriptor.clone().expect("a descriptor");
        let again = plain.inner_mut().get_flight_info(descriptor).await.expect("started").into_inner();
        for info in [info, again] {
            let mut found: Vec<String> = read(&mut plain, info).await.expect("rows").iter().flat_map(texts).collect();
            found.sort();
            assert_same(&found, &expected, zone);
        }
    }
    let mut driver = driver(&cluster, "A").await;
    driver.set_header("overlay-tz", "Los Angeles");
    let rejected = driver.execute(statement.to_owned(), None).await.expect_err("an unknown zone");
    assert!(rejected.to_string().contains("did you mean America/Los_Angeles?"), "{rejected}");
}

#[tokio::test]
async fn tools_find_the_tables() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "A").await;
    let info = driver.get_catalogs().await.expect("catalogs");
    assert_eq!(texts(&read(&mut driver, info).await.expect("rows")[0]), ["overlay"]);
    let info = driver.get_db_schemas(CommandGetDbSchemas::default()).await.expect("schemas");
    assert_eq!(texts(&read(&mut driver, info).await.expect("rows")[0]), ["overlay|public"]);
    let info = driver.get_table_types().await.expect("types of tables");
    assert_eq!(texts(&read(&mut driver, info).await.expect("rows")[0]), ["TABLE"]);
    let asked = CommandGetTables {
        table_name_filter_pattern: Some("obs%".to_owned()),
        include_schema: true,
        ..CommandGetTables::default()
    };
    let info = driver.get_tables(asked).await.expect("tables");
    let tables = &read(&mut driver, info).await.expect("rows")[0];
    assert_eq!(tables.column_by_name("table_name").expect("names").as_string::<i32>().value(0), "observations");
    let columns = tables.column_by_name("table_schema").expect("schemas").as_binary::<i32>().value(0);
    let columns = Schema::try_from(IpcMessage(columns.to_vec().into())).expect("a schema");
    let described = cluster.ask(sql("DESCRIBE observations")).await.expect("described").in_order;
    assert_eq!(columns.fields().len(), described.len());
    for (column, described) in columns.fields().iter().zip(described) {
        let [name, remarks] =
            ["TYPE_NAME", "REMARKS"].map(|key| &column.metadata()[&format!("ARROW:FLIGHT:SQL:{key}")]);
        assert!(
            described.starts_with(&format!("{}|{name}|", column.name())) && described.ends_with(remarks),
            "{column}"
        );
    }
    let info = driver.execute("SELECT count(*) FROM observations".to_owned(), None).await.expect("started");
    let result = info.try_decode_schema().expect("a schema");
    assert_eq!(result.field(0).metadata()["ARROW:FLIGHT:SQL:TYPE_NAME"], "BIGINT");
    let info = driver.get_sql_info(Vec::new()).await.expect("what it can do");
    assert!(read(&mut driver, info).await.expect("rows")[0].num_rows() > 50);
}

#[tokio::test]
async fn tools_find_the_calls() {
    let cluster = pair().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node("B").address())).expect("an address");
    let mut reflection = ServerReflectionClient::new(endpoint.connect().await.expect("a connection"));
    let message_request = Some(MessageRequest::ListServices(String::new()));
    let request = ServerReflectionRequest { host: String::new(), message_request };
    let replies = reflection.server_reflection_info(futures::stream::iter([request.clone()])).await.expect("answered");
    let reply = replies.into_inner().message().await.expect("answered").expect("a reply").message_response;
    let Some(MessageResponse::ListServicesResponse(found)) = reply else { panic!("{reply:?}") };
    let names: Vec<&str> = found.service.iter().map(|service| service.name.as_str()).collect();
    for name in ["overlay.v1.Overlay", "overlay.v1.Peer", "grpc.health.v1.Health"] {
        assert!(names.contains(&name), "{names:?}");
    }
    // Older tools know only the version before, whose messages are the same.
    let mut older = tonic::client::Grpc::new(endpoint.connect().await.expect("a connection"));
    older.ready().await.expect("ready");
    let path = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo".parse().expect("a path");
    let codec = tonic_prost::ProstCodec::<_, ServerReflectionResponse>::default();
    let reply = older.unary(tonic::Request::new(request), path, codec).await.expect("answered").into_inner();
    assert!(format!("{reply:?}").contains("overlay.v1.Overlay"), "{reply:?}");
}

#[tokio::test]
async fn what_fails_says_why() {
    let cluster = pair().await;
    let mut leader = driver(&cluster, "A").await;
    let mut worker = driver(&cluster, "B").await;
    let ask = async |driver: &mut Driver, statement: &str| {
        let command = CommandStatementQuery { query: statement.to_owned(), transaction_id: None };
        let descriptor = FlightDescriptor::new_cmd(command.as_any().encode_to_vec());
        driver.inner_mut().get_flight_info(descriptor).await.expect_err(statement)
    };
    let status = ask(&mut leader, "SELECT parametre FROM observations").await;
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(
        status.message().contains("did you mean parameter") && status.message().contains("\nQUERY at A"),
        "{status}"
    );
    assert_eq!(ask(&mut leader, "DROP TABLE observations").await.code(), Code::InvalidArgument);
    assert_eq!(ask(&mut worker, "SELECT parametre FROM observations").await.message(), status.message());
    leader.set_header("overlay-team", "nobody");
    let refused = leader.execute("SELECT 1".to_owned(), None).await.expect_err("no such team");
    assert!(refused.to_string().contains("there is no team"), "{refused}");
    let rubbish = FlightDescriptor::new_cmd(b"\xff\xff\xff".to_vec());
    let status = worker.inner_mut().get_flight_info(rubbish).await.expect_err("no command");
    assert_eq!(status.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_cancelled_answer_ends_with_an_error() {
    let cluster = pair().await;
    let mut driver = driver(&cluster, "A").await;
    // More than is sent ahead to somebody who does not read.
    let many =
        format!("SELECT o.* FROM observations AS o CROSS JOIN (VALUES {}) AS times (n)", vec!["(1)"; 100].join(","));
    let info = driver.execute(many, None).await.expect("started");
    let ticket = info.endpoint[0].ticket.clone().expect("a ticket");
    let mut messages = driver.inner_mut().do_get(ticket).await.expect("rows").into_inner();
    messages.message().await.expect("the schema").expect("the schema");
    let request = CancelFlightInfoRequest { info: Some(info) }.encode_to_vec();
    let results = driver.do_action(Action::new("CancelFlightInfo", request)).await.expect("cancelled");
    let results: Vec<_> = results.try_collect().await.expect("cancelled");
    let result = CancelFlightInfoResult::decode(results[0].body.clone()).expect("a result");
    assert_eq!(result.status(), arrow_flight::CancelStatus::Cancelled);
    let ended = messages.try_collect::<Vec<_>>().await;
    assert!(ended.is_err(), "{} messages", ended.map_or(0, |messages| messages.len()));
}

/// With the driver that SQL tools have: `OVERLAY_JDBC_JAR=flight-sql-jdbc-driver-18.3.0.jar cargo test jdbc -- --ignored`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java, and the JDBC driver of Flight SQL in OVERLAY_JDBC_JAR"]
async fn jdbc_browses_catalogs() {
    let driver = std::env::var("OVERLAY_JDBC_JAR").expect("OVERLAY_JDBC_JAR is the driver's path");
    let cluster = pair().await;
    let mut java = tokio::process::Command::new("java");
    // Arrow's memory wants to see that of Java.
    java.args(["--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", &driver]);
    java.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/jdbc/Browse.java"));
    java.arg(format!("jdbc:arrow-flight-sql://{}/?useEncryption=false", cluster.node("A").address()));
    let ended = java.output().await.expect("java is there");
    let (found, said) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success(), "{said}");
    let lines: Vec<&str> = found.lines().collect();
    let count = cluster.oracle.rows.iter().filter(|row| row.text("parameter") == "PM2.5").count();
    for line in ["catalog overlay", "schema public", "type of tables TABLE", "table observations", "column aqi"] {
        assert!(lines.contains(&line), "{line}: {found}");
    }
    assert!(lines.contains(&&*format!("count {count}")), "{found}");
}
