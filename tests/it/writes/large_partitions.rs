//! Tests that a write rewrites a large partition only if it must.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::DataType;
use overlay_client::tables::UploadCount;
use overlay_cluster::tables::ChangeId;
use overlay_core::row_counts::RowCounts;
use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, TableSchema};
use overlay_storage::Layout;

use super::simulated_table::table_write;
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology};
use crate::support::stored_table::write_cache;

#[tokio::test]
async fn appends_merge_partitions_of_similar_size_and_updates_reach_large_ones() {
    let setup = Setup { topology: TestTopology::Embedded, days: 1, sites: 1, ..Setup::default() };
    let cluster = Cluster::start(setup).await;
    let column = |name| ColumnDef { nullable: false, ..ColumnDef::new(name, DataType::Int64, ColumnRole::Field) };
    let columns = vec![column("id"), column("amount")];
    let definition = TableDefinition { columns, series_key: vec![0], has_unique_key: true, ..Default::default() };
    let schema = TableSchema::new(definition).unwrap();
    let client = cluster.client();
    let mut model = BTreeMap::new();
    let mut change = 0;

    // Writes one amount for a range of ids. Returns the size and id of each partition, in ascending size.
    let mut write = async |ids: Range<i64>, amount: i64| {
        change += 1;
        let mut expected = RowCounts::default();
        for id in ids.clone() {
            match model.insert(id, amount) {
                None => expected.inserted += 1,
                Some(before) if before == amount => expected.unchanged += 1,
                Some(_) => expected.updated += 1,
            }
        }
        let amounts = Arc::new(Int64Array::from_iter_values(ids.clone().map(|_| amount)));
        let ids = Arc::new(Int64Array::from_iter_values(ids));
        let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![ids, amounts]).unwrap();
        let cache = write_cache(&cluster.dir().join(format!("write{change}")), &schema, &rows, 0, Layout::default());
        let request = table_write("large", &cache, ChangeId(change));
        let outcome = client.write_table(&cache, request, &UploadCount::default()).await.unwrap();
        assert_eq!(outcome.summary.written, expected, "write {change}");

        let totals = cluster.query(sql("SELECT count(*), sum(id * amount) FROM large")).await.unwrap().rows;
        let sum: i64 = model.iter().map(|(id, amount)| id * amount).sum();
        assert_eq!(totals, [format!("{}|{sum}", model.len())], "write {change}");
        let tables = client.node().tables().list().await.unwrap();
        let (_, entry) = tables.iter().find(|(name, _)| name == "large").unwrap();
        let partitions = entry.current().unwrap().partitions.iter();
        let mut partitions: Vec<_> = partitions.map(|partition| (partition.rows(), partition.metadata.id)).collect();
        partitions.sort();
        partitions.into_iter().unzip::<_, _, Vec<_>, Vec<_>>()
    };

    // One row more than any append absorbs.
    const LARGE: i64 = (1 << 17) + 1;
    let (_, first) = write(0..LARGE, 1).await;
    let (sizes, ids) = write(LARGE..LARGE + 10, 2).await;
    assert_eq!((sizes, ids[1]), (vec![10, LARGE as u64], first[0]));
    let (sizes, ids) = write(LARGE + 10..LARGE + 15, 3).await;
    assert_eq!((sizes, ids[1]), (vec![15, LARGE as u64], first[0]));
    assert_eq!(write(5..9, 1).await.1, ids, "rows that are unchanged rewrite nothing");

    // This updates rows of both partitions, and inserts some.
    let (sizes, ids) = write(LARGE - 3..LARGE + 20, 4).await;
    assert!(sizes == [20, LARGE as u64] && ids[1] != first[0], "{sizes:?}");
    assert_eq!(write(LARGE..2 * LARGE, 5).await.0, [2 * LARGE as u64]);
}
