//! Tests that exported CSV files parse back to the same rows.

use overlay_core::{Date, DateRange};
use overlay_ingest::{CsvExporter, Dataset, encode_date, parse_date};
use overlay_storage::{Error, Layout, PartitionReplica};

use crate::tree::Tree;

#[test]
fn csv_export_round_trips() {
    let tree = Tree::generated(2, 30);
    let edge_cases = [
        r#""0.1","-179.99999999999997","2020-08-12T05:30","CO","1e-7","PPM","-999","-999","-999","the ""Hill"", west","a,b","1","é""#,
        r#""-0.30000000000000004","7","2020-08-12T05:00","SO2","-0.4","PPB","123456789.125","-3","2"," ","","","840""#,
    ];
    tree.write("20200812/20200812-05.csv", edge_cases.join("\n") + "\n");
    let dataset = tree.dataset();
    let dir = tree.dir.path().join("out");
    let export = CsvExporter::create(&dir).unwrap();
    let dates: Vec<Date> = dataset.dates(DateRange::ALL).collect();
    let replicas: Vec<PartitionReplica> = dates.iter().map(|date| encode_date(&dataset, *date).unwrap()).collect();
    for replica in &replicas {
        export.add(replica).unwrap();
    }
    assert!(Dataset::open(&dir).is_err(), "the dataset must not be visible before the commit");
    export.commit().unwrap();
    let exported_dataset = Dataset::open(&dir).unwrap();
    assert_eq!(exported_dataset.dates(DateRange::ALL).collect::<Vec<_>>(), dates);
    assert_eq!(exported_dataset.files(dates[0]).len(), dataset.files(dates[0]).len());
    for (date, replica) in dates.iter().zip(&replicas) {
        let parsed = parse_date(&exported_dataset, *date, Layout::default()).unwrap();
        assert!(parsed.rejects.is_empty(), "{:?}", parsed.rejects);
        assert_eq!(parsed.partition.batch, replica.rows().unwrap(), "{date}");
    }
    assert_eq!(replicas[2].rows().unwrap().num_rows(), 2);
    assert!(matches!(CsvExporter::create(&dir), Err(Error::NotEmpty(_))));
    drop(CsvExporter::create(&tree.dir.path().join("other")).unwrap());
    assert!(!tree.dir.path().join("other").exists());
}
