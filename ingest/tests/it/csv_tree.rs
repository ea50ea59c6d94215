//! What is written as CSV is read as the same rows.

use overlay_core::{Date, DateRange};
use overlay_ingest::{CsvTree, Dataset, Error, Layout, PartitionCopy, parse_date};

use crate::tree::Tree;

#[test]
fn rows_written_as_csv_are_the_same_when_they_are_read() {
    let tree = Tree::generated(2, 30);
    let odd = [
        r#""0.1","-179.99999999999997","2020-08-12T05:30","CO","1e-7","PPM","-999","-999","-999","the ""Hill"", west","a,b","1","é""#,
        r#""-0.30000000000000004","7","2020-08-12T05:00","SO2","-0.4","PPB","123456789.125","-3","2"," ","","","840""#,
    ];
    tree.write("20200812/20200812-05.csv", odd.join("\n") + "\n");
    let dataset = tree.dataset();
    let folder = tree.folder.path().join("out");
    let out = CsvTree::create(&folder).unwrap();
    let dates: Vec<Date> = dataset.dates(DateRange::ALL).collect();
    let copies: Vec<PartitionCopy> = dates.iter().map(|date| PartitionCopy::of_csv(&dataset, *date).unwrap()).collect();
    for copy in &copies {
        out.add(copy).unwrap();
    }
    assert!(Dataset::open(&folder).is_err(), "nothing is there before all of it is");
    out.commit().unwrap();
    let read = Dataset::open(&folder).unwrap();
    assert_eq!(read.dates(DateRange::ALL).collect::<Vec<_>>(), dates);
    assert_eq!(read.files(dates[0]).len(), dataset.files(dates[0]).len());
    for (date, copy) in dates.iter().zip(&copies) {
        let parsed = parse_date(&read, *date, Layout::default()).unwrap();
        assert!(parsed.rejects.is_empty(), "{:?}", parsed.rejects);
        assert_eq!(parsed.partition.batch, copy.rows().unwrap(), "{date}");
    }
    assert_eq!(copies[2].rows().unwrap().num_rows(), 2);
    assert!(matches!(CsvTree::create(&folder), Err(Error::NotEmpty(_))));
    drop(CsvTree::create(&tree.folder.path().join("other")).unwrap());
    assert!(!tree.folder.path().join("other").exists());
}
