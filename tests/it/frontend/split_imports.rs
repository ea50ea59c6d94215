//! Tests that a table depends neither on how its rows are divided into files, nor on their order or route.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use arrow_flight::sql::CommandStatementIngest;
use arrow_flight::sql::TableExistsOption::Append;
use arrow_flight::sql::TableNotExistOption::Create;
use fastrand::Rng;

use super::uploads::{Fixture, command, counts};
use crate::membership::simulation::seeds;

/// The first two columns are the time and the sensor, and together identify a row.
const NAMES: [&str; 7] = ["t", "sensor", "a", "b", "c", "d", "e"];

/// The text of a value, and the narrowest type that holds it.
type Cell = Option<(String, DataType)>;

/// Some rows and columns of a table.
struct Piece<'a> {
    rows: &'a [Vec<Cell>],
    columns: Vec<usize>,
}

fn random_rows(rng: &mut Rng) -> Vec<Vec<Cell>> {
    let kinds: Vec<u8> = NAMES[2..].iter().map(|_| rng.u8(..6)).collect();
    let row = |index: usize| {
        let mut row = vec![Some(random_time(rng, index)), Some((format!("s{}", rng.u8(..3)), DataType::Utf8))];
        row.extend(kinds.iter().map(|kind| (index == 0 || rng.bool()).then(|| random_value(rng, *kind))));
        row
    };
    (0..12).map(row).collect()
}

fn random_time(rng: &mut Rng, index: usize) -> (String, DataType) {
    let date = format!("{}-03-{:02}", rng.u32(2019..2022), index + 1);
    let timestamp = |unit| DataType::Timestamp(unit, Some("UTC".into()));
    match rng.u8(..12) {
        0 => (format!("{date}T01:02:03.000000004Z"), timestamp(TimeUnit::Nanosecond)),
        1..5 => (format!("{date}T01:02:03Z"), timestamp(TimeUnit::Microsecond)),
        _ => (date, DataType::Date32),
    }
}

fn random_value(rng: &mut Rng, kind: u8) -> (String, DataType) {
    match kind {
        0 => (rng.bool().to_string(), DataType::Boolean),
        1 => (format!("w{}", rng.u8(..4)), DataType::Utf8),
        2 => random_time(rng, 0),
        _ if rng.u8(..4) == 0 => (format!("{}.1", rng.i32(-9..200)), DataType::Float64),
        _ => (rng.i32(-9..200).to_string(), DataType::Int64),
    }
}

impl Piece<'_> {
    fn csv(&self) -> String {
        let header = self.columns.iter().map(|column| NAMES[*column]).collect::<Vec<_>>().join(",");
        let line = |row: &Vec<Cell>| {
            self.columns
                .iter()
                .map(|column| row[*column].as_ref().map_or("", |(text, _)| text))
                .collect::<Vec<_>>()
                .join(",")
        };
        [header].into_iter().chain(self.rows.iter().map(line)).map(|line| line + "\n").collect()
    }

    fn json(&self) -> String {
        let line = |row: &Vec<Cell>| {
            let members = self.columns.iter().map(|column| match &row[*column] {
                None => format!("{:?}:null", NAMES[*column]),
                Some((text, DataType::Boolean | DataType::Int64 | DataType::Float64)) => {
                    format!("{:?}:{text}", NAMES[*column])
                }
                Some((text, _)) => format!("{:?}:{text:?}", NAMES[*column]),
            });
            format!("{{{}}}\n", members.collect::<Vec<_>>().join(","))
        };
        self.rows.iter().map(line).collect()
    }

    /// Types the columns as a data frame would. Like pandas, it takes a column of nulls for floats.
    fn batch(&self) -> RecordBatch {
        let columns = self.columns.iter().map(|column| {
            let cells = self.rows.iter().map(|row| row[*column].as_ref());
            let texts: ArrayRef = Arc::new(StringArray::from_iter(cells.clone().map(|cell| Some(&cell?.0))));
            let types = cells.flatten().map(|(_, data_type)| data_type);
            let widest = types.max_by_key(|data_type| (**data_type != DataType::Date32, *data_type));
            (NAMES[*column], cast(&texts, widest.unwrap_or(&DataType::Float64)).unwrap())
        });
        RecordBatch::try_from_iter(columns).unwrap()
    }

    async fn send(&self, fixture: &Fixture, table: &str, options: &[(&str, &str)], rng: &mut Rng) {
        let text = if rng.bool() { self.csv() } else { self.json() };
        match rng.u8(..3) {
            0 => import(fixture, table, options, &text).await,
            1 => {
                let query: String = options.iter().map(|(name, value)| format!("{name}={value}&")).collect();
                counts(&fixture.post(&format!("{table}?{query}"), "", text).await);
            }
            _ => {
                let options = options.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
                let command = CommandStatementIngest { options, ..command(table, Create, Append) };
                fixture.ingest(command, &[self.batch()]).await.unwrap();
            }
        }
    }
}

