//! Converts staged blocks to the types of the table, and rejects the rows that do not fit.
//!
//! There is one way to convert: a column that does not already have its type is formatted as text, and each distinct
//! value is parsed. Arrow's casts between numbers and between times round silently, so they are not used.
//!
//! - `select` runs the select of a spec over converted blocks, and stages its output.
//! - `repeated_hour` resolves the local times that occur twice when summer time ends.

pub mod repeated_hour;
pub mod select;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, BooleanArray, Int32Array, PrimitiveArray, StringArray, UInt64Array,
    downcast_integer, new_null_array,
};
use arrow::compute::{FilterBuilder, cast, take};
use arrow::datatypes::{DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int64Type, TimeUnit};
use chrono::LocalResult::{self, Ambiguous, Single};
use overlay_columnar::ordered;
use overlay_columnar::text::values::unit_nanos;
use overlay_core::stats::unix_seconds;

use crate::read::staged::Loaded;
use crate::rejects::shorten;
use crate::settings::Settings;
use crate::sql_types::{is_string, is_time, type_name};
use crate::strings::{as_text, display_value, to_text, without_unused_values};
use crate::values::number::{parse_double, parse_real, parse_scaled, with_decimal_point};
use crate::values::time::{self, DAY_SECONDS, DateOrder, Moment, SourceTimeZone};
use crate::values::{is_null_marker, parse_boolean};
use crate::{Error, Reject};

/// The reason for a value that is not of its column's type. The type's name completes it.
const INVALID: &str = "not a valid";

const OUT_OF_RANGE: &str = "the year is not between 1 and 9999";

/// The Unix seconds of the years 1 to 9999, which partitions can cover.
pub const TIME_RANGE: Range<i64> = -62_135_596_800..253_402_300_800;

/// A column to produce.
#[derive(Debug, Clone)]
pub struct Target {
    pub name: String,
    pub data_type: DataType,
    /// The index of the input column's profile. `None` if the input lacks the column.
    pub source: Option<usize>,
    /// Whether the spec states the type.
    pub is_declared: bool,
    /// Whether the column has no value yet, so that `data_type` is only a placeholder.
    pub is_untyped: bool,
    /// Whether a null rejects its row.
    pub is_required: bool,
    /// Whether this is the time column.
    pub is_time: bool,
    pub has_decimal_comma: bool,
    /// Whether times have the format of the spec. If not, `date_order` applies.
    pub uses_format: bool,
    pub date_order: DateOrder,
    /// The file and line of each repeated local time that denotes the earlier of its two instants.
    pub earlier_rows: Arc<HashSet<(usize, u64)>>,
}

/// One column of a block with its new type.
pub struct Parsed {
    /// A value that does not fit is null, and a repeated local time has its later instant.
    pub column: ArrayRef,
    pub faults: Faults,
    /// The rows that have a repeated local time.
    pub repeated: Vec<(usize, Repeated)>,
}

/// A local time that has two instants, because summer time ends.
#[derive(Clone, Copy)]
pub struct Repeated {
    /// The distance between the instants, in the unit of the column.
    ticks: i64,
    /// Whether this is the time at which the clock is set back.
    pub is_end: bool,
}

/// The accepted and the rejected rows of a block.
pub struct Converted {
    pub columns: Vec<ArrayRef>,
    pub lines: UInt64Array,
    pub rejects: Vec<Reject>,
    pub tally: Tally,
}

