//! Tests several datasets with the same schema and overlapping dates in one cluster. They can be queried separately or
//! together, and changing one does not affect the others.

use std::fs;
use std::path::Path;
use std::time::Duration;

use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::status::NodeStatus;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_node::query::local::LocalQueryEngine;
use serde_json::json;

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TEST_LAYOUT, ingest, parse_config, wait_until};
use crate::support::oracle::{Oracle, OracleQuery};

const PM25_QUERY: OracleQuery = OracleQuery {
    parameter: Some("PM2.5"),
    min: None,
    max: None,
    dates: None,
    bbox: None,
    columns: &["utc", "concentration"],
};

/// Generates 42 days of data that start on the same day as the first dataset. The last day belongs to no team.
fn write_second_dataset(root: &Path, seed: u64) {
    let options = GenerateOptions {
        days: 42,
        sites: 5,
        seed,
        from: "20200815".parse().expect("the date is valid"),
        ..GenerateOptions::default()
    };
    let staging = root.with_extension("made");
    generate(&staging, &options).expect("the dataset can be generated");
    if root.exists() {
        fs::remove_dir_all(root.join("data")).expect("the directory can be removed");
        fs::rename(staging.join("data"), root.join("data")).expect("the directory can be renamed");
        fs::remove_dir_all(staging).expect("the directory can be removed");
    } else {
        fs::rename(staging, root).expect("the directory can be renamed");
    }
    ingest(root, TEST_LAYOUT);
}

/// Builds a range query on the given table.
pub fn range_on_table(table: &str, query: &OracleQuery) -> QuerySpec {
    let mut spec = range(query);
    if let QueryKind::Range(filter) = &mut spec.kind {
        filter.table = Some(table.to_owned());
    }
    spec
}

fn expected_rows(oracle: &Oracle) -> Vec<String> {
    let is_assigned = |date: &str| date <= "2020-09-24";
    let rows = oracle.matching(&PM25_QUERY).filter(|row| is_assigned(&row.date));
    let mut row_strings: Vec<String> = rows.map(|row| row.canonical(PM25_QUERY.columns())).collect();
    row_strings.sort();
    row_strings
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn each_dataset_is_queried_by_its_table_name() {
    let mut cluster = Cluster::prepare(&Setup::default());
    let root = cluster.dir().join("other");
    write_second_dataset(&root, 8);
    let mut config_json = cluster.config_json.clone();
    let first_dataset = config_json["dataset"].take();
    config_json.as_object_mut().expect("the configuration is a JSON object").remove("dataset");
    config_json["datasets"] = json!([first_dataset, { "name": "other", "root": root, "table": "other" }]);
    cluster.configure(config_json.clone());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;

    let first_rows = expected_rows(&cluster.oracle);
    let second_rows = expected_rows(&Oracle::read(&root));
    assert_ne!(first_rows, second_rows);
    let result = cluster.query(range(&PM25_QUERY)).await.expect("the first dataset is the default");
    assert_eq!((result.rows, result.footer.coverage.partitions), (first_rows.clone(), 12));
    assert!(result.footer.coverage.unassigned_days.is_empty(), "the other dataset's unassigned days are not reported");
    let result = cluster.query(range_on_table("other", &PM25_QUERY)).await.expect("the second dataset can be queried");
    assert_eq!((result.rows, result.footer.coverage.partitions), (second_rows.clone(), 41));
    let unassigned = &result.footer.coverage.unassigned_days;
    assert_eq!((unassigned.len(), unassigned[0].table.as_deref()), (1, Some("other")), "{unassigned:?}");
    let failure = cluster.query(range_on_table("third", &PM25_QUERY)).await.err().expect("the table does not exist");
    assert!(failure.message.contains("the valid names are observations, other"), "{failure}");

    let pm_filter = "WHERE parameter = 'PM2.5'";
    let cases = [
        (format!("SELECT count(*) FROM observations {pm_filter}"), first_rows.len(), 12),
        (format!("SELECT count(*) FROM other {pm_filter}"), second_rows.len(), 41),
        (format!("SELECT count(utc) FROM other {pm_filter}"), second_rows.len(), 41),
        (
            format!(
                "SELECT count(*) FROM (SELECT utc FROM observations {pm_filter} UNION ALL SELECT utc FROM other {pm_filter})"
            ),
            first_rows.len() + second_rows.len(),
            53,
        ),
    ];
    let local_config = parse_config(&config_json);
    let local_engine =
        tokio::task::spawn_blocking(move || LocalQueryEngine::open(&local_config, overlay_air_quality::extension()))
            .await
            .expect("the task does not panic")
            .expect("the local engine opens");
    // Run each statement twice to exercise the plan cache.
    for (statement, count, partitions) in cases.iter().chain(&cases) {
        let result = cluster.query(sql(statement)).await.unwrap_or_else(|failure| panic!("{statement}: {failure}"));
        assert_eq!(
            (result.rows, result.footer.coverage.partitions),
            (vec![count.to_string()], *partitions),
            "{statement}"
        );
        let kind = QueryKind::Sql(statement.clone());
        let footer =
            local_engine.query(&kind, None, Duration::from_secs(30), |_, _| Ok(())).await.expect("the query succeeds");
        assert_eq!(footer.coverage.partitions, *partitions, "{statement}");
    }

    // Reingesting the second dataset replaces its partitions and none of the first's.
    let before = partition_ids_by_table(&cluster.status("A").await);
    write_second_dataset(&root, 9);
    let second_rows = expected_rows(&Oracle::read(&root));
    wait_until("queries return the new version", async || {
        match cluster.query(range_on_table("other", &PM25_QUERY)).await {
            Ok(result) if result.rows == second_rows => Ok(()),
            other => Err(format!("{:?}", other.map(|result| result.rows.len()))),
        }
    })
    .await;
    wait_until("the old partitions are released", async || {
        let stored: usize = ["B", "C", "D", "E", "F"].iter().map(|id| cluster.stored_dates(id).len()).sum();
        if stored == 53 { Ok(()) } else { Err(format!("{stored} partitions are stored")) }
    })
    .await;
    assert_eq!(
        cluster.query(range(&PM25_QUERY)).await.expect("the first dataset can still be queried").rows,
        first_rows
    );
    let after = partition_ids_by_table(&cluster.status("A").await);
    assert_eq!((&after.0, after.1 == before.1), (&before.0, false));
}

/// Returns the partition ids of the first dataset and of the second.
fn partition_ids_by_table(status: &NodeStatus) -> (Vec<String>, Vec<String>) {
    let (first, second): (Vec<_>, Vec<_>) =
        status.partitions.iter().partition(|partition| partition.table == "observations");
    let names = |partitions: Vec<&overlay_core::api::status::PartitionStatus>| {
        partitions.into_iter().map(|partition| partition.partition.clone()).collect()
    };
    (names(first), names(second))
}
