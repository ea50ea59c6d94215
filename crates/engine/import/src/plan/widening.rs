//! Chooses a wider type for a column of an existing table, if the input needs one.

use arrow::datatypes::DataType;
use overlay_core::table::{ColumnDef, ColumnRole, dictionary_type};
use overlay_core::widening::is_widening;

use super::time::choose_syntax;
use crate::Error;
use crate::convert::Target;
use crate::read::staged::Staged;
use crate::settings::Settings;
use crate::sql_types::{common_type, is_string, is_time};
use crate::values::Classes;
use crate::values::time::SourceTimeZone;

/// Returns the type that `column` has after appending `input`, whose profile is at `source`.
///
/// A number or a time never becomes a string, because one stray word would change how the whole column sorts.
pub fn widened_type(
    column: &ColumnDef,
    input: &Target,
    source: usize,
    staged: &Staged,
    settings: &Settings,
) -> Result<DataType, Error> {
    let stored = &column.data_type;
    if column.is_untyped && !input.is_untyped {
        let is_dictionary = is_string(&input.data_type) && *stored != DataType::Utf8;
        return Ok(if is_dictionary { dictionary_type() } else { input.data_type.clone() });
    }
    let profile = &staged.profiles[source];
    let of_text = match profile.classes {
        classes if is_time(stored) => classes.any(Classes::HAS_TIME).then(|| profile.time_type()),
        classes if classes.any(Classes::fractions(input.has_decimal_comma)) => Some(DataType::Float64),
        classes => classes.any(Classes::INTEGER | Classes::LONG_INTEGER).then_some(DataType::Int64),
    };
    let types: Vec<DataType> =
        profile.types.iter().filter(|stated| !is_string(stated)).cloned().chain(of_text).collect();
    let wider =
        if input.is_declared { input.data_type.clone() } else { types.iter().fold(stored.clone(), common_type) };
    let wider = match (wider, stored) {
        (DataType::Timestamp(unit, _), DataType::Timestamp(_, time_zone)) => {
            DataType::Timestamp(unit, time_zone.clone())
        }
        (DataType::Decimal128(..), _) if stored.is_integer() && input.data_type.is_floating() => DataType::Float64,
        (wider, _) => wider,
    };
    // Stored dates would become midnights in UTC instead of the table's time zone.
    let is_local_date = *stored == DataType::Date32 && !matches!(settings.time_zone, SourceTimeZone::Offset(0));
    if !is_widening(stored, &wider) || is_local_date {
        return Ok(stored.clone());
    }
    // These are the types that one import of all files would infer.
    let is_fraction = column.role == ColumnRole::Field && types.iter().any(DataType::is_floating);
    let is_inferred = (is_fraction && !stored.is_decimal()) || *stored == DataType::Date32;
    if input.is_declared || is_inferred {
        return Ok(wider);
    }
    // Widening rewrites the table, so any other change must be needed by some value.
    let mut narrow = Target { data_type: stored.clone(), ..input.clone() };
    choose_syntax(&mut narrow, profile, settings)?;
    let wide = Target { data_type: wider, ..narrow.clone() };
    for (_, slice) in staged.slices(1) {
        let block = slice.load()?;
        let faults = narrow.parse(&block, settings)?.faults.len();
        if faults > 0 && wide.parse(&block, settings)?.faults.len() < faults {
            return Ok(wide.data_type);
        }
    }
    Ok(narrow.data_type)
}
