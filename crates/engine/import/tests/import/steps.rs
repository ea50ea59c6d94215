//! The unpivot and select steps of a spec.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, Int64Array};
use arrow::compute::filter_record_batch;
use arrow::compute::kernels::{cmp, numeric};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use overlay_import::{Select, SelectPlanner};

use super::*;

const SQL: &str = "SELECT 12 / n AS share, file_name, preamble FROM input WHERE n < 10";

/// Evaluates [`SQL`].
struct Shares;

impl SelectPlanner for Shares {
    fn plan(&self, _: &str, input: SchemaRef) -> Result<Box<dyn Select>, String> {
        input.index_of("n").map(|_| Box::new(Shares) as _).map_err(|error| error.to_string())
    }
}

impl Select for Shares {
    fn schema(&self) -> SchemaRef {
        let fields = [("share", DataType::Int64), ("file_name", DataType::Utf8), ("preamble", DataType::Utf8)];
        Arc::new(Schema::new(fields.map(|(name, data_type)| Field::new(name, data_type, true)).to_vec()))
    }

    fn apply(&self, rows: &RecordBatch) -> Result<(RecordBatch, Option<BooleanArray>), String> {
        let is_kept = cmp::lt(&rows["n"], &Int64Array::new_scalar(10)).unwrap();
        let rows = filter_record_batch(rows, &is_kept).unwrap();
        let share = numeric::div(&Int64Array::new_scalar(12), &rows["n"]).map_err(|error| error.to_string())?;
        let text = |name| Arc::new(rows[name].as_string::<i32>().clone());
        Ok((
            RecordBatch::try_new(self.schema(), vec![share, text("file_name"), text("preamble")]).unwrap(),
            Some(is_kept),
        ))
    }
}

#[test]
fn select_accounts_for_every_row() {
    let with_planner = |options| Options { planner: Some(Arc::new(Shares)), ..options };
    let spec = format!("select = '{SQL}'\ntypes = {{ n = 'BIGINT' }}");
    let text = "Site 7\nn,s\n3,a\n50,b\n0,c\n,d\nx,e\nragged\n4,f\n";
    let prepared = import_with(text, &with_planner(options(&spec)));
    assert_eq!(rows(&prepared), ["4|data|Site 7", "3|data|Site 7"]);
    assert_eq!(rejects(&prepared), [(5, ""), (7, "n"), (8, "")]);
    assert_eq!((prepared.report.rows_read, prepared.report.rows_filtered), (7, 2));

    let inputs = vec![file("dir/data", text), file("other", text)];
    let again = prepare(inputs, &with_planner(appending(&prepared, &spec))).unwrap();
    assert_eq!(again.report.skipped_files, ["dir/data"]);
    assert_eq!(rows(&again), ["4|other|Site 7", "3|other|Site 7"]);
}

#[test]
fn unpivots_single_columns_and_groups() {
    let single = import("id,A,B\n1,2,\n3,4,5.5\n", "unpivot = { columns = ['a', 'B'] }");
    assert_eq!(columns(&single), "id BIGINT, name VARCHAR, value DOUBLE");
    assert_eq!(rows(&single), ["1|A|2.0", "3|A|4.0", "1|B|~", "3|B|5.5"]);

    let spec =
        "time = 'Date,Time'\nkey = ['gas']\n[unpivot]\nkeep = ['Date', 'Time']\nname = 'gas'\nvalues = ['v', 'flag']";
    let groups = import("Date,Time,O3,Status,NO2,Status\n2024-01-01,24:00:00,1,V,2,P\n", spec);
    let expected =
        ["2024-01-01|24:00:00|NO2|2|P|2024-01-02T00:00:00Z", "2024-01-01|24:00:00|O3|1|V|2024-01-02T00:00:00Z"];
    assert_eq!(rows(&groups), expected);
}