/// Records for each column whether any value fitted its type, and the first that did not, with the reason.
#[derive(Default)]
pub struct Tally(Vec<(bool, Option<(String, &'static str)>)>);

/// The rows of a column that are rejected, each with its reason.
type Faults = Vec<(usize, &'static str)>;

/// Converts a block. A row is rejected for the first of its columns that does not fit.
pub fn convert(block: &Loaded, targets: &[Target], settings: &Settings) -> Result<Converted, Error> {
    let mut columns = Vec::new();
    let mut rejects = BTreeMap::new();
    let mut tally = Tally::default();
    for target in targets {
        let source = target.source.and_then(|source| block.columns.get(&source));
        let value = |row| source.map(|source| display_value(source, row)).unwrap_or_default();
        let (column, mut faults) = target.convert(block, settings)?;
        let misfit = faults.first().map(|(row, reason)| (shorten(&value(*row)), *reason));
        tally.0.push((column.null_count() < column.len(), misfit));
        if target.is_required && column.null_count() > 0 {
            faults.extend((0..column.len()).filter(|row| column.is_null(*row)).map(|row| (row, "a value is required")));
        }
        if target.is_time {
            let seconds = seconds(&column).into_iter().enumerate();
            faults.extend(seconds.filter(|(_, time)| !TIME_RANGE.contains(time)).map(|(row, _)| (row, OUT_OF_RANGE)));
        }
        for (row, reason) in faults {
            rejects.entry(row).or_insert_with(|| {
                let reason =
                    if reason == INVALID { &format!("{INVALID} {}", type_name(&target.data_type)) } else { reason };
                Reject::new(block.lines.value(row), &target.name, &value(row), reason)
            });
        }
        columns.push(column);
    }
    let mut lines = block.lines.clone();
    if !rejects.is_empty() {
        let is_kept: BooleanArray = (0..lines.len()).map(|row| Some(!rejects.contains_key(&row))).collect();
        let filter = FilterBuilder::new(&is_kept).optimize().build();
        columns = columns.iter().map(|column| filter.filter(column)).collect::<Result<_, _>>()?;
        lines = filter.filter(&lines)?.as_primitive().clone();
    }
    Ok(Converted { columns, lines, rejects: rejects.into_values().collect(), tally })
}

/// Returns the Unix seconds of a column of dates or timestamps. Those of nulls are arbitrary.
pub fn seconds(column: &ArrayRef) -> Vec<i64> {
    let keys = ordered::keys(column).expect("times are ordered");
    let data_type = column.data_type();
    keys.values().iter().map(|key| unix_seconds(*key, data_type)).collect()
}

impl Tally {
    pub fn merge(&mut self, other: Tally) {
        self.0.resize(other.0.len(), (false, None));
        for ((has_fit, misfit), other) in self.0.iter_mut().zip(other.0) {
            (*has_fit, *misfit) = (*has_fit || other.0, misfit.take().or(other.1));
        }
    }

    /// Fails if a column has values but none fits, which means that its type is wrong and not its rows.
    pub fn check(&self, targets: &[Target]) -> Result<(), Error> {
        for (target, tally) in targets.iter().zip(&self.0) {
            let (false, Some((value, reason))) = tally else { continue };
            let name = &target.name;
            let data_type = type_name(&target.data_type);
            let message = format!("no value of column {name:?} is a valid {data_type}; the first is {value:?}");
            let error = if target.is_declared { Error::usage(message) } else { Error::input(message) };
            let options = "--type, --time-format and --null state how values are read; stored columns need --replace";
            return Err(error.with_hint(if *reason == INVALID { options } else { *reason }));
        }
        Ok(())
    }
}

impl Target {
    pub fn new(name: &str, data_type: DataType) -> Target {
        Target {
            name: name.to_owned(),
            data_type,
            source: None,
            is_declared: false,
            is_untyped: false,
            earlier_rows: Arc::default(),
            is_required: false,
            is_time: false,
            has_decimal_comma: false,
            uses_format: false,
            date_order: DateOrder::Year,
        }
    }

    /// Converts this column of a block. A value that does not fit becomes null and is listed as a fault.
    pub fn convert(&self, block: &Loaded, settings: &Settings) -> Result<(ArrayRef, Faults), Error> {
        let Parsed { column, faults, mut repeated } = self.parse(block, settings)?;
        repeated.retain(|(row, _)| self.earlier_rows.contains(&(block.file, block.lines.value(*row))));
        if repeated.is_empty() {
            return Ok((column, faults));
        }
        let mut times = ordered::keys(&column).expect("times are ordered").values().to_vec();
        repeated.iter().for_each(|(row, repeated)| times[*row] -= repeated.ticks);
        Ok((ordered::from_keys(&PrimitiveArray::new(times.into(), column.nulls().cloned()), &self.data_type)?, faults))
    }

    /// Like [`Target::convert`], but ignores [`Target::earlier_rows`].
    pub fn parse(&self, block: &Loaded, settings: &Settings) -> Result<Parsed, Error> {
        let exact = |column| Ok(Parsed { column, faults: Vec::new(), repeated: Vec::new() });
        let source = self.source.and_then(|source| block.columns.get(&source));
        let Some(source) = source.filter(|source| source.null_count() < source.len()) else {
            return exact(new_null_array(&self.data_type, block.lines.len()));
        };
        if *source.data_type() == self.data_type {
            return exact(Arc::clone(source));
        }
        let mut text = to_text(source)?;
        if as_text(&text).is_some_and(|(keys, values)| values.len() > keys.len()) {
            text = without_unused_values(text)?;
        }
        let (keys, values) = as_text(&text).expect("the column was converted to text");
        if is_string(&self.data_type) {
            let strings = if self.data_type == DataType::Utf8 { take(values, keys, None)? } else { Arc::clone(&text) };
            return exact(strings);
        }
        let mut parser = Parser {
            target: self,
            settings,
            from: source.data_type(),
            values,
            reasons: Vec::new(),
            repeated: Vec::new(),
        };
        let column = take(&parser.parse_all()?, keys, None)?;
        Ok(Parsed { column, faults: by_row(keys, &parser.reasons), repeated: by_row(keys, &parser.repeated) })
    }
}

/// Lists the rows whose distinct value has a property.
fn by_row<T: Copy>(keys: &Int32Array, by_key: &[Option<T>]) -> Vec<(usize, T)> {
    if by_key.iter().all(Option::is_none) {
        return Vec::new();
    }
    keys.iter().enumerate().filter_map(|(row, key)| Some((row, by_key[key? as usize]?))).collect()
}

/// Parses the distinct values of a text column.
struct Parser<'a> {
    target: &'a Target,
    settings: &'a Settings,
    /// The type that the values had before they were formatted.
    from: &'a DataType,
    values: &'a StringArray,
    /// For each value, why it does not fit.
    reasons: Vec<Option<&'static str>>,
    /// For each timestamp, whether it has two instants.
    repeated: Vec<Option<Repeated>>,
}

impl Parser<'_> {
    fn parse_all(&mut self) -> Result<ArrayRef, Error> {
        let target = self.target;
        let settings = self.settings;
        let from = self.from;
        macro_rules! integers {
            ($type:ty) => {
                Arc::new(self.numbers::<$type>(|text| parse_scaled(text, 0)?.try_into().ok()))
            };
        }
        let moment = |text: &str| {
            let format = settings.time_format.as_ref().filter(|_| target.uses_format && !is_time(from));
            format.map_or_else(|| time::parse(text, target.date_order), |format| format.parse(text)).ok_or(INVALID)
        };
        let data_type = &target.data_type;
        Ok(downcast_integer! {
            data_type => (integers),
            DataType::Float64 => Arc::new(self.numbers::<Float64Type>(parse_double)),
            DataType::Float32 => Arc::new(self.numbers::<Float32Type>(parse_real)),
            DataType::Decimal128(precision, scale) => {
                let fits = |value: &i128| value.unsigned_abs() < 10u128.pow((*precision).into());
                let decimals = self.numbers::<Decimal128Type>(|text| parse_scaled(text, (*scale).into()).filter(fits));
                Arc::new(decimals.with_data_type(data_type.clone()))
            }
            DataType::Boolean => Arc::new(self.each::<_, BooleanArray>(|text| parse_boolean(text).ok_or(INVALID))),
            DataType::Date32 => Arc::new(self.each::<_, PrimitiveArray<Date32Type>>(|text| days(moment(text)?))),
            DataType::Timestamp(unit, time_zone) => {
                let parse = |text: &str| ticks(moment(text)?, *unit, time_zone.is_some(), settings);
                let times: Vec<_> = self.each(parse);
                self.repeated = times.iter().map(|time| time.and_then(|(_, repeated)| repeated)).collect();
                let times = times.iter().map(|time| time.map(|(ticks, _)| ticks));
                ordered::from_keys(&PrimitiveArray::<Int64Type>::from_iter(times), data_type)?
            }
            _ => {
                let parsed = cast(self.values, data_type)?;
                let is_invalid = |key| parsed.is_null(key) && !is_null_marker(self.values.value(key).trim_ascii());
                self.reasons = (0..parsed.len()).map(|key| is_invalid(key).then_some(INVALID)).collect();
                parsed
            }
        })
    }

    fn numbers<T: ArrowPrimitiveType>(&mut self, parse: impl Fn(&str) -> Option<T::Native>) -> PrimitiveArray<T> {
        let has_decimal_comma = self.target.has_decimal_comma && is_string(self.from);
        // The first import of a table may have had no code such as `007`. As a number, it would equal the key `7`.
        let keeps_codes = !self.target.is_declared && is_string(self.from);
        let is_code = |text: &str| text.len() > 1 && text.starts_with('0') && text.bytes().all(|b| b.is_ascii_digit());
        let numbers: Vec<_> = self.each(|text| match keeps_codes && is_code(text) {
            true => Err("its leading zeros would be lost; state the column's type with --type to allow that"),
            false => parse(&with_decimal_point(text, has_decimal_comma)).ok_or(INVALID),
        });
        numbers.into_iter().collect()
    }

    fn each<T, A: FromIterator<Option<T>>>(&mut self, parse: impl Fn(&str) -> Result<T, &'static str>) -> A {
        // A float that is NaN stays so, unless the new type has no NaN.
        let has_markers = !(self.from.is_floating() && self.target.data_type.is_floating());
        self.reasons = vec![None; self.values.len()];
        let parsed = self.values.iter().zip(&mut self.reasons).map(|(value, reason)| {
            let text = value.map(str::trim_ascii).filter(|text| !(has_markers && is_null_marker(text)))?;
            parse(text).map_err(|fault| *reason = Some(fault)).ok()
        });
        parsed.collect()
    }
}

fn days(moment: Moment) -> Result<i32, &'static str> {
    if moment.seconds % DAY_SECONDS != 0 || moment.nanoseconds != 0 {
        return Err("a DATE cannot hold a time of day");
    }
    i32::try_from(moment.seconds / DAY_SECONDS).map_err(|_| INVALID)
}

/// Converts a time to a number of units. In a column without a time zone, a local time is stored as it is.
fn ticks(
    moment: Moment,
    unit: TimeUnit,
    has_time_zone: bool,
    settings: &Settings,
) -> Result<(i64, Option<Repeated>), &'static str> {
    let (seconds, repeated) = match moment.offset_seconds {
        Some(offset) => (moment.seconds - i64::from(offset), None),
        None if !has_time_zone => (moment.seconds, None),
        None => to_utc(moment.seconds, settings.time_zone)?,
    };
    let tick_nanoseconds = unit_nanos(unit) as u32;
    if !moment.nanoseconds.is_multiple_of(tick_nanoseconds) {
        return Err("the time has more fractional digits than the column");
    }
    let per_second = i64::from(1_000_000_000 / tick_nanoseconds);
    let ticks = seconds
        .checked_mul(per_second)
        .and_then(|whole| whole.checked_add((moment.nanoseconds / tick_nanoseconds).into()));
    Ok((ticks.ok_or(INVALID)?, repeated.map(|repeated| Repeated { ticks: repeated.ticks * per_second, ..repeated })))
}

/// Converts local seconds to Unix seconds. Of two instants it returns the later, as PostgreSQL does.
fn to_utc(local: i64, time_zone: SourceTimeZone) -> Result<(i64, Option<Repeated>), &'static str> {
    // A file that labels intervals by their end has the very time at which the clock is changed, a full quarter hour.
    let second_before = (local % 900 == 0).then(|| time_zone.to_utc(local - 1));
    match (time_zone.to_utc(local), second_before) {
        (Ambiguous(earlier, later), _) => Ok((later, Some(Repeated { ticks: later - earlier, is_end: false }))),
        (Single(seconds), Some(Ambiguous(earlier, later))) => {
            Ok((seconds, Some(Repeated { ticks: later - earlier, is_end: true })))
        }
        (Single(seconds), _) => Ok((seconds, None)),
        (LocalResult::None, Some(Single(seconds))) => Ok((seconds + 1, None)),
        (LocalResult::None, _) => Err("the clocks of the time zone skipped this time"),
    }
}