/// Runs `overlay import` on a file named `site7`.
async fn import(fixture: &Fixture, table: &str, options: &[(&str, &str)], text: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("site7"), text).unwrap();
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_overlay"));
    command.current_dir(&dir).env("OVERLAY_KEY", &fixture.key);
    command.args(["import", "site7", "--table", table, "--leader", fixture.cluster.node("A").address()]);
    let output = command.args(options.iter().map(|(name, value)| format!("--{name}={value}"))).output().await.unwrap();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

/// Set `OVERLAY_SEEDS` to run other seeds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn random_pieces_give_the_table_of_one_import() {
    let fixture = Fixture::start().await;
    for seed in seeds(0..6) {
        println!("OVERLAY_SEEDS={seed}");
        let mut rng = Rng::with_seed(seed);
        let mut rows = random_rows(&mut rng);
        rng.shuffle(&mut rows);
        let has_key = seed % 2 == 0;
        let options = &[("time", "t"), ("key", "sensor")][..1 + usize::from(has_key)];
        let [whole, split] = ["whole", "split"].map(|name| format!("{name}{seed}"));
        import(&fixture, &whole, options, &Piece { rows: &rows, columns: (0..NAMES.len()).collect() }.csv()).await;

        let mut pieces = Vec::new();
        for rows in rows.chunk_by(|_, _| rng.bool()).collect::<Vec<_>>() {
            // With a key, the columns of a row may arrive separately.
            let (some, others): (Vec<_>, Vec<_>) = (2..NAMES.len()).partition(|_| has_key && rng.bool());
            for mut columns in [some, others].into_iter().filter(|columns| !columns.is_empty()) {
                columns.extend([0, 1]);
                rng.shuffle(&mut columns);
                pieces.push(Piece { rows, columns });
            }
        }
        rng.shuffle(&mut pieces);
        for (index, piece) in pieces.iter().enumerate() {
            piece.send(&fixture, &split, if index == 0 { options } else { &[] }, &mut rng).await;
        }
        let columns = NAMES.map(|name| format!("{name}::text, arrow_typeof({name})")).join(", ");
        let expected = fixture.rows(&format!("SELECT {columns} FROM {whole}")).await;
        assert_eq!(expected.len(), rows.len());
        assert_eq!(fixture.rows(&format!("SELECT {columns} FROM {split}")).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn widening_changes_no_stored_value() {
    let fixture = Fixture::start().await;
    counts(&fixture.post("big", "", "t,n\n2020-01-01,1\n2021-01-01,9007199254740993\n").await);
    let refused = fixture.post("big", "", "t,n\n2022-01-01,0.5\n").await;
    refused.assert_rejected(400, "INVALID_ROWS");
    assert!(refused.text().contains("9007199254740993"));
    assert_eq!(fixture.rows("SELECT n FROM big").await, ["1", "9007199254740993"]);

    for (table, data_type) in [("single", DataType::Float32), ("exact", DataType::Decimal128(2, 1))] {
        let batch = Piece { rows: &[vec![None, None, Some(("0.1".into(), data_type))]], columns: vec![2] }.batch();
        fixture.ingest(command(table, Create, Append), &[batch]).await.unwrap();
        counts(&fixture.post(table, "", "a\n0.123456789\n").await);
        assert_eq!(fixture.rows(&format!("SELECT a FROM {table}")).await, ["0.1", "0.123456789"]);
    }

    // Both uploads may be converted for the narrow types.
    counts(&fixture.post("racing", "", "a,b\n1,nan\n").await);
    let (first, second) =
        tokio::join!(fixture.post("racing", "", "a,b\n1.5,\n"), fixture.post("racing", "", "a,b\n2,7\n"));
    assert_eq!([counts(&first), counts(&second)], [[1, 0, 0, 0]; 2]);
    assert_eq!(fixture.rows("SELECT sum(a), sum(b), count(b) FROM racing").await, ["4.5|7|1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_use_presets() {
    let fixture = Fixture::start().await;
    let text = "time_stamp,pm2.5_atm\n1597536000,10.5\n1597536600,11.5\n";
    import(&fixture, "imported", &[], text).await;
    assert!(fixture.post("posted", "", text).await.text().contains("file_name"));
    counts(&fixture.post("posted?file_name=site7", "", text).await);
    assert_eq!(fixture.rows("SELECT * FROM posted").await, fixture.rows("SELECT * FROM imported").await);
    counts(&fixture.post("raw?preset=none", "", text).await);
    assert_eq!(fixture.rows("SELECT count(time_stamp) FROM raw").await, ["2"]);
}
