//! Runs the select of a spec over staged blocks, and stages its output as a new typed input.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray, UInt64Array};
use arrow::compute::{concat_batches, take_arrays};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use crate::convert::{Converted, Tally, Target, convert};
use crate::pipeline::map_in_order;
use crate::preset::intervals::Intervals;
use crate::preset::readings;
use crate::read::shape::{Rows, Shaped, shape_output};
use crate::read::staged::{Slice, Staged};
use crate::read::{FILE_NAME_COLUMN, Inputs, PREAMBLE_COLUMN, SourceFile, typed};
use crate::settings::Settings;
use crate::spool::Spool;
use crate::strings::display_value;
use crate::{Error, Options, Reject, Select, UNNAMED};

const INTERVAL_COLUMN: &str = "interval_s";
/// The column that has the constant `site_id`, or null. A select that names an instrument after its file must prefer
/// this name, or else each file of a site would be another instrument.
const GIVEN_SITE_COLUMN: &str = "given_site";

/// The result of a select.
pub struct Selected {
    pub staged: Staged,
    /// The number of rows that the `WHERE` clause removed.
    pub filtered: u64,
    /// The values of `interval_s`, if the select uses it.
    pub intervals_s: BTreeSet<i64>,
}

/// Runs the select.
pub fn run(
    staged: Staged,
    targets: &[Target],
    inputs: &Inputs,
    settings: &Arc<Settings>,
    options: &Options,
    spool: &Spool,
) -> Result<Selected, Error> {
    let (sql, planner) = settings.spec.select.as_ref().zip(options.planner.as_ref()).expect("the settings are valid");
    // These columns exist only on request, so that `SELECT *` does not return them.
    let is_wanted = |name: &str| settings.select_mentions(name) && targets.iter().all(|target| target.name != name);
    let intervals = is_wanted(INTERVAL_COLUMN).then(|| Intervals::survey(&staged, targets, settings)).transpose()?;
    let intervals_s = intervals.as_ref().map(Intervals::distinct).unwrap_or_default();
    let texts = |text: fn(&SourceFile) -> Option<&str>| Arc::new(StringArray::from_iter(inputs.files.iter().map(text)));
    let given_site = settings.spec.constants.get("site_id");
    let mut extras: Vec<(&str, ArrayRef)> = vec![
        (FILE_NAME_COLUMN, texts(|file| (file.name != UNNAMED).then(|| file.base_name()))),
        (PREAMBLE_COLUMN, texts(|file| Some(&file.preamble))),
        (GIVEN_SITE_COLUMN, Arc::new(StringArray::from_iter(inputs.files.iter().map(|_| given_site)))),
    ];
    extras.retain(|(name, _)| is_wanted(name));
    let fields = targets.iter().map(|target| Field::new(&target.name, target.data_type.clone(), true));
    let fields = fields.chain(intervals.iter().map(|_| Field::new(INTERVAL_COLUMN, DataType::Int64, true)));
    let fields = fields.chain(extras.iter().map(|(name, _)| Field::new(*name, DataType::Utf8, true)));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let plan = |sql: &str| {
        planner.plan(sql, Arc::clone(&schema)).map_err(|error| {
            let names: Vec<_> = targets.iter().map(|target| target.name.as_str()).collect();
            Error::usage(format!("invalid select: {error}"))
                .with_hint(format!("input has the columns {}", names.join(", ")))
        })
    };
    let mut select = plan(sql)?;
    if let Some(rules) = settings.spec.readings {
        select = plan(&readings::complete(sql, &select.schema(), &settings.spec, rules)?)?;
    }

    let slices = staged.slices(schema.fields().len().max(select.schema().fields().len()));
    drop(staged);
    let job = Job {
        select,
        schema,
        targets: targets.to_vec(),
        intervals,
        constants: extras.into_iter().map(|(_, values)| values).collect(),
        settings: Arc::clone(settings),
    };
    let mut output = Staged::default();
    let mut filtered = 0;
    let mut tally = Tally::default();
    map_in_order(
        options,
        slices,
        move |slice| job.run(&slice),
        |done| {
            filtered += done.filtered;
            tally.merge(done.tally);
            output.add(done.shaped, done.file, false, spool)
        },
    )?;
    // The types of a preset are right, so a value that does not fit is reported with its line.
    if settings.spec.preset.is_none() {
        tally.check(targets)?;
    }
    Ok(Selected { staged: output, filtered, intervals_s })
}

struct Job {
    select: Box<dyn Select>,
    schema: SchemaRef,
    targets: Vec<Target>,
    intervals: Option<Intervals>,
    /// The last columns, with one value for each file.
    constants: Vec<ArrayRef>,
    settings: Arc<Settings>,
}

struct Done {
    file: usize,
    shaped: Shaped,
    filtered: u64,
    tally: Tally,
}

#[derive(Default)]
struct Output {
    batches: Vec<RecordBatch>,
    lines: Vec<u64>,
    rejects: Vec<Reject>,
    filtered: u64,
}

impl Job {
    fn run(&self, slice: &Slice) -> Result<Done, Error> {
        let Converted { mut columns, lines, rejects, tally } = convert(&slice.load()?, &self.targets, &self.settings)?;
        if let Some(intervals) = &self.intervals {
            columns.push(Arc::new(intervals.of_rows(slice.file, &columns, lines.len())?));
        }
        let mut output = Output { rejects: [slice.rejects()?, rejects].concat(), ..Output::default() };
        let step = typed::block_rows(self.constants.iter().map(|values| display_value(values, slice.file).len()).sum());
        for (start, lines) in (0..).step_by(step).zip(lines.values().chunks(step)) {
            let constants =
                take_arrays(&self.constants, &UInt64Array::from_value(slice.file as u64, lines.len()), None)?;
            let columns = columns.iter().map(|column| column.slice(start, lines.len()));
            let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns.chain(constants).collect())?;
            self.apply(&batch, lines, &mut output)?;
        }
        let schema = output.batches.first().map_or_else(|| self.select.schema(), RecordBatch::schema);
        let columns = typed::columns(&concat_batches(&schema, &output.batches)?)?;
        let shaped = shape_output(Rows { columns, lines: output.lines, rejects: output.rejects }, &self.settings)?;
        Ok(Done { file: slice.file, shaped, filtered: output.filtered, tally })
    }

    /// Applies the select. If it fails, halves the rows until the ones at fault are found.
    fn apply(&self, rows: &RecordBatch, lines: &[u64], output: &mut Output) -> Result<(), Error> {
        match (self.select.apply(rows), lines) {
            (Ok((batch, is_kept)), _) => {
                let kept: Vec<u64> = match is_kept {
                    Some(is_kept) => {
                        lines.iter().zip(&is_kept).filter_map(|(line, keep)| keep?.then_some(*line)).collect()
                    }
                    None => lines.to_vec(),
                };
                if kept.len() != batch.num_rows() {
                    return Err(Error::usage("the select must return one row for each row that it keeps"));
                }
                output.filtered += (lines.len() - kept.len()) as u64;
                output.lines.extend(kept);
                output.batches.push(batch);
            }
            (Err(reason), [line]) => {
                let values: Vec<_> = rows.columns()[..self.targets.len()].iter().map(|c| display_value(c, 0)).collect();
                output.rejects.push(Reject::new(*line, "", &values.join(","), &reason));
            }
            (Err(_), _) => {
                let (first, second) = lines.split_at(lines.len() / 2);
                self.apply(&rows.slice(0, first.len()), first, output)?;
                self.apply(&rows.slice(first.len(), second.len()), second, output)?;
            }
        }
        Ok(())
    }
}
